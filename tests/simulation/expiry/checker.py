"""Checks in a full simulation that TTLs neither destroy nor revive the data of counters, sets and maps.

Most of this data has expired by the end of a run. The checker therefore also reads a node's disk whenever a
client sends it an operation. For example, a set member must be there if the disk has a timely renewal of the
set, and must be gone if the set's only TTL has passed.

These rules assume that GC waits for every node. A node that GC may have left behind is *stale*: it might
renew a set whose members the others have already collected. The causes are:

* A disk lacks an operation within a horizon, because its node was removed, was restored or is new.
* A disk has lost rows, or was replaced while it had the last copy of an operation.
* A very slow clock dates a write in a period whose expiries are already final.

Once a node may be stale, only the converged state is checked, and any TTL may or may not have applied.
"""

from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import Key
from tests.simulation.expiry.operations import OWNERS, Operation
from tests.simulation.expiry.reads import ReadContext, Snapshot
from tests.simulation.world.checker import Checker, NodeState
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle, DurableBatch


class TtlsHold(Checker):
    """Checks each owner before every operation on it, and in the converged state."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self.operations: dict[Key, list[Operation]] = {owner: [] for owner in OWNERS}
        """The operations on each counter, set and map, which the clients record."""
        self._horizons = {INITIAL_HORIZON.id: INITIAL_HORIZON}
        """Every GC horizon that has taken effect on some node."""
        self._has_stale_node = False
        self._has_lost_rows = False

    def before_operation(self, node: str, owner: Key, wall_ms: int) -> None:
        """Check the counter, set or map that a client is about to change on ``node``."""
        if not self._has_stale_node:
            self._snapshot(node, owner).check_values(self._read_context(node, owner, wall_ms))
        if wall_ms < self._collected_ms:
            self._has_stale_node = True

    def on_durable(self, durable: DurableBatch) -> None:
        disk = self._oracle.disks[durable.node]
        self._has_stale_node |= disk.is_rebuilding_clock
        if disk.gc_horizon.id not in self._horizons:
            self._horizons[disk.gc_horizon.id] = disk.gc_horizon
            self._has_stale_node |= self._leaves_node_behind(disk.gc_horizon)

    def on_started(self, node: str) -> None:
        self._has_stale_node |= any(map(self._leaves_node_behind, self._horizons.values()))

    def on_disk_replaced(self, node: str) -> None:
        self._has_stale_node |= self._has_lost_operation(*OWNERS)

    def on_disk_damaged(self, node: str) -> None:
        self._has_stale_node = self._has_lost_rows = True

    def on_settled(self, states: list[NodeState]) -> None:
        """Check the converged state, unless rows were lost or some node is in another cluster."""
        if self._has_lost_rows or self._oracle.foreign.nodes:
            return
        node, wall_ms = states[0].node, self._history.wall_ms()  # ``Convergence`` compares the other nodes
        for owner in OWNERS:
            snapshot, read = self._snapshot(node, owner), self._read_context(node, owner, wall_ms)
            snapshot.check_reported_ttls(read.operations, wall_ms)
            if not self._has_lost_operation(owner):
                snapshot.check_values(read)

    @property
    def _collected_ms(self) -> int:
        """The time up to which garbage collection may have removed expired counters, sets and maps."""
        return max(horizon.expired_ms for horizon in self._horizons.values())

    def _snapshot(self, node: str, owner: Key) -> Snapshot:
        return Snapshot(node, owner, self._oracle.disks[node].non_registers.get)

    def _read_context(self, node: str, owner: Key, wall_ms: int) -> ReadContext:
        known = self._oracle.disks[node].clock
        return ReadContext(
            self._durable_operations(owner), known, wall_ms, self._collected_ms, self._has_stale_node
        )

    def _durable_operations(self, *owners: Key) -> list[Operation]:
        """Return the operations that may have reached a disk."""
        return [
            operation
            for owner in owners
            for operation in self.operations[owner]
            if self._oracle.was_durable(operation.dot)
        ]

    def _has_lost_operation(self, *owners: Key) -> bool:
        return any(operation.dot in self._oracle.erased for operation in self._durable_operations(*owners))

    def _leaves_node_behind(self, horizon: GcHorizon) -> bool:
        """Return True if some disk lacks an operation that ``horizon`` treats as known to all nodes."""
        if self._oracle.gc_log.protects_all_nodes:
            return False
        settled = [
            operation.dot
            for operation in self._durable_operations(*OWNERS)
            if horizon.seen.covers(operation.dot) or operation.wall_ms < horizon.expired_ms
        ]
        return not all(disk.clock.covers_all(settled) for disk in self._oracle.disks.values())
