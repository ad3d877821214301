"""The operator's convergence check, which collects and compares the Merkle roots of all members.

``begin`` sends a ``RootAsk`` to each member. Once all have responded or the check times out, a ``Done``
effect delivers the report. Equal roots mean equal data.

Under write load the roots rarely match, so the module also records when anti-entropy last delivered all the
data of each member. ``service/history/revert.py`` uses that to wait until this node has caught up.
"""

from collections.abc import Callable

from kvgossip.model.digest import format_digest
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import HEALTH_PROBLEMS_MAX, Member
from kvgossip.node.interface.effects import Done, EffectQueue
from kvgossip.node.interface.results import Ticket
from kvgossip.node.interface.status import ConvergenceReport, MemberRoot, Stall, state_of
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.protocol.anti_entropy.root_check import RootCheck, RootChecks
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.member_rows import addresses
from kvgossip.protocol.swim.member_table import MemberTable
from kvgossip.store.interface import Store
from kvgossip.wire.messages import STALLED_PEERS_MAX, RootAnswer, RootAsk


class ConvergenceChecks:
    def __init__(
        self,
        table: MemberTable,
        replica_at: Callable[[Address], ReplicaId | None],
        outbox: Outbox,
        effects: EffectQueue,
        *,
        store: Store,
        group_commit: GroupCommit,
        read_stalls: Callable[[], list[Stall]],
    ) -> None:
        self._table = table
        self._replica_at = replica_at
        self._outbox = outbox
        self._effects = effects
        self._store = store
        self._group_commit = group_commit
        self._read_stalls = read_stalls
        self.read_problems: Callable[[], tuple[str, ...]] = tuple
        """Returns the health problems that are not gossiped. Only the runtime knows all of them."""
        self._checks = RootChecks(outbox)
        self.tickets: dict[int, Ticket] = {}
        """The tickets of the running checks, by sequence number."""
        self._synced_ms: dict[ReplicaId, int] = {}
        """For each peer, the monotonic time as of which this node has all of that peer's data."""

    def begin(self, ticket: Ticket, now_ms: int) -> None:
        """Request the root of every member that has not left."""
        check = self._checks.begin(addresses(self._table.expected_members()), now_ms)
        self.tickets[check.sequence] = ticket

    def handle_request(self, sender: Address, request: RootAsk) -> None:
        self._outbox.send(sender, self._local_response(request.sequence))

    def handle_response(self, sender: Address, response: RootAnswer) -> None:
        self._checks.handle_response(sender, response)

    def record_synced(self, peer: Address, at_ms: int) -> None:
        replica, table = self._replica_at(peer), self._table
        if replica is not None:
            self._synced_ms[replica] = at_ms
        if len(self._synced_ms) > len(table.peers):  # drop former members
            self._synced_ms = {
                member_id: ms for member_id, ms in self._synced_ms.items() if member_id in table.peers
            }

    def synchronized_since(self, since_ms: int) -> set[ReplicaId]:
        """Return the members whose entire data, as of some time after ``since_ms``, this node has."""
        return {replica for replica, at_ms in self._synced_ms.items() if at_ms > since_ms}

    def finish_due(self, now_ms: int) -> None:
        """Report the checks that are complete or have timed out. The local root is read at this point."""
        for check in self._checks.take_finished(now_ms):
            self._effects.add(Done(self.tickets.pop(check.sequence), self._report(check)))

    def next_deadline_ms(self) -> int | None:
        return self._checks.next_deadline_ms()

    def check_invariants(self) -> None:
        is_active = self._checks.next_deadline_ms() is not None
        assert is_active == bool(self.tickets), "the tickets do not match the running checks"

    def _local_response(self, sequence: int) -> RootAnswer:
        root, clock_hash = self._store.tree.root, self._group_commit.committed_clock_hash
        stalled_peers = tuple(stall.replica for stall in self._read_stalls()[:STALLED_PEERS_MAX])
        problems = self.read_problems()[:HEALTH_PROBLEMS_MAX]
        return RootAnswer(sequence, root.sum, root.row_count, clock_hash, stalled_peers, problems)

    def _report(self, check: RootCheck) -> ConvergenceReport:
        local = _member_root(self._table.local_member, "alive", self._local_response(check.sequence))
        others = []
        for peer in self._table.expected_members():
            member = peer.member
            # A response from a different replica, which has taken over the address, does not count.
            owns_address = self._replica_at(member.peer) == member.replica
            response = check.responses.get(member.peer) if owns_address else None
            others.append(_member_root(member, state_of(peer), response))
        return ConvergenceReport((local, *sorted(others, key=lambda root: (root.name, root.replica))))


def _member_root(member: Member, state: str, response: RootAnswer | None) -> MemberRoot:
    if response is None:
        return MemberRoot(member.replica, member.name, state, None, 0, "")
    root, clock_hash = format_digest(response.root), format_digest(response.clock_hash)
    return MemberRoot(
        member.replica,
        member.name,
        state,
        root,
        response.row_count,
        clock_hash,
        response.stalled_peers,
        response.problems,
    )
