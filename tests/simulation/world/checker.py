"""The base class of the invariant checkers, and the events that they receive.

Safety properties are checked at every event that could violate them, so a violation is reported where it
happens. Liveness is checked once at the end, after all faults have healed and the cluster has had time to
converge.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.history.reader import Version
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.status import MemberStatus, WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.replica.watches.target import WatchTarget
from tests.simulation.world.convergence_checks import PassedCheck
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.history import ClientWrite, History, WriteOutcome, content_of
from tests.simulation.world.members import Forgetting, Group, IdlePeriod, Process
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch
from tests.simulation.world.quorum_reads import QuorumRead
from tests.simulation.world.registers import Register

EXPIRY_SLACK_MS = 6_000
"""How far a node's clock may differ from the others' without being corrected."""


_PADDING = re.compile(r"\.{3,}")
"""Matches the periods that pad large workload values, so that reports can omit them."""


class Violation(Exception):
    """An invariant was violated. ``invariant`` is the name of the checker."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(invariant, detail)
        self.invariant = invariant
        self.detail = _PADDING.sub("..", detail)

    def __str__(self) -> str:
        return f"{self.invariant}: {self.detail}"


@dataclass(frozen=True, slots=True)
class NodeState:
    """A node's final state: its Merkle root, node clock, IDs and all readable entries."""

    node: str
    root: str
    clock: NodeClock
    rows: dict[Key, Register]
    replica: ReplicaId
    """The ID of the node's data directory."""
    writer: ReplicaId
    """The ID under which the node issues dots."""


@dataclass(frozen=True, slots=True)
class ClockSample:
    """The error of a node's wall clock, and the correction that it adds when most other nodes disagree."""

    node: str
    offset_ms: int
    """How far the clock is ahead of simulated time."""
    corrected_offset_ms: int
    """How far the time that the node uses, its corrected clock, is ahead of simulated time."""
    correction_ms: int
    """The correction that the node reports."""
    live_count: int
    """The number of peers that the node considers alive or suspect."""


class WatchedEntry(NamedTuple):
    """A watch client's copy of a key."""

    entry: Register
    live: Value | tuple[Sibling, ...] | None
    """The value or siblings that were live when the entry was delivered."""


class SessionRead(NamedTuple):
    """A read by a client with a session, and what the client knew before."""

    client: str
    key: Key
    entry: Register | None
    before: Register | None
    """The result of the client's previous read of the key."""
    last_write: ClientWrite | None
    """The client's last acknowledged write of the key."""
    gc_horizon: GcHorizon | None

    def may_be_collected(self, dots: Iterable[Dot]) -> bool:
        """Return True if the GC horizon covers all ``dots``, so the node may keep no trace of them."""
        return self.gc_horizon is not None and self.gc_horizon.seen.covers_all(dots)


def dots_without_ttl(entry: Register | None) -> set[Dot]:
    """Return the dots of values without a TTL. Nodes may disagree on when the others expire."""
    if entry is None:
        return set()
    versions = (entry,) if isinstance(entry, LwwRegister) else entry.siblings
    return {version.dot for version in versions if version.value is not None and not version.value.expires_ms}


class BootstrapState(NamedTuple):
    """The fields mirror properties of ``Replica``."""

    cluster_id: bytes
    has_joined_data: bool
    is_incomplete: bool


class Checker:
    """Base class with no-op event handlers. A checker overrides those that its invariant needs."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        self._history = history
        self._oracle = oracle
        self._causality = Causality(history, oracle)
        self.reads_frames = type(self).on_sent is not Checker.on_sent

    def on_durable(self, durable: DurableBatch) -> None:
        """A batch became durable. The disk oracle already includes it."""

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        """A node sends a frame to another node."""

    def on_batches_confirmed(self, node: str, origin: str, ids: Sequence[int], live: set[str]) -> None:
        """A node has ended rumors on their origin's confirmation. ``live`` are the members that it sees."""

    def on_steady_write(self, node: str, value: Value) -> None:
        """A client is about to write this unique value, in a cluster that has long been free of faults."""

    def on_read(self, node: str, key: Key, entry: Register | None) -> None:
        """A node returned an entry to a client."""

    def on_acked(self, operation: ClientWrite) -> None:
        """A write was acknowledged. The history already includes the outcome."""

    def on_rejected(self, operation: ClientWrite) -> None:
        """A write was rejected. The history already includes the outcome."""

    def on_started(self, node: str) -> None:
        """A node is starting, with or without existing data."""

    def on_serving(self, node: str, known: set[str]) -> None:
        """A node has finished bootstrapping. ``known`` contains its seeds and its known members."""

    def on_started_without_data(self, node: str) -> None:
        """A node starts on a disk that is new or has lost rows."""

    def on_reporting_absence(self, node: str, contacts: set[str]) -> None:
        """Such a node begins to report keys as absent. ``contacts`` are its seeds and counted members."""

    def on_bootstrap_state(self, node: str, state: BootstrapState) -> None:
        """A node has started, or a field of its ``BootstrapState`` has changed."""

    def on_leaving(self, node: str) -> None:
        """A node begins a graceful leave."""

    def on_departure(self, member: Member, *, will_return: bool) -> None:
        """The process with the record ``member`` is asked to stop or, unless it ``will_return``, to leave."""

    def on_left(self, node: str, unreplicated_count: int, members: set[str]) -> None:
        """A node has left, and reports ``unreplicated_count`` writes that it could not hand off.

        ``members`` contains the nodes that it still considers members.
        """

    def on_restarted(self, node: str, rows: dict[Key, Register], clock: NodeClock) -> None:
        """A node is restarting, with ``rows`` and the node clock ``clock`` on its disk.

        ``on_started`` follows. Unlike this event, it is also called for a node's first start.
        """

    def on_disk_replaced(self, node: str) -> None:
        """An operator has replaced the node's disk with a copy or an empty disk."""

    def on_disk_damaged(self, node: str) -> None:
        """The node's disk has lost some or all rows. The node detects the loss at its next start."""

    def on_event(self, node: str, event: Event) -> None:
        """A node has logged an event."""

    def on_clocks_sampled(self, samples: list[ClockSample]) -> None:
        """The wall clocks of all running nodes were sampled, periodically or after a clock event."""

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        """Called every second in a cluster with a runtime. ``now_ms`` leaves out any skipped time."""

    def on_member_forgotten(self, forgetting: Forgetting) -> None:
        """A node has forgotten a member."""

    def on_recovered(self, groups: Sequence[Group]) -> None:
        """The faults have ended. This is called repeatedly, and a violation counts only if it lasts."""

    def on_request_failed(self, group: Group, node: str, request: str) -> None:
        """A majority read or a convergence check has failed after the recovery."""

    def on_idle(self, period: IdlePeriod) -> None:
        """Like ``on_recovered``, but with the traffic of the latest period."""

    def on_watch_event(self, watcher: str, key: Key, before: Register | None, entry: Register) -> None:
        """A watch client received ``entry``, which replaces ``before``."""

    def on_watch_caught_up(
        self, watcher: str, received: dict[Key, Register], rows: dict[Key, Register]
    ) -> None:
        """A watch client has caught up. It has ``received``, and its node stores ``rows``."""

    def on_session_read(self, read: SessionRead) -> None:
        """A client with a session has read a key."""

    def on_quorum_read(self, read: QuorumRead) -> None:
        """A read with ``copies`` has succeeded or failed."""

    def on_check_passed(self, check: PassedCheck) -> None:
        """An operator's convergence check has passed."""

    def on_history(self, node: str, key: Key, versions: Sequence[Version], *, is_final: bool) -> None:
        """A client has read the version history of a key. ``is_final`` is True after convergence."""

    def on_copies(self, copies: WriteAckReport, holders: dict[ReplicaId, list[str]]) -> None:
        """A node has reported which replicas store a write.

        ``holders`` maps each confirming replica ID to its nodes. Several nodes share an ID while one of them
        is running on a copy of another's data directory, and has not detected that yet.
        """

    def on_quorum(self, goal: AckGoal, members: Sequence[MemberStatus], copies: WriteAckReport) -> None:
        """A node has reported that a write reached ``goal``. It knew ``members`` when it began to wait."""

    def on_watch_finished(
        self,
        watcher: str,
        target: WatchTarget,
        received: dict[Key, WatchedEntry],
        states: list[NodeState],
        wall_ms: int,
    ) -> None:
        """The run has ended, and the client that watches ``target`` has ``received``.

        ``states`` are the final node states, and ``wall_ms`` is the corrected time of the client's node.
        """

    def on_settled(self, states: list[NodeState]) -> None:
        """The run has ended: faults are healed, writes have stopped, and the nodes had time to converge."""

    def fail(self, detail: str) -> Violation:
        """Return a violation of this checker's invariant, for the caller to raise."""
        return Violation(type(self).__name__, detail)


class Causality:
    """Decides whether a value of a multi-value register was legitimately overwritten or was lost.

    Causal contexts and version vectors are under test, so they cannot serve as evidence. Instead, each
    operation records the values that its client had observed. An entry that covers a value's dot may lack the
    value only if a client observed it, directly or transitively, and then wrote. For example, a client reads
    X and writes Y, so Y may replace X. Another client reads Y and writes Z, so Z may replace both.

    There are three exceptions: a delete without a context removes whatever its node stored, a value may
    expire, and an equal value may replace it. If the outcome of a write is unknown, both are allowed.
    """

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        self._history = history
        self._oracle = oracle
        self._replaced_by: dict[tuple[Key, Dot], ClientWrite] = {}
        """Caches the operation that was last found to have replaced each dot."""

    def is_lost(self, key: Key, dot: Dot, value: Value | None, entry: Register) -> bool:
        """Return True if ``entry`` has neither the value of ``dot`` nor a legitimate replacement.

        ``entry`` must have seen ``dot``. A delete has no value to lose; ``NoResurrection`` checks deletes.
        """
        if value is None or not isinstance(entry, MvRegister):
            return False
        for sibling in entry.siblings:
            if sibling.dot == dot:
                return False
            # An equal value that expires no earlier may have taken its place.
            if sibling.value is not None and sibling.value.subsumes(value):
                return False
        # The value may have expired on some node's clock.
        if 0 < value.expires_ms <= self._history.wall_ms() + EXPIRY_SLACK_MS:
            return False
        cached = self._replaced_by.get((key, dot))
        if cached is not None and self._has_replaced(cached, dot, value, entry):
            return False
        for operation in self._history.of_key(key):
            if self._has_replaced(operation, dot, value, entry):
                self._replaced_by[key, dot] = operation
                return False
        return True

    def _has_replaced(self, operation: ClientWrite, dot: Dot, value: Value, entry: MvRegister) -> bool:
        """Return True if ``operation`` justifies that ``entry`` lacks ``value``, the write of ``dot``."""
        if operation.outcome is WriteOutcome.REJECTED:
            return False
        if operation.is_blind_delete:
            return self._may_have_deleted(operation, dot, entry)
        return content_of(value) in operation.observed and self._may_be_applied(operation, entry)

    def _may_be_applied(self, operation: ClientWrite, entry: MvRegister) -> bool:
        """Return True if ``entry`` has, or may have, the effect of ``operation``.

        Only an acknowledgment reveals the operation's dot. Without one, the operation is matched by value
        against the writes that became durable.
        """
        if operation.was_acked:
            return entry.version_vector.covers(operation.dot)
        if operation.value is None:
            return True  # a delete leaves no trace once another write has replaced it
        return any(
            write.value == operation.value and entry.version_vector.covers(write.dot)
            for write in self._oracle.of_key(operation.key)
        )

    def _may_have_deleted(self, operation: ClientWrite, dot: Dot, entry: MvRegister) -> bool:
        """Return True if a delete without a context may have removed ``dot``.

        Such a delete covers whatever its node stored. If it was never acknowledged, it may have left no
        trace, because a later write on that node replaces the tombstone.
        """
        if operation.written is not None:
            assert operation.written.context is not None
            return operation.written.context.covers(dot) and entry.version_vector.covers(operation.dot)
        # Without a response, the delete's dot is unknown. Assume that ``entry`` includes the delete if the
        # deleting node has written the key since the request was sent, when it held ``operation.before``.
        before = VersionVector()
        if isinstance(operation.before, MvRegister):
            before = operation.before.version_vector
        now = entry.version_vector
        own_writers = [writer for writer in now.intervals if self._oracle.is_issuer(operation.node, writer)]
        return any(now.max_counter(writer) > before.max_counter(writer) for writer in own_writers)
