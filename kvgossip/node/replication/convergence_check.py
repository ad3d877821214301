"""The convergence check of an operator: every member's root, side by side."""

from collections.abc import Callable

from kvgossip.model.digest import format_digest
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Done
from kvgossip.node.interface.results import Ticket
from kvgossip.node.interface.status import Checked, MemberRoot, state_of
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.root_check import RootCheck, RootChecks
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_table import TrackedMember, addresses
from kvgossip.protocol.swim.membership import Membership
from kvgossip.store.interface import Store
from kvgossip.wire.messages import RootAnswer, RootAsk

ReplicaAt = Callable[[Address], ReplicaId | None]


class ConvergenceChecks:
    """Checks under way, and the ticket of each."""

    def __init__(
        self,
        membership: Membership,
        replica_at: ReplicaAt,
        outbox: Outbox,
        journal: EffectQueue,
        *,
        store: Store,
        staging: GroupCommit,
    ) -> None:
        self._membership = membership
        self._replica_at = replica_at
        self._outbox = outbox
        self._journal = journal
        self._store = store
        self._staging = staging
        self._checks = RootChecks(outbox)
        self.tickets: dict[int, Ticket] = {}
        """Of the checks under way, by their sequence numbers."""
        self._equal_ms: dict[ReplicaId, int] = {}

    def begin(self, ticket: Ticket, now_ms: int) -> None:
        """Ask every member that has not left."""
        check = self._checks.begin(addresses(self._asked()), now_ms)
        self.tickets[check.sequence] = ticket

    def handle_ask(self, sender: Address, ask: RootAsk) -> None:
        """Another node checks."""
        root = self._store.tree.root
        clock_hash = self._staging.committed_clock_hash
        self._outbox.send(sender, RootAnswer(ask.sequence, root.sum, root.row_count, clock_hash))

    def handle_answer(self, sender: Address, answer: RootAnswer) -> None:
        self._checks.handle_answer(sender, answer)

    def note_equal(self, peer: Address, at_ms: int) -> None:
        """This node has all that ``peer`` had at ``at_ms``."""
        replica, table = self._replica_at(peer), self._membership.table
        if replica is not None:
            self._equal_ms[replica] = at_ms
        if len(self._equal_ms) > len(table.peers):
            self._equal_ms = {one: ms for one, ms in self._equal_ms.items() if one in table.peers}

    def synchronized_since(self, since_ms: int) -> set[ReplicaId]:
        return {replica for replica, at_ms in self._equal_ms.items() if at_ms > since_ms}

    def end(self, now_ms: int) -> None:
        """End checks that all have answered, or whose time is up. This node's own root is read then."""
        for check in self._checks.take_ended(now_ms):
            checked = Checked((self._my_root(), *self._others(check)))
            self._journal.add(Done(self.tickets.pop(check.sequence), checked))

    def next_deadline_ms(self) -> int | None:
        return self._checks.next_deadline_ms()

    def check_invariants(self) -> None:
        is_on = self._checks.next_deadline_ms() is not None
        assert is_on == bool(self.tickets), "an operator waits for a check that is over"

    def _my_root(self) -> MemberRoot:
        me, root = self._membership.table.me, self._store.tree.root
        clock_hash = format_digest(self._staging.committed_clock_hash)
        return MemberRoot(me.replica, me.name, "alive", format_digest(root.sum), root.row_count, clock_hash)

    def _others(self, check: RootCheck) -> list[MemberRoot]:
        others = [self._answer_of(peer, check.answers.get(peer.member.peer)) for peer in self._asked()]
        return sorted(others, key=lambda answer: (answer.name, answer.replica))

    def _asked(self) -> list[TrackedMember]:
        return self._membership.table.waited_for()

    def _answer_of(self, peer: TrackedMember, answer: RootAnswer | None) -> MemberRoot:
        member, state = peer.member, state_of(peer)
        if answer is None or self._replica_at(member.peer) != member.replica:
            return MemberRoot(member.replica, member.name, state, None, 0, "")
        root, clock_hash = format_digest(answer.root), format_digest(answer.clock_hash)
        return MemberRoot(member.replica, member.name, state, root, answer.row_count, clock_hash)
