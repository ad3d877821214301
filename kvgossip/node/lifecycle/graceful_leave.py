"""An orderly leave: the node hands what it holds to peers that stay, then announces that it leaves.

Its directory may be deleted afterwards, so it *owes* every write in its clock, also those that it took over
from others. It asks live peers for their committed clocks, and runs exchanges with them until those clocks
cover its own. A peer that is leaving itself says so, and does not count. One that begins to leave after it
has answered owes those writes in its turn. So responsibility for a write is never dropped on the way.

A peer of release 0.3.0 cannot be asked. What an exchange shows of its clock counts instead, unless its
member record says that it stops.

The node leaves without that confirmation in these cases:

* The time is up. ``Left`` then counts the writes that no staying peer has confirmed.
* All members have left or are leaving: the whole cluster stops, and nobody is owed anything. The latest
  writes still go to whoever listens, for up to ``GRACE_MS``.
* After ``GRACE_MS``, if waiting is of no use: earlier exchanges show that *every* member that may stay has
  everything, or all of them were down before the leave and cannot be connected to.

A node that has met no member yet treats its seeds as such members. A crash announces nothing: a silent member
is down, and has not left.
"""

from dataclasses import dataclass, field

from kvgossip.config import HANDOVER_SINCE
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import STOPPING, Member
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Done
from kvgossip.node.interface.results import Left, Ticket
from kvgossip.node.membership.peer_registry import Peers
from kvgossip.node.replication.anti_entropy import Exchanges
from kvgossip.node.replication.disseminator import Disseminator
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.gc_agreement import CLOCK_BYTES_MAX
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import HandoverAsk, HandoverTold

LEAVE_TIMEOUT_MS = 5_000
"""How long a node that stops in order waits at most for a staying peer to confirm its writes."""
GRACE_MS = 1_000
"""How long it waits if it expects no confirmation."""
FIRST_AGAIN_MS, AGAIN_MS_MAX = 5, 250
"""The pause between two rounds of questions doubles from the first value to the second."""
ASKED_MAX = 4
"""Peers that are asked in one round."""

_Start = tuple[ReplicaId, Generation]
_NOTHING = NodeClock()


@dataclass(slots=True)
class _Leave:
    ticket: Ticket
    owed: NodeClock
    began_ms: int
    ends_ms: int
    again_ms: int
    was_present: set[Address]
    """The members that were alive or suspect at the beginning: they may only be pausing."""
    round_count: int = 0
    told: dict[_Start, NodeClock] = field(default_factory=dict)
    """The clocks of the peers that have said that they stay, in the order of their first answers."""
    leaving: set[_Start] = field(default_factory=set)
    """The peers that have said that they do not."""
    unreachable: set[Address] = field(default_factory=set)


class GracefulLeave:
    """Both sides of a handover. After ``begin`` it adds one ``Done`` to the journal."""

    def __init__(
        self,
        peers: Peers,
        staging: GroupCommit,
        *,
        spreading: Disseminator,
        exchanges: Exchanges,
        outbox: Outbox,
        journal: EffectQueue,
    ) -> None:
        self._peers = peers
        self._table = peers.membership.table
        self._staging = staging
        self._spreading = spreading
        self._exchanges = exchanges
        self._outbox = outbox
        self._journal = journal
        self._stays = True
        self._leave: _Leave | None = None

    @property
    def is_on(self) -> bool:
        return self._leave is not None

    # -- the node that leaves

    def begin(self, ticket: Ticket, now_ms: int, timeout_ms: int) -> None:
        present = {peer.member.peer for peer in self._table.known() if peer.standing.is_present}
        self._stays = False
        owed = self._staging.committed_clock
        self._leave = leave = _Leave(ticket, owed, now_ms, now_ms + timeout_ms, now_ms, present)
        self._spreading.hurry(now_ms)
        if not self._table.has_live:
            for address in self._awaited(leave):
                self._peers.greet(address)

    def handle_told(self, sender: Address, told: HandoverTold) -> None:
        """Raises ``EncodingError``."""
        leave, replica = self._leave, self._peers.acquaintances.replica_at(sender)
        if leave is None or replica is None:
            return
        start = replica, told.generation
        if not told.stays:
            leave.leaving.add(start)
            return
        clock = decode_clock(told.clock) if told.clock else self._exchanges.peer_clocks.of(sender)
        if start in leave.told or len(leave.told) < len(self._table.peers):
            leave.told[start] = clock.join(leave.told.get(start, _NOTHING))

    def handle_send_failed(self, to: Address) -> None:
        if self._leave is not None:
            self._leave.unreachable.add(to)

    def proceed(self, now_ms: int) -> None:
        """Announce the leave if there is nothing more to wait for; else ask again when that is due."""
        leave = self._leave
        if leave is None:
            return
        self._add_own_writes(leave)
        awaited = self._awaited(leave)
        confirmed = self._confirmed(leave)
        if confirmed is not None:
            unshared_count = leave.owed.count_beyond(confirmed)
        else:
            unshared_count = self._count_by_earlier_exchanges(leave.owed, awaited)
        is_late = now_ms >= leave.began_ms + GRACE_MS
        is_hopeless = leave.was_present.isdisjoint(awaited) and leave.unreachable.issuperset(awaited)
        if not awaited:
            is_over = is_late or not (self._table.has_live and self._spreading.unshared_count)
        elif confirmed is not None or not leave.owed.ranges:
            is_over = not unshared_count
        elif self._has_met():
            is_over = is_late and (is_hopeless or not unshared_count)
        else:
            is_over = is_hopeless
        if is_over or now_ms >= leave.ends_ms:
            told_count = len(self._peers.membership.live_addresses())
            self._peers.membership.leave()
            is_alone = bool(awaited) and is_hopeless and not self._has_met()
            self._journal.add(Done(leave.ticket, Left(told_count, unshared_count, is_alone)))
            self._leave = None
        elif now_ms >= leave.again_ms:
            self._ask(leave, now_ms)

    def count_unconfirmed(self) -> int:
        """What ``Left`` reports of a node that cannot ask anybody."""
        members = [peer.member.peer for peer in self._table.waited_for()]
        return self._count_by_earlier_exchanges(self._staging.committed_clock, members)

    def count_backlog(self, owed: NodeClock) -> int:
        """How many writes of ``owed`` a leave would still have to hand over, as far as exchanges tell."""
        if not self._has_met():
            return self._count_by_earlier_exchanges(owed, self._seeds())
        staying = [
            peer
            for peer in self._table.waited_for()
            if STOPPING not in peer.member.troubles and peer.member.peer != self._table.me.peer
        ]
        clocks = [self._exchanges.peer_clocks.of(peer.member.peer) for peer in staying if peer.is_live]
        if clocks:
            return min(map(owed.count_beyond, clocks))
        return self._count_by_earlier_exchanges(owed, [peer.member.peer for peer in staying])

    def next_deadline_ms(self) -> int | None:
        return None if self._leave is None else min(self._leave.again_ms, self._leave.ends_ms)

    def check_invariants(self) -> None:
        assert self._leave is None or not self._stays, "a node that leaves tells others that it stays"

    # -- the nodes that answer

    def handle_ask(self, sender: Address) -> None:
        self._exchanges.zones.handle_leaving(sender)
        clock = encode_clock(self._staging.committed_clock) if self._stays else b""
        fitting = clock if len(clock) <= CLOCK_BYTES_MAX else b""
        self._outbox.send(sender, HandoverTold(self._table.me.generation, self._stays, fitting))

    # -- details

    def _add_own_writes(self, leave: _Leave) -> None:
        """A write that was waiting for a slow disk may be acknowledged after the leave has begun."""
        writer = self._staging.writer.id
        own = self._staging.committed_clock.ranges.get(writer)
        if own is not None:
            leave.owed = leave.owed.join(NodeClock({writer: own}))

    def _has_met(self) -> bool:
        """False while this node knows nobody, or only by hearsay that some members are gone."""
        return not all(peer.is_ghost for peer in self._table.peers.values())

    def _may_stay(self, leave: _Leave, member: Member) -> bool:
        is_leaving = STOPPING in member.troubles or _start_of(member) in leave.leaving
        return not is_leaving and member.peer != self._table.me.peer

    def _staying(self, leave: _Leave) -> list[Member]:
        """The members that are not known to leave, reachable or not."""
        return [peer.member for peer in self._table.waited_for() if self._may_stay(leave, peer.member)]

    def _awaited(self, leave: _Leave) -> list[Address]:
        """Where a node that stays may be."""
        if self._has_met():
            return [member.peer for member in self._staying(leave)]
        return self._seeds()

    def _seeds(self) -> list[Address]:
        """The seeds that may lead to this node's cluster. The target of a failed ``join`` is not one."""
        kinship, here = self._peers.kinship, self._table.me.peer
        return [seed for seed in kinship.search.seeds if seed != here and not kinship.strangers.is_at(seed)]

    def _confirmed(self, leave: _Leave) -> NodeClock | None:
        """What staying peers have shown to hold since the leave began; None if none has shown anything."""
        confirmed: NodeClock | None = None
        for member in self._staying(leave):
            if member.features >= HANDOVER_SINCE:
                clock = leave.told.get(_start_of(member))
            else:
                clock = self._exchanges.peer_clocks.since(member.peer, leave.began_ms)
            if clock is not None:
                confirmed = clock if confirmed is None else confirmed.join(clock)
        return confirmed

    def _count_by_earlier_exchanges(self, owed: NodeClock, awaited: list[Address]) -> int:
        """How many writes the closest peer lacks that lacks any. One that has all may have left unnoticed."""
        counts = (owed.count_beyond(self._exchanges.peer_clocks.of(address)) for address in awaited)
        return min(filter(None, counts), default=0)

    def _ask(self, leave: _Leave, now_ms: int) -> None:
        """Ask some staying peers, in turns. The one that answered first is always among them."""
        live = [peer.member for peer in self._table.live() if self._may_stay(leave, peer.member)]
        turn = leave.round_count * ASKED_MAX % len(live) if len(live) > ASKED_MAX else 0
        answered = [member for start in leave.told for member in live if _start_of(member) == start]
        asked = {member.peer: member for member in (*answered[:1], *(live * 2)[turn : turn + ASKED_MAX])}
        for member in asked.values():
            if member.features >= HANDOVER_SINCE:
                self._outbox.send(member.peer, HandoverAsk())
        older = [member for member in live if member.features < HANDOVER_SINCE]
        partners = [member.peer for member in (answered if leave.round_count > 1 else []) or older]
        if partners:
            self._exchange(partners, leave.round_count, now_ms)
        leave.again_ms = now_ms + min(FIRST_AGAIN_MS << min(leave.round_count, 8), AGAIN_MS_MAX)
        leave.round_count += 1

    def _exchange(self, partners: list[Address], round_count: int, now_ms: int) -> None:
        """Bring one of ``partners`` what rumors have not. No exchange with another peer may delay that."""
        schedule = self._exchanges.schedule
        if schedule.current is None or schedule.current.peer not in partners:
            schedule.want_first(partners[round_count % len(partners)], now_ms)


def _start_of(member: Member) -> _Start:
    return member.replica, member.generation
