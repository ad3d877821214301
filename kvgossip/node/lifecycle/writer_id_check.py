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
WAIT_MS = 5_000
"""Between two rounds while one of them cannot."""


class WriterProof:
    """Asks until all have answered. A start whose id is new needs no proof."""

    def __init__(
        self,
        table: MemberTable,
        staging: GroupCommit,
        outbox: Outbox,
        clock: WallClock,
        *,
        start_number: StartNumber,
        replica_at: Callable[[Address], ReplicaId | None],
    ) -> None:
        self._table = table
        self._staging = staging
        self._outbox = outbox
        self._clock = clock
        self._start_number = start_number
        self._replica_at = replica_at
        self._has_seeds = False
        self._answers: dict[ReplicaId, int] = {}
        """Replicas that know no later dot, each with the fingerprint of the members that it knew then."""
        self._next_ms = 0

    @property
    def is_needed(self) -> bool:
        return not self._staging.writer.is_proven

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        """With seeds and without members this node has yet to meet its cluster: that proves nothing."""
        self._has_seeds = bool(set(seeds) - {self._table.me.peer})

    def handle_ask(self, sender: Address, ask: WriterAsk) -> None:
        """Another start wants to go on with its id."""
        counter = self._staging.clock.greatest(ask.writer)
        self._outbox.send(
            sender, WriterAnswer(ask.start_number, ask.writer, counter, self._table.waited_fingerprint())
        )

    def handle_answer(self, sender: Address, answer: WriterAnswer, now: Now) -> None:
        replica, writer = self._replica_at(sender), self._staging.writer
        if replica is None or (answer.start_number, answer.writer) != (self._start_number, writer.kept_id):
            return
        if writer.is_beyond(lambda replica: answer.counter if replica == answer.writer else 0):
            self._staging.renew_writer(f"the node at {sender} has seen later writes from this data directory")
        elif self.is_needed:
            self._answers[replica] = answer.members
            self._look(now)

    def hurry(self) -> None:
        """The members have changed."""
        self._next_ms = 0

    def handle_timer(self, now: Now) -> None:
        if not self.is_needed or now.monotonic_ms < self._next_ms:
            return
        missing = self._look(now)
        can_answer = all(peer.is_live for peer in missing)
        self._next_ms = now.monotonic_ms + (RETRY_MS if can_answer else WAIT_MS)
        if can_answer:
            ask = WriterAsk(self._start_number, self._staging.writer.kept_id)
            for peer in missing:
                self._outbox.send(peer.member.peer, ask)

    def next_deadline_ms(self) -> int | None:
        return self._next_ms if self.is_needed else None

    def check_invariants(self) -> None:
        assert self._table.me.replica not in self._answers, "a start is proven by others, not by itself"

    def _look(self, now: Now) -> list[TrackedMember]:
        """Members that have not answered since the last change among them. If none, the start is proven."""
        members = self._table.waited_fingerprint()
        taken = {peer.member.peer for peer in self._table.live()} | {self._table.me.peer}
        asked = [peer for peer in self._table.waited_for() if peer.is_live or peer.member.peer not in taken]
        missing = [peer for peer in asked if self._answers.get(peer.member.replica) != members]
        if not missing and (asked or not self._has_seeds):
            self._staging.writer.prove(self._clock.wall_ms(now))
        return missing
