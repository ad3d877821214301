"""Runs the part of a GC round (``agreement.py``) that concerns a large zone, on behalf of a far leader.

The leader sends each request to one *delegate* in the zone's border, with the addresses of the zone's other
participants, its *group*. To them, the delegate is the leader. It combines their responses as the leader
would, and returns one, so that a round sends one node clock to each zone. It responds for itself like any
other member.

The combined response goes out once the whole group has answered. If the leader repeats its request before
that, it is told who is missing, so that it can name the members that block GC.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec import structs
from xxhash import xxh3_64_intdigest

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.wire.messages import ClockAsk, ClockTold, HorizonCovered, HorizonDraft

DISAGREEING_MEMBERS = 0
"""Stands for the fingerprints of a group whose member lists differ. It makes the leader abandon the round."""


def hash_group(group: Sequence[str]) -> int:
    """Never returns 0, which marks a member's response for itself."""
    group_hash: int = xxh3_64_intdigest("\n".join(group).encode())
    return group_hash or 1


@dataclass(slots=True)
class _Task:
    leader: Address
    request: ClockAsk | HorizonDraft
    awaited: set[Address]
    told: ClockTold | None = None
    """The responses since the task began, combined except for their clocks."""
    seen: NodeClock = field(default_factory=NodeClock)


class GcDelegate:
    def __init__(
        self, outbox: Outbox, read_clock: Callable[[], NodeClock], peers_to_sync: list[Address]
    ) -> None:
        self._outbox = outbox
        self._read_clock = read_clock
        self._peers_to_sync = peers_to_sync
        self._task: _Task | None = None

    def handle_request(self, leader: Address, request: ClockAsk | HorizonDraft) -> None:
        """Pass on a request of the round that this node has joined."""
        if not request.group:
            return
        task = self._task
        if task is None or (task.leader, task.request) != (leader, request):
            task = self._task = _Task(leader, request, set(map(Address, request.group)))
        else:
            self._report(task)
        for address in map(Address, request.group):
            # As from the leader, a proposal also goes to those that have confirmed it.
            if address in task.awaited or isinstance(request, HorizonDraft):
                self._outbox.send(address, structs.replace(request, group=()))

    def handle_response(self, sender: Address, response: ClockTold | HorizonCovered) -> None:
        """Raises ``EncodingError`` if the response has a malformed clock."""
        task = self._task
        if task is None or response.number != task.request.number or sender not in task.awaited:
            return
        if isinstance(response, ClockTold):
            self._combine(task, sender, response)
        if isinstance(response, ClockTold) == isinstance(task.request, ClockAsk):
            task.awaited.remove(sender)
            if not task.awaited:
                self._report(task)

    def _combine(self, task: _Task, sender: Address, response: ClockTold) -> None:
        if response.clock:  # it is empty if it equals the leader's
            clock = decode_clock(response.clock)
            task.seen = task.seen.join(clock)
            if not self._read_clock().includes(clock):  # the leader will fetch these writes from this node
                self._peers_to_sync.append(sender)
        earlier = task.told or response
        task.told = ClockTold(
            response.number,
            response.members if response.members == earlier.members else DISAGREEING_MEMBERS,
            until=min(response.until, earlier.until),
            clock=b"",
            cleared_ms=min(response.cleared_ms, earlier.cleared_ms),
        )

    def _report(self, task: _Task) -> None:
        group_hash, missing = hash_group(task.request.group), tuple(sorted(task.awaited))
        if task.told is not None:
            clock = encode_clock(task.seen) if task.seen.ranges else b""
            if isinstance(task.request, ClockAsk):
                told = structs.replace(task.told, clock=clock, group_hash=group_hash, missing=missing)
            else:  # a member is still fetching the proposed writes, which keeps the round alive
                told, task.told = (
                    structs.replace(task.told, group_hash=group_hash, missing=task.request.group),
                    None,
                )
            self._outbox.send(task.leader, told)
        if isinstance(task.request, HorizonDraft):
            self._outbox.send(task.leader, HorizonCovered(task.request.number, group_hash, missing))
