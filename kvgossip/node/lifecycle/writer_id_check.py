"""The proof of a start: no member knows a later dot of the id that its directory keeps
(``node/write_path/writer_id.py``).

Every member is asked, those that are down included, and so are those that others name: a member that was not
asked may hold a write that this directory has lost, and the next write to its key would cover it unseen. A
member that has left has handed its writes on, and one whose address another member has taken is gone with its
directory.

A member that holds a later dot answers for it; its clock never goes back, so the moment does not matter.
"""

from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.node.clocks.wall_clock import WallClock
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember
from kvgossip.wire.messages import WriterAnswer, WriterAsk

RETRY_MS = 500
"""Between two rounds of questions while every member that is missing can answer."""
MEMBER_DOWN_RETRY_MS = 5_000
"""Between two rounds while one of them cannot."""


class WriterIdCheck:
    """Asks until all have answered. A start whose id is new needs no proof."""

    def __init__(
        self,
        table: MemberTable,
        group_commit: GroupCommit,
        outbox: Outbox,
        clock: WallClock,
        *,
        start_number: StartNumber,
        replica_at: Callable[[Address], ReplicaId | None],
    ) -> None:
        self._table = table
        self._group_commit = group_commit
        self._outbox = outbox
        self._clock = clock
        self._start_number = start_number
        self._replica_at = replica_at
        self._has_seeds = False
        self._confirmations: dict[ReplicaId, int] = {}
        """Replicas that know no later dot, each with the fingerprint of the members that it knew then."""
        self._next_ms = 0

    @property
    def is_pending(self) -> bool:
        return not self._group_commit.writer.is_verified

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        """With seeds and without members this node has yet to meet its cluster: that proves nothing."""
        self._has_seeds = bool(set(seeds) - {self._table.local_member.peer})

    def handle_request(self, sender: Address, request: WriterAsk) -> None:
        """Another start wants to go on with its id."""
        counter = self._group_commit.clock.max_counter(request.writer)
        self._outbox.send(
            sender,
            WriterAnswer(request.start_number, request.writer, counter, self._table.expected_fingerprint()),
        )

    def handle_response(self, sender: Address, response: WriterAnswer, now: Now) -> None:
        replica, writer = self._replica_at(sender), self._group_commit.writer
        if replica is None or (response.start_number, response.writer) != (
            self._start_number,
            writer.persistent_id,
        ):
            return
        if writer.has_conflict(lambda replica: response.counter if replica == response.writer else 0):
            self._group_commit.renew_writer(
                f"the node at {sender} has seen later writes from this data directory"
            )
        elif self.is_pending:
            self._confirmations[replica] = response.members
            self._try_to_verify(now)

    def retry_now(self) -> None:
        """The members have changed."""
        self._next_ms = 0

    def handle_timer(self, now: Now) -> None:
        if not self.is_pending or now.monotonic_ms < self._next_ms:
            return
        missing = self._try_to_verify(now)
        are_all_live = all(peer.is_live for peer in missing)
        self._next_ms = now.monotonic_ms + (RETRY_MS if are_all_live else MEMBER_DOWN_RETRY_MS)
        if are_all_live:
            request = WriterAsk(self._start_number, self._group_commit.writer.persistent_id)
            for peer in missing:
                self._outbox.send(peer.member.peer, request)

    def next_deadline_ms(self) -> int | None:
        return self._next_ms if self.is_pending else None

    def check_invariants(self) -> None:
        assert self._table.local_member.replica not in self._confirmations, (
            "a start is proven by others, not by itself"
        )

    def _try_to_verify(self, now: Now) -> list[TrackedMember]:
        """Members that have not answered since the last change among them. If none, the start is proven."""
        fingerprint = self._table.expected_fingerprint()
        live_addresses = {peer.member.peer for peer in self._table.live()} | {self._table.local_member.peer}
        required = [
            peer
            for peer in self._table.expected_members()
            if peer.is_live or peer.member.peer not in live_addresses
        ]
        missing = [peer for peer in required if self._confirmations.get(peer.member.replica) != fingerprint]
        if not missing and (required or not self._has_seeds):
            self._group_commit.writer.mark_verified(self._clock.wall_ms(now))
        return missing
