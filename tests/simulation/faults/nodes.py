"""Node faults: crashes, disk errors, wrong clocks, process pauses and cluster-wide restarts."""

from collections.abc import Callable
from functools import partial
from random import Random

from kvgossip.lab.sim.hosts import SYNC_US
from kvgossip.lab.sim.scheduler import MS, SECOND, Action
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.network import links_between
from tests.simulation.world.node import SimNode

MINUTE_MS = 60_000
HOUR_MS = 3_600_000
TEN_YEARS_MS = 87_600 * HOUR_MS


class NodeFaults:
    def __init__(self, cluster: Cluster, is_stopped: Callable[[], bool]) -> None:
        self._cluster = cluster
        self._is_stopped = is_stopped
        self._set_back: list[SimNode] = []
        """One entry for each running fault that has set a node's clock back by ten years."""
        self.injectors: dict[Fault, Callable[[Random, int], Action | None]] = {
            Fault.CRASH: partial(self._crash, Fault.CRASH),
            Fault.POWER_LOSS: partial(self._crash, Fault.POWER_LOSS),
            Fault.MASS_RESTART: self._restart_all,
            Fault.COMMIT_REFUSED: partial(self._break_disk, "rejection_rate", 0.3),
            Fault.DISK_FULL: partial(self._break_disk, "is_full", True),
            Fault.OUTCOME_UNKNOWN: partial(self._break_disk, "fails_next_sync", True),
            Fault.SLOW_DISK: self._slow_disk,
            Fault.CLOCK_JUMP: self._jump_clock,
            Fault.CLOCK_FAR: self._set_clock_far,
            Fault.CLOCK_DRIFT: self._drift,
            Fault.FREEZE: self._freeze,
        }

    # -- crashes

    def _crash(self, fault: Fault, rng: Random, duration_us: int) -> Action | None:
        """Crash a node now or, more often, during its next commit. It restarts when the fault ends."""
        node = self._choose_up(rng)
        if node is None:
            return None
        self._cluster.excuse(node, duration_us)
        if rng.random() < 0.3:
            self._crash_now(node, fault)
        else:
            node.on_next_commit = partial(self._crash_soon, node, fault, rng)
        return partial(self._recover, node, fault)

    def _crash_soon(self, node: SimNode, fault: Fault, rng: Random) -> None:
        """Schedule a crash during the commit that has just begun."""
        self._cluster.scheduler.after(rng.randrange(2 * MS), partial(self._crash_now, node, fault))

    def _crash_now(self, node: SimNode, fault: Fault) -> None:
        if node.is_up and not self._is_stopped():
            self._cluster.injected[fault] += 1
            self._cluster.crash(node, is_power_loss=fault is Fault.POWER_LOSS)

    def _recover(self, node: SimNode, fault: Fault) -> None:
        """Restart the node. If no commit has triggered the crash yet, crash it first."""
        if node.on_next_commit is not None:
            node.on_next_commit = None
            self._crash_now(node, fault)
        self._cluster.start(node)

    def _restart_all(self, rng: Random, duration_us: int) -> Action:
        """Kill all nodes or cut their power; they come back within two seconds of each other."""
        is_power_loss = rng.random() < 0.5
        for node in self._cluster.nodes:
            self._cluster.excuse(node, duration_us + 2 * SECOND)
            self._cluster.injected[Fault.MASS_RESTART] += 1 if node.is_up else 0
            self._cluster.crash(node, is_power_loss=is_power_loss)
        return partial(self._recover_all, rng)

    def _recover_all(self, rng: Random) -> None:
        for node in self._cluster.nodes:
            self._cluster.scheduler.after(rng.randrange(2 * SECOND), partial(self._cluster.start, node))

    # -- disks

    def _break_disk(self, name: str, value: float | bool, rng: Random, duration_us: int) -> Action | None:
        """Set the attribute ``name`` of a disk. A node whose sync fails restarts when the fault ends."""
        node = self._choose_up(rng)
        if node is None or not node.is_started:
            return None
        setattr(node.disk, name, value)
        self._cluster.excuse(node, duration_us)
        return partial(self._repair_disk, node, rng)

    def _repair_disk(self, node: SimNode, rng: Random) -> None:
        node.disk.is_full = False
        node.disk.rejection_rate = 0.0
        node.disk.fails_next_sync = False
        if node.is_up and node.disk.is_in_doubt:  # a sync has failed
            self._cluster.crash(node, is_power_loss=rng.random() < 0.5)
            self._cluster.start(node)

    def _slow_disk(self, rng: Random, duration_us: int) -> Action:
        node = rng.choice(self._cluster.nodes)
        node.disk.sync_us = rng.choice(((20 * MS, 40 * MS), (500 * MS, 2_000 * MS)))
        self._cluster.excuse(node, duration_us)
        return partial(setattr, node.disk, "sync_us", SYNC_US)

    # -- clocks and process pauses

    def _jump_clock(self, rng: Random, duration_us: int) -> None:
        """Shift a wall clock by seconds or hours, for the rest of the run."""
        jumps_ms = (-HOUR_MS, -10_000, 3_000, 10_000, 6 * HOUR_MS)
        node, jump_ms = rng.choice(self._cluster.nodes), rng.choice(jumps_ms)
        node.clock.wall_offset_ms += jump_ms if self._may_be_ahead(node) else -abs(jump_ms)
        self._cluster.check_clocks()
        self._cluster.injected[Fault.CLOCK_JUMP] += 1

    def _may_be_ahead(self, node: SimNode) -> bool:
        """Return False if half of the clocks would be far ahead, which no majority could correct."""
        others = [other for other in self._cluster.nodes if other is not node]
        ahead_count = sum(self._highest_offset_ms(other) > MINUTE_MS for other in others)
        ahead_with_node = ahead_count + 1
        return 2 * ahead_with_node < len(self._cluster.nodes)

    def _highest_offset_ms(self, node: SimNode) -> int:
        """Return the clock's offset once the faults that set it back end. They can mask a forward shift."""
        return node.clock.wall_offset_ms + TEN_YEARS_MS * self._set_back.count(node)

    def _set_clock_far(self, rng: Random, duration_us: int) -> Action:
        """Shift a wall clock by ten years, usually forward, until the fault ends.

        Half of the time the node is also isolated with one peer, so that neither can tell which clock is
        wrong.
        """
        nodes, network = self._cluster.nodes, self._cluster.network
        node, companion = rng.sample(nodes, 2)
        others = [other for other in nodes if other is not node and other is not companion]
        heal = network.partition(
            [] if rng.random() < 0.5 else links_between([node, companion], others), Fault.ISOLATE
        )
        is_ahead = rng.random() < 0.75 and self._may_be_ahead(node)
        error_ms = TEN_YEARS_MS if is_ahead else -TEN_YEARS_MS
        node.clock.wall_offset_ms += error_ms
        if not is_ahead:
            self._set_back.append(node)
        self._cluster.check_clocks()
        self._cluster.injected[Fault.CLOCK_FAR] += 1

        def restore_clock() -> None:
            node.clock.wall_offset_ms -= error_ms
            if not is_ahead:
                self._set_back.remove(node)
            self._cluster.check_clocks()
            heal()

        return restore_clock

    def _drift(self, rng: Random, duration_us: int) -> Action:
        """Make both clocks of a node run up to 20% too fast or too slow."""
        node = rng.choice(self._cluster.nodes)
        before = node.clock.skew_ppm
        node.clock.set_rate(self._cluster.scheduler.now_us, rng.choice((-200_000, -20_000, 20_000, 200_000)))
        self._cluster.injected[Fault.CLOCK_DRIFT] += 1
        return lambda: node.clock.set_rate(self._cluster.scheduler.now_us, before)

    def _freeze(self, rng: Random, duration_us: int) -> Action | None:
        node = self._choose_up(rng)
        if node is None or node.is_frozen:
            return None
        self._cluster.injected[Fault.FREEZE] += 1
        self._cluster.excuse(node, duration_us)
        self._cluster.freeze(node)
        return partial(self._cluster.thaw, node)

    def _choose_up(self, rng: Random) -> SimNode | None:
        up = self._cluster.up_nodes()
        return rng.choice(up) if up else None
