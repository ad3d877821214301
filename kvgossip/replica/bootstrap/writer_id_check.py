"""Verifies after a restart that the stored writer ID can be reused safely.

If the data directory was rolled back, reusing the ID could give two writes the same dot, so the node writes
under a temporary ID until this check passes.

The stored ID is safe if no member has seen a later dot under it than this data directory has
(``writes/writer_id.py``). Every member must confirm this, including members that are down and
members that only peers know of. Suppose that this node wrote a key with dot counter 7, was rolled back to
counter 5, and only member B has the write. This node's next write to that key would have a higher counter
under the same ID, and would supersede B's value without having seen it.

Two kinds of member need not confirm. A member that has left has handed its writes over. A member whose
address now belongs to another node is gone with its data.

Each response carries a fingerprint of the responder's member list, and counts only if it equals the local
fingerprint. That rules out members that this node has not heard of. A node clock never shrinks, so it does
not matter when a member responds.
"""

from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.wire.messages import WriterAnswer, WriterAsk

RETRY_MS = 500
"""The delay between request rounds if every member that has yet to confirm is live."""
MEMBER_DOWN_RETRY_MS = 5_000
"""The delay between checks while one of those members is not live. No requests are sent meanwhile."""


class WriterIdCheck(Component):
    """Polls the members until all have confirmed. A newly created writer ID needs no check."""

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
        """Identifies this run of the process. Responses echo it."""
        self._replica_at = replica_at
        self._has_seeds = False
        self._confirmations: dict[ReplicaId, int] = {}
        """The replicas that know no later dot, each with the fingerprint of its member list at the time."""
        self._next_ms = 0

    @property
    def is_pending(self) -> bool:
        return not self._group_commit.writer.is_verified

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        """Record whether there are seeds. A node with seeds needs at least one member's confirmation."""
        self._has_seeds = bool(set(seeds) - {self._table.local_member.peer})

    def handle_request(self, sender: Address, request: WriterAsk) -> None:
        """Respond with the highest dot counter that this node has seen under the sender's writer ID."""
        counter = self._group_commit.clock.max_counter(request.writer)
        self._outbox.send(
            sender,
            WriterAnswer(request.start_number, request.writer, counter, self._table.expected_fingerprint()),
        )

    def handle_response(self, sender: Address, response: WriterAnswer, now: Now) -> None:
        """Switch to a new writer ID if the peer has seen a later dot, or else record its confirmation.

        A response that is meant for an earlier start of this node, or for another ID, is ignored.
        """
        replica, writer = self._replica_at(sender), self._group_commit.writer
        is_current = response.start_number == self._start_number and response.writer == writer.persistent_id
        if replica is None or not is_current:
            return
        # The callback gives the peer's highest counter per writer ID. The response covers only one ID.
        if writer.has_conflict(lambda writer_id: response.counter if writer_id == response.writer else 0):
            self._group_commit.renew_writer(
                f"the node at {sender} has seen later writes from this data directory"
            )
        elif self.is_pending:
            self._confirmations[replica] = response.members  # the fingerprint of its member list
            self._try_to_verify(now)

    def retry_now(self) -> None:
        """Run the next round immediately, because the membership has changed."""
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
            "the node has confirmed its own writer ID"
        )

    def _try_to_verify(self, now: Now) -> list[TrackedMember]:
        """Return the members yet to confirm under the current member list. If none, accept the ID."""
        fingerprint = self._table.expected_fingerprint()
        live_addresses = {peer.member.peer for peer in self._table.live()} | {self._table.local_member.peer}
        # Omit a member that is down if a live node has taken over its address.
        required = [
            peer
            for peer in self._table.expected_members()
            if peer.is_live or peer.member.peer not in live_addresses
        ]
        missing = [peer for peer in required if self._confirmations.get(peer.member.replica) != fingerprint]
        # A node that has seeds but knows no members may simply not have met its cluster yet.
        if not missing and (required or not self._has_seeds):
            self._group_commit.writer.mark_verified(self._clock.wall_ms(now))
        return missing
