"""A three-node cluster with instant commits and links, which can be partitioned.

Time advances only when the caller advances it, so a scenario can predict exactly what each node returns.
``HorizonsCoverDeletes`` judges every commit.
"""

from collections.abc import Callable, Collection

from kvgossip.config import Tuning
from kvgossip.lab.sim.instant_cluster import InstantCluster, InstantNode
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, is_element
from kvgossip.replica.interface.results import NoChange, Rejected, WriteOutcomes, Written
from kvgossip.replica.reads.range_delete import CollectionDelete, PrefixDelete
from kvgossip.replica.reads.scan import Scan
from kvgossip.replica.reads.view import read_view
from kvgossip.replica.writes.operations import Change
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.simulation.checkers.collected_deletes import HorizonsCoverDeletes
from tests.simulation.world.history import History
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.oracle.disk_view import DiskView

TUNING = Tuning(expired_kept_ms=10_000, frontier_interval_ms=6_000, clock_drift_ms_max=500)
"""Expired values are kept only briefly and the GC horizon advances often, so garbage is collected quickly."""
HEAL_MS = 2_000
"""The time within which all nodes converge after a partition heals."""
DOWN_MS = 30_000
"""The time within which an isolated node is marked down, or a returning node is marked alive."""
FRAMES_AT_ONCE_MAX = 10_000
"""Detects endless message loops. Repairing the few keys of a scenario takes far fewer frames."""

ChangeOutcome = Written | NoChange | Rejected


class ThreeNodeCluster(InstantCluster):
    """Nodes that know each other: one for each wall-clock offset in ``skews_ms``, by default three."""

    def __init__(self, seed: int, *, skews_ms: Collection[int] = (0, 0, 0), tuning: Tuning = TUNING) -> None:
        super().__init__("trio", seed, tuning, frames_at_once_max=FRAMES_AT_ONCE_MAX)
        self._oracle = DiskOracle(tracks_registers=False)
        self._checker = HorizonsCoverDeletes(History(), self._oracle)
        self.isolated: frozenset[InstantNode] = frozenset()
        """The nodes that are partitioned from the rest, in both directions."""
        self.dropped: list[tuple[InstantNode, InstantNode, bytes]] = []
        """The sender, receiver and bytes of each frame that the partition dropped."""
        for skew_ms in skews_ms:
            self.add_node(joins=True, skew_ms=skew_ms)
        self.advance(5_000)
        known = {len(node.replica.members(self.now(node))) for node in self.nodes}
        assert known == {len(self.nodes)}, "the nodes have not met"

    def wall_ms(self, node: InstantNode) -> int:
        return node.replica.wall_clock.wall_ms(self.now(node))

    # -- disks

    def commit(self, node: InstantNode, batch: CommitBatch) -> None:
        super().commit(node, batch)
        name = node.profile.name
        if name not in self._oracle.disks:
            self._oracle.add_node(name)
        self._checker.on_durable(self._oracle.apply(name, batch))

    def restore(self, node: InstantNode, store: MemoryStore) -> None:
        rows = store.scan(Key(b""), None, rows_max=store.tree.root.row_count, bytes_max=1 << 30)
        view = DiskView(non_registers={key: decode_entry(key, data) for key, data in rows})
        view.apply_metadata(dict(store.scan_meta("")))
        self._oracle.replace(node.profile.name, view)
        self._checker.on_disk_replaced(node.profile.name)
        super().restore(node, store)

    # -- clients

    def change(self, node: InstantNode, change: Change) -> ChangeOutcome:
        ticket = node.replica.write([change], self.now(node))
        node.perform_effects()
        self.deliver()
        result = node.results.pop(ticket)
        assert isinstance(result, WriteOutcomes), result
        (outcome,) = result.per_change
        assert isinstance(outcome, ChangeOutcome), outcome
        return outcome

    def read(self, node: InstantNode, key: Key) -> Value | None:
        return read_view(node.replica.rows, key, lambda: self.wall_ms(node)).value

    def read_text(self, node: InstantNode, key: Key) -> str | None:
        value = self.read(node, key)
        return None if value is None else value.body.decode()

    def delete_range(
        self, node: InstantNode, prefix: Key, interleave: Callable[[], None] = lambda: None
    ) -> None:
        """Delete all keys under a prefix, or all elements of a set or map.

        ``interleave`` runs between the steps, so that a scenario can write concurrently.
        """
        deletion_type = CollectionDelete if is_element(prefix) else PrefixDelete
        deletion = deletion_type(Scan(prefix), node.replica.group_commit.committed_clock)
        while not deletion.is_done:
            changes = deletion.plan(node.replica.rows, self.wall_ms(node))
            # A key is deleted only if it is unchanged since the plan, so test writes in that gap.
            deletes_elements = is_element(prefix)
            if not deletes_elements:  # the removal of an element is not conditional
                interleave()
            if changes:
                are_written = [isinstance(self.change(node, change), Written) for change in changes]
                deletion.record(changes, are_written, node.replica.rows, self.wall_ms(node))
            interleave()

    # -- operators

    def isolate_and_forget(self, absent: InstantNode) -> None:
        """Converge, isolate a node, and remove it from the cluster once it is marked down."""
        self.heal()
        self.isolated = frozenset((absent,))
        self.advance(DOWN_MS)
        peer = next(node for node in self.nodes if node is not absent)
        is_forgotten = peer.replica.forget(absent.replica.status().replica, self.now(peer))
        assert is_forgotten, "the node is not down"
        peer.perform_effects()
        self.deliver()

    # -- links

    def should_deliver(self, sender: InstantNode, to: InstantNode, frame: bytes) -> bool:
        is_blocked = (sender in self.isolated) != (to in self.isolated)
        if is_blocked:
            self.dropped.append((sender, to, frame))
        return not is_blocked

    def heal(self) -> None:
        """End the partition and wait for convergence."""
        self.isolated = frozenset()
        for _ in range(10):
            for node in self.nodes:
                node.replica.request_anti_entropy(self.now(node))
                node.perform_effects()
            self.deliver()
            self.advance(HEAL_MS // 10)
        roots = {node.replica.status().root for node in self.nodes}
        assert len(roots) == 1, "the nodes do not converge"

    def deliver_late(self, sender: InstantNode, to: InstantNode, frame: bytes) -> None:
        """Deliver a frame out of order, after frames that were sent later."""
        self.receive(sender, to, frame)
        self.deliver()
