"""Faults that people cause: directories wiped, restored and cloned, nodes that leave and join.

In half of the cases a node is cut off from all others when it starts on its new directory. So it takes writes
before a peer can notify it that it is a copy.
"""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.model.ids import Address
from kvgossip.model.member import DATA_INCOMPLETE
from kvgossip.node.lifecycle.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.node.membership.seed_discovery import META_DISCOVERY, DiscoveryRecord
from kvgossip.sim.faults.network import NetworkFaults
from kvgossip.sim.faults.operator import Operator
from kvgossip.sim.world.cluster import Cluster
from kvgossip.sim.world.fault import Fault
from kvgossip.sim.world.history import ClientWrite
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import SECOND, Action

NODES_MAX = 15
TRIES = 5
DELETED_SHARE = 0.5
"""The share of keys that is deleted when a member was forgotten."""


class OperatorFaults:
    """``begins`` maps each fault to a function that begins it and returns the action that ends it, if any."""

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
        """Not while another cluster is near: an empty node becomes a member of the first that greets it."""
        node = self._choose(rng)
        if node is None or self._cluster.oracle.foreign_nodes:
            return None
        self._cluster.excuse(node, duration_us)
        self._cluster.injected[Fault.WIPE] += 1
        heal = self._network.isolate(node, Fault.ISOLATE) if rng.random() < 0.5 else None
        self._operator.wipe(node)
        if heal is None:
            return partial(self._cluster.start, node)
        self._cluster.start(node)
        return heal

    def _restore(self, rng: Random, duration_us: int) -> Action | None:
        """Back up a directory now, and restore it in the middle of the fault's time."""
        node = self._choose(rng)
        if node is None:
            return None
        backup = self._operator.back_up(node)
        undo_actions: list[Action] = []
        is_isolated = rng.random() < 0.5

        def restore() -> None:
            if self._is_stopped() or not self._may_restart(node):
                return
            self._cluster.excuse(node, duration_us)
            self._cluster.injected[Fault.RESTORE] += 1
            if is_isolated:
                undo_actions.append(self._network.isolate(node, Fault.ISOLATE))
            self._operator.restore(backup)
            self._cluster.start(node)

        self._cluster.scheduler.after(duration_us // 2, restore)
        return partial(_undo_all, undo_actions)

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
        """Start another cluster, and then a node that could connect it with this one.

        A new node comes once the other cluster holds data, and its seed in this one is settled. Before that
        they may rightly become one.
        """
        node = None
        for _ in range(TRIES):
            node = node or self._choose_non_seed(rng)
        others = [node for node in self._cluster.up_nodes() if node.is_started]
        if node is None or len(others) < 2 or len(self._cluster.nodes) >= NODES_MAX:
            return None
        seeds = node.seeds
        others.remove(node)
        backup = self._operator.back_up(rng.choice(others)) if rng.random() < 0.5 else None
        self._cluster.excuse(node, duration_us)
        end_other = self._operator.take_over_address(node)
        bridge_seeds = (node.address,) if backup else (rng.choice(seeds), node.address)
        started: list[SimNode] = []

        def start() -> None:
            if self._is_stopped() or has_ended or len(self._cluster.nodes) >= NODES_MAX:
                return
            has_data = node.replica is not None and node.replica.status().entry_count > 0
            if backup is None and not (has_data and self._has_joined(bridge_seeds[0])):
                self._cluster.scheduler.after(SECOND // 4, start)
                return
            self._cluster.injected[Fault.BETWEEN_CLUSTERS] += 1
            started.append(self._operator.start_between_clusters(bridge_seeds, backup))
            self._cluster.excuse(started[0], duration_us)

        has_ended = False

        def end() -> None:
            nonlocal has_ended
            has_ended = True
            for bridge in started:
                self._operator.return_to_cluster(bridge, seeds)
            end_other()
            for bridge in started:
                self._cluster.start(bridge)

        self._cluster.scheduler.after(SECOND, start)
        return end

    def _has_joined(self, address: Address) -> bool:
        node = next(node for node in self._cluster.nodes if node.address == address)
        return node.disk.store.get_meta(META_DISCOVERY) == DiscoveryRecord.SETTLED.value

    def _damage(self, rng: Random, duration_us: int) -> Action | None:
        node = self._choose(rng)
        if node is None or node.replica is None:
            return None
        self._cluster.excuse(node, duration_us)
        self._cluster.injected[Fault.DAMAGE] += 1
        self._operator.damage(node, rng, rng.choice((0.1, 0.5, 1.0)))
        return partial(self._cluster.start, node)

    def _forget(self, rng: Random, duration_us: int) -> Action | None:
        """Stop a node, or cut it off, and ask another one to forget it as soon as that may.

        Then some keys are deleted. A node that is cut off still shows them to its clients. When it is back,
        the others may have forgotten the deletes.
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
        """Let a node leave, and come back: as it was, or on an empty directory.

        In half of the cases a second one leaves with it, and the two are cut off from the others for the
        first seconds: so they can hand their writes to each other, and to nobody who stays.
        """
        node = self._choose(rng)
        if node is None:
            return None
        is_new = rng.random() < 0.5
        second = self._choose(rng) if rng.random() < 0.5 else None
        if second is None or second is node:
            return self._begin_leave(node, duration_us, is_new=is_new)
        heals = [self._network.isolate_group((node, second))]
        undo_actions: list[Action] = []
        has_ended = False

        def leave_both() -> None:
            for leaver in (node, second):
                if not self._is_stopped() and not has_ended and self._may_stop(leaver):
                    undo_actions.append(self._begin_leave(leaver, duration_us, is_new=is_new))

        def end() -> None:
            nonlocal has_ended
            has_ended = True
            _undo_all(heals)
            _undo_all(undo_actions)

        self._cluster.scheduler.after(SECOND // 2, leave_both)
        self._cluster.scheduler.after(rng.randrange(SECOND, 8 * SECOND), partial(_undo_all, heals))
        return end

    def _begin_leave(self, node: SimNode, duration_us: int, *, is_new: bool) -> Action:
        """Returns the action that brings ``node`` back: at once, or as soon as it has left."""
        should_restart = False

        def on_left() -> None:
            self._cluster.injected[Fault.LEAVE] += 1
            if should_restart or self._is_stopped():
                self._cluster.start(node)

        def rejoin() -> None:
            nonlocal should_restart
            should_restart = True
            self._rejoin(node, is_new)

        self._cluster.excuse(node, duration_us + 1_000 * LEAVE_TIMEOUT_MS)
        self._operator.leave(node, on_left)
        return rejoin

    def _rejoin(self, node: SimNode, is_new: bool) -> None:
        """Not on an empty directory while another cluster is near: see ``_wipe``."""
        if is_new and not (node.is_up or self._cluster.oracle.foreign_nodes):
            self._operator.wipe(node)
        self._cluster.start(node)

    def _join(self, rng: Random, duration_us: int) -> Action | None:
        """Add a new node, sometimes four at once.

        Half of these groups have each other as seeds too, and lose the cluster as soon as one of them has
        heard that it holds data.
        """
        count = rng.choice((1, 1, 1, 4))
        is_isolated = count > 1 and rng.random() < 0.5 and not self._cluster.oracle.foreign_nodes
        group: list[SimNode] = []
        for _ in range(count):
            if len(self._cluster.nodes) < NODES_MAX:
                self._cluster.injected[Fault.JOIN] += 1
                group.append(self._operator.join([node.address for node in group if is_isolated]))
        if not is_isolated:
            return None
        undo_actions: list[Action] = []
        deadline_us = self._cluster.scheduler.now_us + min(duration_us, SECOND)

        def isolate_when_bootstrapping() -> None:
            if self._is_stopped() or self._cluster.scheduler.now_us >= deadline_us:
                return
            if any(node.replica is not None and DATA_INCOMPLETE in node.replica.troubles for node in group):
                undo_actions.append(self._network.isolate_group(group))
            else:
                self._cluster.scheduler.after(SECOND // 1_000, isolate_when_bootstrapping)

        isolate_when_bootstrapping()
        return partial(_undo_all, undo_actions)

    def _choose_non_seed(self, rng: Random) -> SimNode | None:
        """Nobody has a node among its seeds whose address another cluster takes; else that could join it."""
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
        """False if a fault of the disk will restart the node anyway, or if it is not of the cluster now."""
        is_foreign = node.name in self._cluster.oracle.foreign_nodes
        return not (node.disk.fails_next_sync or node.disk.is_in_doubt or is_foreign)


def _ignore(operation: ClientWrite) -> None:
    """Nobody waits for the answer."""


def _undo_all(undo_actions: list[Action]) -> None:
    """Call each action once, however often this is called."""
    while undo_actions:
        undo_actions.pop(0)()
