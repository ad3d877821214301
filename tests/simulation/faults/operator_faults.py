"""Faults that operators cause: wiped, restored or cloned directories, and membership changes.

Half of the time, a node is isolated when it starts on its new directory. It then accepts writes before any
peer can tell it that it is running on a copy.
"""

from collections.abc import Callable
from functools import cache, partial
from random import Random

from kvgossip.lab.sim.scheduler import SECOND, Action
from kvgossip.model.ids import Address
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.replica.graceful_leave import LEAVE_TIMEOUT_MS
from tests.simulation.faults.network import NetworkFaults
from tests.simulation.faults.operator import Backup, Operator
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.history import ClientWrite
from tests.simulation.world.node import SimNode

NODES_MAX = 15
TRIES = 5
"""How many random draws may be used to find a node that is not a seed."""
DELETED_SHARE = 0.5
"""The fraction of keys to delete after a member has been removed."""


class OperatorFaults:
    def __init__(
        self, cluster: Cluster, operator: Operator, network: NetworkFaults, is_stopped: Callable[[], bool]
    ) -> None:
        self._cluster = cluster
        self._operator = operator
        self._network = network
        self._is_stopped = is_stopped
        self.injectors: dict[Fault, Callable[[Random, int], Action | None]] = {
            Fault.WIPE: self._wipe,
            Fault.RESTORE: self._restore,
            Fault.CLONE: self._clone,
            Fault.ADDRESS_TAKEOVER: self._take_over_address,
            Fault.BETWEEN_CLUSTERS: self._seed_between_clusters,
            Fault.DAMAGE: self._damage,
            Fault.FORGET: self._forget,
            Fault.LEAVE: self._leave,
            Fault.JOIN: self._join,
        }

    def _wipe(self, rng: Random, duration_us: int) -> Action | None:
        """Skipped while another cluster runs, because an empty node joins whichever contacts it first."""
        node = self._choose(rng)
        if node is None or self._cluster.oracle.foreign.nodes:
            return None
        self._cluster.excuse(node, duration_us)
        self._cluster.injected[Fault.WIPE] += 1
        heal = self._network.isolate(node, Fault.ISOLATE) if rng.random() < 0.5 else None
        self._operator.wipe(node)
        # An isolated node restarts at once. Any other stays down until the fault ends.
        if heal is None:
            return partial(self._cluster.start, node)
        self._cluster.start(node)
        return heal

    def _restore(self, rng: Random, duration_us: int) -> Action | None:
        """Back up a directory now, and restore it halfway through the fault."""
        node = self._choose(rng)
        if node is None:
            return None
        backup = self._operator.back_up(node)
        cleanup = _Cleanup()
        is_isolated = rng.random() < 0.5

        def restore() -> None:
            if self._is_stopped() or not self._may_restart(node):
                return
            self._cluster.excuse(node, duration_us)
            self._cluster.injected[Fault.RESTORE] += 1
            if is_isolated:
                cleanup.add(self._network.isolate(node, Fault.ISOLATE))
            self._operator.restore(backup)
            self._cluster.start(node)

        self._cluster.scheduler.after(duration_us // 2, restore)
        return cleanup.run

    def _clone(self, rng: Random, duration_us: int) -> Action | None:
        node = self._choose(rng)
        if node is None or len(self._cluster.nodes) >= NODES_MAX:
            return None
        self._cluster.injected[Fault.CLONE] += 1
        twin = self._operator.clone(node)
        self._cluster.excuse(twin, duration_us)
        return self._network.isolate(twin, Fault.ISOLATE) if rng.random() < 0.5 else None

    def _take_over_address(self, rng: Random, duration_us: int) -> Action | None:
        node = self._choose_non_seed(rng)
        if node is None:
            return None
        self._cluster.injected[Fault.ADDRESS_TAKEOVER] += 1
        self._cluster.excuse(node, duration_us)
        return self._operator.take_over_address(node)

    def _seed_between_clusters(self, rng: Random, duration_us: int) -> Action | None:
        """Start a second cluster, and then a node whose seeds could merge it with this one."""
        for _ in range(TRIES):
            founder = self._choose_non_seed(rng)
            if founder is not None:
                return self._start_bridged_cluster(founder, rng, duration_us)
        return None

    def _start_bridged_cluster(self, founder: SimNode, rng: Random, duration_us: int) -> Action | None:
        """Start the second cluster at the address of ``founder``, and schedule the node between the two."""
        others = [node for node in self._cluster.up_nodes() if node.is_started and node is not founder]
        if not others or len(self._cluster.nodes) >= NODES_MAX:
            return None
        backup = self._operator.back_up(rng.choice(others)) if rng.random() < 0.5 else None
        fault = BridgeFault(self._cluster, self._operator, founder, duration_us, self._may_add_node)
        if backup is None:
            fault.schedule_empty_bridge(rng)
        else:
            fault.schedule_restored_bridge(backup)
        return fault.end

    def _may_add_node(self) -> bool:
        return not self._is_stopped() and len(self._cluster.nodes) < NODES_MAX

    def _damage(self, rng: Random, duration_us: int) -> Action | None:
        node = self._choose(rng)
        if node is None or node.replica is None:
            return None
        self._cluster.excuse(node, duration_us)
        self._cluster.injected[Fault.DAMAGE] += 1
        self._operator.damage(node, rng, rng.choice((0.1, 0.5, 1.0)))
        return partial(self._cluster.start, node)

    def _forget(self, rng: Random, duration_us: int) -> Action | None:
        """Stop or isolate a node, and remove it from the cluster as soon as it is marked down.

        Some keys are then deleted, but an isolated node still serves them. By the time it returns, the others
        may have garbage-collected the tombstones.
        """
        node = self._choose(rng)
        if node is None or node.replica is None:
            return None
        replica = node.replica.status().replica
        self._cluster.excuse(node, duration_us)
        is_away = True
        if rng.random() < 0.5:
            self._cluster.crash(node, is_power_loss=False)
            rejoin: Action = partial(self._cluster.start, node)
        else:
            rejoin = self._network.isolate(node, Fault.ISOLATE)

        def end() -> None:
            nonlocal is_away
            is_away = False
            rejoin()

        def try_forget() -> None:
            others = [other for other in self._cluster.up_nodes() if other is not node]
            if self._is_stopped() or not is_away or not others:
                return
            peer = rng.choice(others)
            if self._operator.forget(peer, replica):
                self._cluster.injected[Fault.FORGET] += 1
                for key in self._cluster.history.all_keys():
                    if rng.random() < DELETED_SHARE:
                        self._cluster.requests.write(peer, key, None, None, _ignore)
            else:
                self._cluster.scheduler.after(SECOND, try_forget)

        self._cluster.scheduler.after(SECOND, try_forget)
        return end

    def _leave(self, rng: Random, duration_us: int) -> Action | None:
        """Make a node leave and later rejoin, with its old directory or an empty one.

        Half of the time a second node leaves too, and the pair is partitioned from the rest for a few
        seconds. They can then hand off their writes only to each other.
        """
        node = self._choose(rng)
        if node is None:
            return None
        wipes_disk = rng.random() < 0.5
        second = self._choose(rng) if rng.random() < 0.5 else None
        if second is None or second is node:
            return self._begin_leave(node, duration_us, wipes_disk=wipes_disk)
        # The partition heals after a few seconds or when the fault ends, whichever comes first.
        heal_once = cache(self._network.isolate_group((node, second)))
        cleanup = _Cleanup()
        cleanup.add(heal_once)

        def leave_both() -> None:
            for leaver in (node, second):
                if not self._is_stopped() and not cleanup.has_run and self._may_stop(leaver):
                    cleanup.add(self._begin_leave(leaver, duration_us, wipes_disk=wipes_disk))

        self._cluster.scheduler.after(SECOND // 2, leave_both)
        self._cluster.scheduler.after(rng.randrange(SECOND, 8 * SECOND), heal_once)
        return cleanup.run

    def _begin_leave(self, node: SimNode, duration_us: int, *, wipes_disk: bool) -> Action:
        """Start a graceful leave. The returned action restarts the node as soon as it has left."""
        should_restart = False

        def on_left() -> None:
            self._cluster.injected[Fault.LEAVE] += 1
            if should_restart or self._is_stopped():
                self._cluster.start(node)

        def rejoin() -> None:
            nonlocal should_restart
            should_restart = True
            self._rejoin(node, wipes_disk)

        self._cluster.excuse(node, duration_us + 1_000 * LEAVE_TIMEOUT_MS)
        # Half of the departures are stops. The duration decides, as another draw would move pinned seeds.
        self._operator.leave(node, on_left, will_return=duration_us % 2 == 1)
        return rejoin

    def _rejoin(self, node: SimNode, wipes_disk: bool) -> None:
        """Restart a node. If ``wipes_disk``, wipe it first, unless another cluster runs (see ``_wipe``)."""
        if wipes_disk and not (node.is_up or self._cluster.oracle.foreign.nodes):
            self._operator.wipe(node)
        self._cluster.start(node)

    def _join(self, rng: Random, duration_us: int) -> Action | None:
        """Add one new node, or sometimes four at once.

        In half of those groups, the nodes also use each other as seeds, and are partitioned from the cluster
        as soon as one of them learns that the cluster has data. They must not mistake each other for complete
        copies.
        """
        count = rng.choice((1, 1, 1, 4))
        is_isolated = count > 1 and rng.random() < 0.5 and not self._cluster.oracle.foreign.nodes
        group: list[SimNode] = []
        for _ in range(count):
            if len(self._cluster.nodes) < NODES_MAX:
                self._cluster.injected[Fault.JOIN] += 1
                extra_seeds = [node.address for node in group] if is_isolated else []
                group.append(self._operator.join(extra_seeds))
        if not is_isolated:
            return None
        cleanup = _Cleanup()
        deadline_us = self._cluster.scheduler.now_us + min(duration_us, SECOND)

        def isolate_when_bootstrapping() -> None:
            if self._is_stopped() or self._cluster.scheduler.now_us >= deadline_us:
                return
            if any(
                node.replica is not None and DATA_INCOMPLETE in node.replica.health_problems for node in group
            ):
                cleanup.add(self._network.isolate_group(group))
            else:
                self._cluster.scheduler.after(SECOND // 1_000, isolate_when_bootstrapping)

        isolate_when_bootstrapping()
        return cleanup.run

    def _choose_non_seed(self, rng: Random) -> SimNode | None:
        """Choose a node for an address takeover. It must not be a seed, or the clusters could merge."""
        node, nodes = self._choose(rng), self._cluster.nodes
        if node is None or any(node.address in other.seeds for other in nodes):
            return None
        return node

    def _choose(self, rng: Random) -> SimNode | None:
        started = [node for node in self._cluster.up_nodes() if self._may_stop(node)]
        return rng.choice(started) if started else None

    def _may_stop(self, node: SimNode) -> bool:
        return node.is_up and node.is_started and not node.is_frozen and self._may_restart(node)

    def _may_restart(self, node: SimNode) -> bool:
        """Return False if a disk fault will restart the node anyway, or it belongs to another cluster."""
        is_foreign = node.name in self._cluster.oracle.foreign.nodes
        return not (node.disk.fails_next_sync or node.disk.is_in_doubt or is_foreign)


class BridgeFault:
    """Tests that one misconfigured node cannot merge two unrelated clusters.

    One node, the *founder*, is replaced at once by the first node of a second cluster. The caller then
    schedules the *bridge*, a new node with ties to both. It may join either, but must not carry data between
    them. In the end, the founder gets its directory back, and the bridge is wiped and joins the main cluster.
    """

    def __init__(
        self,
        cluster: Cluster,
        operator: Operator,
        founder: SimNode,
        duration_us: int,
        may_add_node: Callable[[], bool],
    ) -> None:
        self._cluster = cluster
        self._operator = operator
        self._founder = founder
        self._duration_us = duration_us
        self._may_add_node = may_add_node
        self._main_seeds = founder.seeds
        self._bridge: SimNode | None = None
        self._has_ended = False
        cluster.excuse(founder, duration_us)
        self._end_second_cluster = operator.take_over_address(founder)

    def schedule_restored_bridge(self, backup: Backup) -> None:
        """The bridge starts from a backup of the main cluster, with its only seed in the second."""
        self._cluster.scheduler.after(SECOND, partial(self._start_restored, backup))

    def schedule_empty_bridge(self, rng: Random) -> None:
        """The bridge starts without data, and with a seed in each cluster."""
        self._cluster.scheduler.after(SECOND, partial(self._start_empty, rng.choice(self._main_seeds)))

    def end(self) -> None:
        self._has_ended = True
        if self._bridge is not None:
            self._operator.return_to_cluster(self._bridge, self._main_seeds)
        self._end_second_cluster()
        if self._bridge is not None:
            self._cluster.start(self._bridge)

    def _start_restored(self, backup: Backup) -> None:
        if self._may_start():
            self._start((self._founder.address,), backup)

    def _start_empty(self, main_seed: Address) -> None:
        if not self._may_start():
            return
        if self._must_clusters_stay_apart(main_seed):
            self._start((main_seed, self._founder.address), backup=None)
        else:
            self._cluster.scheduler.after(SECOND // 4, partial(self._start_empty, main_seed))

    def _may_start(self) -> bool:
        return not self._has_ended and self._may_add_node()

    def _must_clusters_stay_apart(self, main_seed: Address) -> bool:
        """A merge is legitimate until the second cluster has data and the seed has joined the main one."""
        replica = self._founder.replica
        if replica is None or replica.status().entry_count == 0:
            return False
        seed_node = next(node for node in self._cluster.nodes if node.address == main_seed)
        return seed_node.has_settled_in_cluster

    def _start(self, seeds: tuple[Address, ...], backup: Backup | None) -> None:
        self._cluster.injected[Fault.BETWEEN_CLUSTERS] += 1
        self._bridge = self._operator.start_between_clusters(seeds, backup)
        self._cluster.excuse(self._bridge, self._duration_us)


class _Cleanup:
    """The undo actions of a fault whose steps happen over time."""

    def __init__(self) -> None:
        self.has_run = False
        self._actions: list[Action] = []

    def add(self, undo: Action) -> None:
        self._actions.append(undo)

    def run(self) -> None:
        """Run and remove each action, in order, so that a second call has no effect."""
        self.has_run = True
        while self._actions:
            self._actions.pop(0)()


def _ignore(operation: ClientWrite) -> None:
    """Ignore the response."""
