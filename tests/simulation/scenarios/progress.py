"""Scenarios in which hot keys must not stall replication, bootstrapping or tombstone garbage collection.

Each *route* is one way in which writes travel. The seed determines the round trip, the bandwidth and the hot
keys (``clients/hot_keys.py``). No fault is injected. Once the writes have begun, some keys are deleted and a
new node joins. The writes go on until every key has advanced ``ADVANCES_MIN`` times, the new node is ready
and all nodes have collected the tombstones. With L as the bound of ``KeysAdvance``:

* The new node must be ready within 2 L: it may just miss a round, and the next one copies every key.
* The tombstones must be gone within ``GC_ROUNDS`` GC rounds after that. Each round starts within the GC
  interval, and waits at most L for all nodes to have the writes that it proposes.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from math import comb
from random import Random

from kvgossip.config import Mechanism, Profile, Tuning
from kvgossip.lab.sim.scheduler import MS, SECOND
from kvgossip.model.ids import Key
from tests.simulation.checkers.progress import Path
from tests.simulation.clients.hot_keys import HotKey, HotKeyClients, draw_hot_keys
from tests.simulation.experiments.harness import Harness
from tests.simulation.swim.experiments import Metrics
from tests.simulation.world.checker import Violation
from tests.simulation.world.cluster import Cluster
from tests.simulation.world.fault import Fault
from tests.simulation.world.network import HUB, WanLink, links_between_branches
from tests.simulation.world.node import SimNode

ROUND_TRIPS_MS = (10, 80, 200, 500, 500)
BYTES_PER_S = (32_000, 125_000, 1_250_000, 12_500_000)
"""From 256 kbit/s, at which the largest value takes 33 s, to 100 Mbit/s."""
TRANSFER_S_MAX = 36
"""The hot keys are drawn so that one version of each crosses a link in this time."""
VERSION_BYTES_MAX = 3_300_000
WRITE_GAP_US_MIN = 50 * MS
SEND_QUEUE_BYTES = 8 << 20
"""The links queue as much as a real node does for a peer, however long that takes to send."""
ADVANCES_MIN = 3
"""A lag that grows with the backlog multiplies with each advance, so a few advances expose it."""
WRITING_US_MIN = 15 * SECOND
DELETED_COUNT = 10
GC_INTERVAL_MS = 6_000
GC_ROUNDS = 3
"""One that was already running, one that agrees on a horizon, and one that announces it."""


@dataclass(frozen=True, slots=True)
class Route:
    layouts: tuple[tuple[str, ...], ...]
    """The choices for the zones of the nodes. The last node is the one that joins."""
    hop_count: int
    mechanism: Mechanism = Mechanism.RUMORS
    fanout: int = Tuning().fanout
    own_fanout: int = Tuning().own_fanout
    rumor_ring: bool = True


ROUTES = {
    "gossip": Route((("",) * 3, ("",) * 4), hop_count=1),
    "arcs": Route((("",) * 5, ("",) * 6), hop_count=2, fanout=2),
    # The writer has a higher fan-out than the other nodes. With "groups", it still cannot reach them all.
    "log": Route((("",) * 3, ("",) * 4), hop_count=1, fanout=2, own_fanout=32),
    "groups": Route((("",) * 5, ("",) * 6), hop_count=2, fanout=2, own_fanout=3),
    # Without a ring, every write is a single-key rumor.
    "rumors": Route((("",) * 4,), hop_count=2, own_fanout=1, rumor_ring=False),
    "gateways": Route((("a", "b", "b"), ("a", "b", "c"), ("a", "b", "a", "b")), hop_count=1),
    "relays": Route(((HUB, "a", "b", "b"), (HUB, "a", "b", "c")), hop_count=2),
    "anti_entropy": Route((("",) * 3,), hop_count=1, mechanism=Mechanism.ANTI_ENTROPY),
}
"""Only slow links count as hops. Without zones, every pair of nodes has a slow link of its own."""


def run(route: str, seed: int) -> Metrics:
    """Run one seed. Raises ``Violation``, whose text includes the parameters that the seed drew."""
    scenario = _Scenario(ROUTES[route], seed, Random(f"progress {route} {seed}"))
    try:
        return scenario.run()
    except Violation as violation:
        raise Violation(violation.invariant, f"{violation.detail}\n    {scenario}") from None
    except AssertionError as error:
        raise Violation("Invariants", f"{error}\n    {scenario}") from None


def check_settled_cluster(cluster: Cluster, rng: Random) -> int:
    """Write hot keys in the healed cluster of a seed. Return the number of versions judged.

    The cluster keeps its settings, zones and bandwidth. Its slowest links get a new round trip.
    """
    nodes, network, tuning = cluster.nodes, cluster.network, cluster.nodes[0].tuning
    round_trip_us, bytes_per_s = rng.choice(ROUND_TRIPS_MS[1:]) * MS, None
    if network.wan_link is None:
        network.quality.delay_us = (round_trip_us // 2 - MS, round_trip_us // 2)
    else:
        bytes_per_s = network.wan_link.bytes_per_s
        network.wan_link = _slow_link(round_trip_us, bytes_per_s)
    # A rumor that its writer does not send to every peer may pass through all of them, or miss some.
    step_count = 1 if all(node.tuning.writer_fanout >= len(nodes) - 1 for node in nodes) else len(nodes) - 1
    hop_count = step_count if bytes_per_s is None else 1
    zones = [node.zone for node in nodes]
    path = Path(hop_count, round_trip_us, bytes_per_s, _sharing_count(zones), step_count * _round_us(tuning))
    hot_keys = draw_hot_keys(
        rng,
        nodes,
        count=rng.choice((1, 2)),
        bytes_max=min(VERSION_BYTES_MAX // len(nodes), bytes_per_s or VERSION_BYTES_MAX),
        intervals_ms=(round_trip_us // MS // 2,),
    )
    cold = HotKey("kv", 10, (rng.choice(nodes),), 0)
    clients = HotKeyClients(cluster, hot_keys, cold, path)
    try:
        clients.run_until(lambda: clients.checker.advance_count >= 2)
    except Violation as violation:
        drawn = f"round trip {round_trip_us // MS} ms; hot keys: {', '.join(map(str, hot_keys))}"
        raise Violation(violation.invariant, f"{violation.detail}; {drawn}") from None
    return clients.checker.version_count


class _Scenario:
    def __init__(self, route: Route, seed: int, rng: Random) -> None:
        self._zones = zones = rng.choice(route.layouts)
        round_trip_us, bytes_per_s = rng.choice(ROUND_TRIPS_MS) * MS, rng.choice(BYTES_PER_S)
        self._profile = rng.choice((Profile.LAN, Profile.WAN))
        tuning = replace(
            Tuning.of(self._profile),
            mechanism=route.mechanism,
            fanout=route.fanout,
            own_fanout=route.own_fanout,
            rumor_ring=route.rumor_ring,
            frontier_interval_ms=GC_INTERVAL_MS,
        )
        wait_us, sharing_count = _round_us(tuning), _sharing_count(zones)
        if route.mechanism is Mechanism.ANTI_ENTROPY:
            wait_us *= 2 * (len(zones) - 1)  # peers are chosen at random, so allow two rounds for each
            # A node repairs with one peer at a time, so the pairs take turns as if they shared one link.
            sharing_count = comb(len(zones), 2)
        self._path = Path(route.hop_count, round_trip_us, bytes_per_s, sharing_count, wait_us)
        link = _slow_link(round_trip_us, bytes_per_s)
        self._harness = Harness(len(zones) - 1, seed, tuning, zones=zones, wan_link=link)
        nodes = self._harness.nodes
        hot_keys = draw_hot_keys(
            rng,
            nodes,
            count=rng.choice((1, 1, 2, 3, 8)),
            bytes_max=min(VERSION_BYTES_MAX, TRANSFER_S_MAX * bytes_per_s),
            intervals_ms=(50, 100) if round_trip_us <= 200 * MS else (100, 400),
        )
        transfer_us = sum(key.entry_bytes for key in hot_keys) * SECOND // bytes_per_s
        self._hot_keys = [
            *_slow_down(hot_keys[:1], transfer_us, 80),
            *_slow_down(hot_keys[1:], transfer_us, 20),
        ]
        self._cold = HotKey("kv", rng.choice((10, 10, 100_000)), (rng.choice(nodes),), 0)

    def __str__(self) -> str:
        zones = f" in zones {' '.join(self._zones)}" if self._zones[0] else ""
        return (
            f"{len(self._zones)} nodes{zones}, profile {self._profile}, round trip"
            f" {self._path.round_trip_us // MS} ms, {self._path.bytes_per_s} bytes/s; cold key of"
            f" {self._cold.value_bytes} bytes at {self._cold.writers[0].name}; hot keys: "
        ) + ", ".join(map(str, self._hot_keys))

    def run(self) -> Metrics:
        harness, scheduler = self._harness, self._harness.scheduler
        self._place_nodes()
        deleted = [harness.write(harness.nodes[0], f"deleted/{number}") for number in range(DELETED_COUNT)]
        harness.run(5_000)
        clients = HotKeyClients(harness.cluster, self._hot_keys, self._cold, self._path)
        checker, started_us = clients.checker, scheduler.now_us
        clients.run_until(lambda: scheduler.now_us >= started_us + 3 * SECOND)
        for key in deleted:
            harness.cluster.requests.write(harness.nodes[0], key, None, None, lambda _: None)

        joiner = harness.add_node(len(harness.nodes), [harness.nodes[0].address], self._zones[-1])
        self._place_nodes()
        harness.cluster.start(joiner)
        joined_us = scheduler.now_us
        clients.run_until(lambda: self._is_ready(joiner, joined_us, 2 * checker.lag_us_max))
        checker.add_node(joiner.name)

        ready_us, advance_count = scheduler.now_us, checker.advance_count
        gc_us_max = GC_ROUNDS * (GC_INTERVAL_MS * MS + checker.lag_us_max)
        clients.run_until(lambda: self._are_collected(deleted, ready_us, gc_us_max))
        collected_us = scheduler.now_us
        clients.run_until(
            lambda: (
                checker.advance_count >= max(ADVANCES_MIN, advance_count + 2)
                and scheduler.now_us >= started_us + WRITING_US_MIN
            )
        )
        harness.cluster.check_invariants()
        return {
            "versions": checker.version_count,
            "lag": checker.worst_lag_us / checker.lag_us_max,
            "bootstrap": (ready_us - joined_us) / (2 * checker.lag_us_max),
            "gc": (collected_us - ready_us) / gc_us_max,
        }

    def _place_nodes(self) -> None:
        """Put a slow link between any two nodes without a zone, and none between the branches of a hub."""
        network = self._harness.network
        network.zones.update({node.address: node.zone or node.name for node in self._harness.nodes})
        if HUB in self._zones:
            network.partition(links_between_branches(network.zones), Fault.HUB)

    def _is_ready(self, node: SimNode, since_us: int, limit_us: int) -> bool:
        replica = node.running
        if (
            replica.peers.local_cluster.has_joined_since_startup
            and not replica.bootstrap.is_incomplete
            and not replica.bootstrap.is_unready
        ):
            return True
        if self._harness.scheduler.now_us > since_us + limit_us:
            raise Violation("BootstrapEnds", f"{node.name} is not ready after {limit_us / SECOND:.1f} s")
        return False

    def _are_collected(self, keys: Sequence[Key], since_us: int, limit_us: int) -> bool:
        disks = self._harness.cluster.oracle.disks
        holders = [name for name, disk in disks.items() if any(map(disk.has_row, keys))]
        if holders and self._harness.scheduler.now_us > since_us + limit_us:
            raise Violation("SpaceComesBack", f"{holders} keep tombstones after {limit_us / SECOND:.1f} s")
        return not holders


def _slow_down(keys: Sequence[HotKey], transfer_us: int, write_count_max: int) -> list[HotKey]:
    """Limit the keys to ``write_count_max`` writes per transfer in total, which bounds a seed's CPU time."""
    gap_us = max(WRITE_GAP_US_MIN, transfer_us // write_count_max)
    interval_us_min = gap_us * sum(len(key.writers) for key in keys)
    return [key._replace(interval_us=max(key.interval_us, interval_us_min)) for key in keys]


def _slow_link(round_trip_us: int, bytes_per_s: int) -> WanLink:
    queue_us_max = SEND_QUEUE_BYTES * SECOND // bytes_per_s
    return WanLink(round_trip_us // 2, bytes_per_s, queue_us_max, has_send_queue=True)


def _round_us(tuning: Tuning) -> int:
    """Return the longest time between two anti-entropy rounds of a node."""
    return tuning.exchange_interval_ms * MS * 3 // 2


def _sharing_count(zones: Sequence[str]) -> int:
    """Return how many pairs of nodes share the link between the two largest zones."""
    sizes = sorted(Counter(zones).values())
    return 1 if len(sizes) == 1 else sizes[-1] * sizes[-2]
