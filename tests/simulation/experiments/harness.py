"""A harness for experiments, with the replicas, disks and network of ``simulation check`` but no faults.

A frame takes 0.1 to 2 ms and a disk sync 0.1 to 3 ms. Settings have their default values. The replicas are
not simplified, which limits a cluster to a few dozen nodes.
"""

from collections.abc import Callable, Sequence
from random import Random

from kvgossip.config import DELTA_DOTS_MIN, Tuning
from kvgossip.lab.sim.hosts import address_of
from kvgossip.lab.sim.scheduler import MS, Action, Scheduler
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, make_key
from tests.simulation.checkers.collected_deletes import HorizonsCoverDeletes
from tests.simulation.experiments.files import ResultError
from tests.simulation.world.checker import Checker
from tests.simulation.world.cluster import Cluster, Trace
from tests.simulation.world.fault import FaultCounts
from tests.simulation.world.network import WanLink, links_between
from tests.simulation.world.node import SimClock, SimNode
from tests.simulation.world.oracle.disk_view import DiskView

SEED_COUNT = 2
"""The number of seed nodes, which are the first nodes of the cluster."""
JOIN_MS_MAX = 60_000
WARMUP_MS = 12_000
"""Time for the anti-entropy exchanges that follow a start."""


class Harness:
    """A simulated cluster that has formed and reached steady state."""

    def __init__(
        self,
        node_count: int,
        seed: int,
        tuning: Tuning | None = None,
        *,
        zones: Sequence[str] = (),
        wan_link: WanLink | None = None,
        checkers: Sequence[type[Checker]] = (),
        warmup_ms: int = WARMUP_MS,
        snapshot_rows_min: int = 0,
        delta_dots_min: int = DELTA_DOTS_MIN,
        trace: Trace | None = None,
    ) -> None:
        """``zones`` optionally gives each node's zone, and ``wan_link`` connects any two zones.

        ``HorizonsCoverDeletes`` always runs, in addition to ``checkers``.
        """
        self._seed = seed
        self._tuning = tuning or Tuning()
        self._snapshot_rows_min = snapshot_rows_min
        self._delta_dots_min = delta_dots_min
        self.rng = self._make_rng("experiment")
        self.scheduler = Scheduler()
        self.injected: FaultCounts = FaultCounts()
        self._secret = ClusterSecret.derive("lab", b"a secret of the lab")
        self.cluster = Cluster(self.scheduler, trace or Trace(), self.injected, self._make_rng("network"))
        for checker in (*checkers, HorizonsCoverDeletes):
            self.cluster.checkers.append(checker(self.cluster.history, self.cluster.oracle))
        self.network = self.cluster.network
        self.network.wan_link = wan_link
        for number in range(node_count):
            seeds = [address_of(other) for other in range(min(SEED_COUNT, node_count)) if other != number]
            self.add_node(number, seeds, zones[number] if zones else "")
        self.nodes = self.cluster.nodes
        for node in self.nodes:
            self.cluster.start(node)
        if self.wait(self.all_alive, JOIN_MS_MAX) is None:
            raise ResultError(
                f"seed {seed}: {node_count} nodes did not form a cluster within {JOIN_MS_MAX // 1_000}"
                " simulated seconds; check the tuning"
            )
        self.run(warmup_ms)

    def run(self, duration_ms: int) -> None:
        self.scheduler.run_until(self.scheduler.now_us + duration_ms * MS)

    def run_and_check(self, duration_ms: int) -> None:
        """Run for ``duration_ms``, and then check the invariants and the final state."""
        self.run(duration_ms)
        self.cluster.check_invariants()
        for checker in self.cluster.checkers:
            checker.on_settled(self.cluster.states())

    def wait(self, is_done: Callable[[], bool], limit_ms: int, step_ms: int = 10) -> int | None:
        """Run until ``is_done()``. Return the elapsed milliseconds, or None after ``limit_ms``."""
        for elapsed_ms in range(0, limit_ms, step_ms):
            if is_done():
                return elapsed_ms
            self.run(step_ms)
        return None

    def write(self, node: SimNode, name: str) -> Key:
        """Submit a write of a 100-byte value, and return its key without waiting for the acknowledgment."""
        key = make_key(Kind.KV, name.encode())
        value = Value(name.encode().ljust(100, b"."))
        self.cluster.requests.write(node, key, value, None, lambda _: None)
        return key

    def has_key(self, node: SimNode, key: Key) -> bool:
        return node.running.rows.get(key) is not None

    def all_alive(self) -> bool:
        """Return True if every running node sees all nodes as alive."""
        now_us = self.scheduler.now_us
        return all(
            sum(member.state == "alive" for member in node.replica.members(node.now(now_us)))
            == len(self.nodes)
            for node in self.nodes
            if node.replica is not None
        )

    def count(self, counter: str) -> int:
        """The sum of a status metric, such as ``rumors_sent``, over all running nodes."""
        statuses = [node.replica.status() for node in self.nodes if node.replica is not None]
        return sum(status.counters.get(counter, 0) for status in statuses)

    def partition(self, group: list[SimNode], others: list[SimNode]) -> Action:
        return self.network.partition(links_between(group, others))

    def add_node(self, number: int, seeds: Sequence[Address], zone: str = "") -> SimNode:
        """Add a node with an empty disk, without starting it."""
        node = self.make_node(number, seeds, zone)
        self.cluster.add(node)
        return node

    def make_node(
        self, number: int, seeds: Sequence[Address], zone: str = "", view: DiskView | None = None
    ) -> SimNode:
        """Create a node without adding it. ``view`` is the initial content of its disk in the oracle."""
        name = f"n{number}"
        disk = self.cluster.make_disk(name, self._secret.digest_seed, self._make_rng(f"disk {number}"), view)
        rng = self._make_rng(f"node {number}")
        return SimNode(
            name,
            address_of(number),
            tuple(seeds),
            self._tuning,
            self._secret,
            SimClock(),
            disk,
            rng,
            zone=zone,
            snapshot_rows_min=self._snapshot_rows_min,
            delta_dots_min=self._delta_dots_min,
        )

    # -- internals

    def _make_rng(self, purpose: str) -> Random:
        return Random(f"lab {self._seed} {purpose}")
