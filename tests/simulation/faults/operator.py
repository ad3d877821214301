"""A simulated operator, who performs administrative actions on nodes and data directories.

The disk oracle and the checkers are notified of each action, because data that is lost with a replaced disk
is not a bug in the node.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from random import Random

from kvgossip.lab.sim.scheduler import Action
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.interface.identity import META_GENERATION, META_REPLICA
from kvgossip.replica.interface.results import LeaveResult
from kvgossip.replica.membership.seed_discovery import META_DISCOVERY, DiscoveryRecord
from kvgossip.replica.writes.writer_id import META_WRITER
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.disk import copy_without
from tests.simulation.world.members import Decider
from tests.simulation.world.node import SimNode
from tests.simulation.world.oracle.disk_view import DiskView

META_NOT_IN_BACKUP = (META_REPLICA, META_GENERATION, META_WRITER)


@dataclass(frozen=True, slots=True)
class Backup:
    node: SimNode
    store: MemoryStore
    view: DiskView


MakeNode = Callable[[DiskView | None], SimNode]
"""Creates a node and registers it with the disk oracle, given the initial contents of its disk."""


class Operator:
    def __init__(self, cluster: Cluster, make_node: MakeNode) -> None:
        self._cluster = cluster
        self._make_node = make_node
        self._wiped_names: set[str] = set()

    def back_up(self, node: SimNode) -> Backup:
        """Copy the directory of a node that has started at least once."""
        self._cluster.log(node, "copied")
        # Only the nodes in ``copied`` may report that they have detected a clone.
        self._cluster.copied.add(node.name)
        return Backup(node, node.disk.store.copy(), self._cluster.oracle.copy_disk(node.name))

    def wipe(self, node: SimNode) -> None:
        """Stop a node and delete its directory."""
        self._cluster.crash(node, is_power_loss=False)
        node.disk.store = MemoryStore(node.secret.digest_seed)
        self._replace_disk(node, None, "wiped")
        self._wiped_names.add(node.name)

    def restore(self, backup: Backup) -> None:
        """Stop a node and put a copy of its directory back."""
        self._cluster.crash(backup.node, is_power_loss=False)
        backup.node.disk.store = backup.store
        self._replace_disk(backup.node, backup.view, "restored")

    def damage(self, node: SimNode, rng: Random, share: float) -> None:
        """Stop a node and delete a fraction of its rows. It detects the loss at its next start."""
        self._cluster.crash(node, is_power_loss=False)
        view = self._cluster.oracle.copy_disk(node.name)
        keys = [*view.rows, *view.history_keys()]
        lost = [key for key in sorted(keys) if rng.random() < share]
        node.disk.store = copy_without(node.disk.store, lost)
        view.drop_rows(lost)
        self._replace_disk(node, view, f"lost {len(lost)} rows")
        node.disk.has_lost_rows = True
        self._cluster.oracle.reset_node_clock(node.name)
        for checker in self._cluster.checkers:
            checker.on_disk_damaged(node.name)

    def forget(self, node: SimNode, replica: ReplicaId) -> bool:
        """Remove a member through ``node``. Return False if the member is live or unknown there."""
        # ``feed`` returns no result, so the callback leaves it in this list.
        results: list[bool] = []
        self._cluster.feed(
            node, lambda local, now: results.append(local.forget(replica, now)), Decider.OPERATOR
        )
        return any(results)

    def take_over_address(self, node: SimNode) -> Action:
        """Start the first node of another cluster at the address of ``node``, whose directory is kept.

        Returns the action that brings ``node`` back.
        """
        backup, seeds = self.back_up(node), node.seeds
        self.wipe(node)
        node.seeds, node.display_name = (), f"another at {node.address}"
        self._cluster.oracle.foreign.nodes.add(node.name)
        self._cluster.start(node)

        def undo() -> None:
            self.restore(backup)
            node.seeds, node.display_name = seeds, ""
            self._cluster.oracle.foreign.nodes.discard(node.name)
            self._cluster.start(node)

        return undo

    def start_between_clusters(self, seeds: tuple[Address, ...], backup: Backup | None) -> SimNode:
        """Start a new node, or one from a backup, whose ``seeds`` need not be of one cluster.

        The node may legitimately join either cluster, so it is marked as undecided.
        """
        node = self._make_node(backup.view if backup else None)
        if backup is not None:
            node.disk.store = backup.store
            # Imitate a restored backup, which has no identity and is flagged as restored.
            batch = CommitBatch(
                meta={**dict.fromkeys(META_NOT_IN_BACKUP), META_DISCOVERY: DiscoveryRecord.RESTORED.value}
            )
            node.disk.store.prepare(batch)
            node.disk.store.write(batch)
            node.disk.store.publish(batch)
            self._cluster.copied.add(node.name)
        node.seeds = seeds
        self._cluster.oracle.foreign.nodes.add(node.name)
        self._cluster.oracle.foreign.undecided_nodes.add(node.name)
        self._cluster.add(node)
        self._cluster.start(node)
        return node

    def return_to_cluster(self, node: SimNode, seeds: tuple[Address, ...]) -> None:
        """Wipe a node from ``start_between_clusters``, and give it ``seeds`` in the main cluster."""
        self.wipe(node)
        node.seeds = seeds
        self._cluster.oracle.foreign.nodes.discard(node.name)
        self._cluster.oracle.foreign.undecided_nodes.discard(node.name)

    def clone(self, node: SimNode) -> SimNode:
        """Start a second node on a copy of a directory."""
        backup = self.back_up(node)
        twin = self._make_node(backup.view)
        twin.disk.store = backup.store
        twin.start_count = 1  # the directory has been started before
        self._cluster.copied.add(twin.name)
        self._cluster.add(twin)
        self._cluster.start(twin)
        return twin

    def join(self, more_seeds: Sequence[Address] = ()) -> SimNode:
        """Start a new node on an empty directory."""
        node = self._make_node(None)
        node.seeds = (*node.seeds, *more_seeds)
        self._cluster.add(node)
        self._cluster.start(node)
        return node

    def join_clusters_split_by_wipes(self) -> None:
        """Run ``kvgossip join`` between the cluster of each wiped node and any other that has settled.

        A node has *settled* once its seeds can no longer lead it into another cluster, so such clusters stay
        apart by design (``replica/membership/cluster_check.py``). This is called when the workload ends.
        Later splits are joined as nodes log them, but each is logged only once, so earlier ones must be found
        here.

        All nodes of such a cluster take part, because the partial heal may cut off the wiped one.
        """
        nodes = [node for node in self._cluster.nodes if node.is_up]
        wiped_ids = {_cluster_id(node) for node in nodes if node.name in self._wiped_names}
        for node, peer in permutations(nodes, 2):
            has_wiped_node = _cluster_id(node) in wiped_ids or _cluster_id(peer) in wiped_ids
            if has_wiped_node and self._must_reject(node, peer) and self._must_reject(peer, node):
                self._cluster.join_clusters(node, peer.address)

    def leave(self, node: SimNode, on_stopped: Callable[[], None], *, will_return: bool = False) -> None:
        """Make a node leave gracefully, then stop it and call ``on_stopped``.

        With ``will_return``, it is stopped as by a signal, and otherwise removed as by ``kvgossip leave``.
        """
        start_count, runtime = node.start_count, self._cluster.runtime

        def stop(left: LeaveResult) -> None:
            # Do nothing if another fault has stopped or restarted the node in the meantime.
            if node.replica is not None and node.start_count == start_count:
                self._cluster.log(node, f"has left, {left.unreplicated_count} unshared")
                views = node.replica.members(node.now(self._cluster.scheduler.now_us))
                members = {view.member.name for view in views if view.state != "left"}
                for checker in self._cluster.checkers:
                    checker.on_left(node.name, left.unreplicated_count, members)
                self._cluster.crash(node, is_power_loss=False)
                on_stopped()

        def finish(left: LeaveResult) -> None:
            if runtime is None:
                stop(left)
            else:
                runtime.exit_soon(partial(stop, left))

        if runtime is not None:
            runtime.announce_stop(node)
        self._cluster.requests.leave(node, finish, will_return=will_return)

    def _must_reject(self, node: SimNode, peer: SimNode) -> bool:
        """Return True if ``node`` is settled or standalone in another cluster, and does not know ``peer``."""
        if _cluster_id(node) == _cluster_id(peer):
            return False
        peer_id, *_ = self._member_ids(peer)
        return (node.has_settled_in_cluster or node.is_standalone) and peer_id not in self._member_ids(node)

    def _member_ids(self, node: SimNode) -> list[ReplicaId]:
        """Return the ID of ``node``, followed by those of the members that it knows."""
        statuses = node.running.members(node.now(self._cluster.scheduler.now_us))
        return [status.member.replica for status in statuses]

    def _replace_disk(self, node: SimNode, view: DiskView | None, description: str) -> None:
        """Report that the disk now holds ``view``, or nothing, and mark the writes that this has erased."""
        cluster = self._cluster
        node.disk.has_lost_rows = node.lacks_data = False
        cluster.has_lost_disk = True
        cluster.log(node, description)
        cluster.oracle.replace(node.name, view)
        for operation in cluster.history.acked():
            if not cluster.oracle.is_stored(operation):
                cluster.log(node, f"erases operation {operation.number}")
                cluster.history.mark_erased(operation)
        for checker in cluster.checkers:
            checker.on_disk_replaced(node.name)


def _cluster_id(node: SimNode) -> bytes:
    return node.running.peers.local_cluster.identity.id
