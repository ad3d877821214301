"""When a node may forget a member, and what it must report while two processes share an address.

These checkers compare each decision with the true state of the cluster, which they sample every second. They
need a cluster with a runtime (``world/runtime.py``).
"""

from collections.abc import Sequence

from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, MemberClaim, MemberState
from kvgossip.replica.interface.effects import Event, MemberEvent
from tests.simulation.world.checker import Checker
from tests.simulation.world.history import History
from tests.simulation.world.members import Contacts, Decider, Forgetting, Process, describe
from tests.simulation.world.oracle.disk_oracle import DiskOracle

REUNION_MS_MAX = 10_000
"""How long a node may take to notice that a member is back."""
CONFLICT_MS_MAX = 12_000
"""How long refusals may go on before they are reported."""
CONFLICT_END_MS_MAX = 15_000
"""How long the report may outlast the conflict."""


class OnlyMajoritiesForget(Checker):
    """A timer forgets a member only at a node that has really reached a majority since the member was due.

    For an ephemeral member, that is since it departed.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._had_majority: set[str] = set()
        """The nodes that reached a majority at the last sample."""
        self._majority_until_ms: dict[str, int] = {}
        """The true time of the first sample after each node's last one with a majority."""
        self._departed_ms: dict[tuple[str, ReplicaId], int] = {}
        """The true time at which each node saw each member depart."""
        self._last_claims: dict[tuple[str, ReplicaId], MemberClaim] = {}
        """What each node last reported about each member, before it forgot that member."""

    def on_event(self, node: str, event: Event) -> None:
        if isinstance(event, MemberEvent) and event.standing.state is not MemberState.FORGOTTEN:
            pair = (node, event.member.replica)
            if event.standing.is_present:
                self._departed_ms.pop(pair, None)
            elif pair in self._last_claims and self._last_claims[pair].is_present:
                self._departed_ms[pair] = self._history.wall_ms()
            self._last_claims[pair] = event.standing

    def on_started(self, node: str) -> None:
        self._had_majority.discard(node)
        self._majority_until_ms.pop(node, None)

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        self._majority_until_ms.update(dict.fromkeys(self._had_majority, self._history.wall_ms()))
        self._had_majority = {process.node for process in processes if process.reaches_majority}

    def on_member_forgotten(self, forgetting: Forgetting) -> None:
        node, member = forgetting.process.node, forgetting.member
        since_ms = self._departed_ms.get((node, member.replica), 0)
        if EPHEMERAL_TAG not in member.tags:
            since_ms += forgetting.process.tuning.forget_after_ms
        claim = self._last_claims.get((node, member.replica))
        has_majority = (
            node in self._had_majority
            or self._majority_until_ms.get(node, 0) > since_ms
            or forgetting.had_majority(was_counted=claim is None or claim.is_counted)
        )
        if forgetting.decider is Decider.TIMER and not forgetting.is_replacement and not has_majority:
            raise self.fail(f"{node} forgets {describe(member)} without a running majority")


class ForgettingWaits(Checker):
    """A timer forgets a member only if the node has not seen it alive for the forget time, despite restarts.

    Ephemeral and replaced members are forgotten sooner.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._live_pairs: set[tuple[ReplicaId, ReplicaId]] = set()
        self._last_live_ms: dict[tuple[ReplicaId, ReplicaId], int] = {}
        """For each observer and member, the true time of a sample that the observer has surely stored."""
        self._sampled_ms = 0

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        pairs = {
            (process.member.replica, replica)
            for process in processes
            for replica, row in process.counted.items()
            if row.is_live
        }
        self._last_live_ms.update(dict.fromkeys(pairs & self._live_pairs, self._sampled_ms))
        self._live_pairs, self._sampled_ms = pairs, self._history.wall_ms()

    def on_member_forgotten(self, forgetting: Forgetting) -> None:
        process, member = forgetting.process, forgetting.member
        if (
            forgetting.decider is not Decider.TIMER
            or forgetting.is_replacement
            or EPHEMERAL_TAG in member.tags
        ):
            return
        absent_ms = self._history.wall_ms() - self._last_live_ms.get(
            (process.member.replica, member.replica), 0
        )
        if absent_ms < process.tuning.forget_after_ms:
            raise self.fail(
                f"{process.node} forgets {describe(member)}, which it saw alive {absent_ms} ms ago"
            )


class RunningMembersStay(Checker):
    """No timer forgets a member that is running and reachable, even if its address is in dispute.

    A member that has only just returned is exempt, unless it is the node itself that has been away.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._contacts = Contacts()
        self._last_minority_ms: dict[str, int] = {}
        """When each node was last without a majority, and had noticed that."""

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        self._contacts.record(processes, now_ms)
        for process in processes:
            if not process.sees_majority and not process.reaches_majority:
                self._last_minority_ms[process.node] = now_ms

    def on_member_forgotten(self, forgetting: Forgetting) -> None:
        node, member = forgetting.process.node, forgetting.member
        contact_ms = self._contacts.durations_ms(node).get(member.replica)
        is_running = member.replica in forgetting.process.reachable  # it may have stopped since the sample
        if forgetting.decider is not Decider.TIMER or contact_ms is None or not is_running:
            return
        minority_ms = self._last_minority_ms.get(node)
        is_back = minority_ms is not None and self._contacts.now_ms < minority_ms + REUNION_MS_MAX
        if contact_ms >= REUNION_MS_MAX or (is_back and not forgetting.is_replacement):
            raise self.fail(f"{node} forgets {describe(member)}, which it could reach for {contact_ms} ms")


class RefutedMembersStay(Checker):
    """A node forgets a member on a peer's word only if the member has not refuted the original decision."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._decided: dict[ReplicaId, tuple[int, int]] = {}
        """The latest generation and incarnation of each member that a timer or an operator has forgotten."""
        self._sampled: dict[str, Process] = {}

    def on_started(self, node: str) -> None:
        self._sampled.pop(node, None)

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        self._sampled = {process.node: process for process in processes}

    def on_member_forgotten(self, forgetting: Forgetting) -> None:
        replica, claim = forgetting.member.replica, forgetting.claim
        sampled = self._sampled.get(forgetting.process.node)
        if sampled is not None and replica in sampled.counted:
            claim = claim.merge(sampled.counted[replica].claim)  # the node knew of a later refutation
        forgotten, decided = (claim.generation, claim.incarnation), self._decided.get(replica, (-1, -1))
        if forgetting.decider is not Decider.PEER:
            self._decided[replica] = max(forgotten, decided)
        elif forgotten > decided:
            member = describe(forgetting.member)
            raise self.fail(
                f"{forgetting.process.node} forgets {member} by {claim}, which nobody has decided"
            )


class ConflictsAreReported(Checker):
    """A node that keeps refusing a running process reports an address conflict, and no other node does."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._last_refusal_ms: dict[str, int] = {}

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        for process in processes:
            if process.refused_ms:
                self._last_refusal_ms[process.node] = now_ms
            if process.refused_ms > CONFLICT_MS_MAX and not process.reports_conflict:
                raise self.fail(f"{process.node} has silently refused a process for {process.refused_ms} ms")
            last_ms = self._last_refusal_ms.get(process.node)
            if process.reports_conflict and (last_ms is None or now_ms > last_ms + CONFLICT_END_MS_MAX):
                raise self.fail(f"{process.node} reports an address conflict, but refuses nobody")
