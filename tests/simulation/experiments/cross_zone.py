"""Zones behind slow links: how many copies of an entry enter each zone that lacks it?

One copy is the minimum. The count includes every entry in every frame between zones, whether gossip or
anti-entropy sent it, until ``AFTER_MS`` after all nodes have it.

Three situations are measured in turn: a new zone copies the existing data (``BOOTSTRAP``), nodes write
without faults (``STEADY``), and the zones catch up after a partition (``HEAL``).
"""

from collections.abc import Sequence

from kvgossip.lab.sim.experiments.result import Setting
from kvgossip.lab.sim.experiments.sweep import Measurement, Task
from kvgossip.lab.sim.scheduler import MS
from kvgossip.model.ids import Key
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.checker import Checker
from tests.simulation.world.frames import FrameContents
from tests.simulation.world.network import WanLink
from tests.simulation.world.node import SimNode

SEEDS = 5
WAN_LINK = WanLink(delay_us=75 * MS, bytes_per_s=1_250_000)
ZONE_NODES = 3
KEYS = 1_000
"""The number of keys to transfer after a partition or during a bootstrap."""
STEADY_WRITES = 300
STEADY_PAUSE_MS = 50
PARTITION_MS = 30_000
AFTER_MS = 12_000
"""Long enough for late copies: most nodes start another periodic exchange in this time."""
LIMIT_MS = 120_000
STEADY, HEAL, BOOTSTRAP = METRICS = ("steady state", "heal", "first copy")


def tasks(zone_counts: Sequence[int], seeds: int) -> list[Task]:
    return [
        Task({"zones": count, "nodes per zone": ZONE_NODES, "keys": KEYS}, range(seeds))
        for count in zone_counts
    ]


def run(setting: Setting, seed: int) -> Measurement:
    zone_count, size, key_count = (int(setting[name]) for name in ("zones", "nodes per zone", "keys"))
    # Start one zone short, because ``measure_bootstrap`` adds the last.
    sites = _Sites(zone_count - 1, size, seed)
    bootstrap = sites.measure_bootstrap(key_count)
    steady = sites.measure_steady_state(min(key_count, STEADY_WRITES))
    heal = sites.measure_heal(key_count)
    return Measurement({STEADY: steady, HEAL: heal, BOOTSTRAP: bootstrap}, wants_medians=True)


class _CrossingCounter(Checker):
    """Counts the entries sent between zones. It is a ``Checker`` only in order to see every frame."""

    entry_count = 0

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        if self._oracle.zones[node] != self._oracle.zones[to]:
            self.entry_count += len(contents.entries)


class _Sites:
    def __init__(self, zone_count: int, size: int, seed: int) -> None:
        self._size = size
        zones = [f"z{number // size}" for number in range(zone_count * size)]
        self._harness = harness = Harness(len(zones), seed, zones=zones, wan_link=WAN_LINK)
        self._counter = _CrossingCounter(harness.cluster.history, harness.cluster.oracle)
        harness.cluster.checkers.append(self._counter)

    def measure_bootstrap(self, key_count: int) -> float:
        """All nodes of a new zone start at once, with empty disks."""
        harness = self._harness
        keys = [harness.write(harness.nodes[0], f"old {number}") for number in range(key_count)]
        # Let the existing zones converge, and discard the count of that traffic.
        self._count_copies(keys)
        zone, seeds = f"z{len(self._zones)}", [node.address for node in harness.nodes[:2]]
        for _ in range(self._size):
            harness.cluster.start(harness.add_node(len(harness.nodes), seeds, zone))
        return self._count_copies(keys) / key_count

    def measure_steady_state(self, write_count: int) -> float:
        """Random nodes of all zones write, one after the other."""
        harness, keys = self._harness, []
        for number in range(write_count):
            keys.append(harness.write(harness.rng.choice(harness.nodes), f"steady {number}"))
            harness.run(STEADY_PAUSE_MS)
        return self._count_copies(keys) / write_count / (len(self._zones) - 1)

    def measure_heal(self, key_count: int) -> float:
        """Partition all zones from each other, write once they consider each other down, then heal."""
        harness, zones = self._harness, self._zones
        heals = [
            harness.partition(zone, other) for index, zone in enumerate(zones) for other in zones[:index]
        ]
        harness.run(PARTITION_MS)
        keys = [harness.write(harness.nodes[i % len(harness.nodes)], f"cut {i}") for i in range(key_count)]
        harness.run(5_000 + harness.rng.randrange(5_000))
        self._counter.entry_count = 0
        for heal in heals:
            heal()
        return self._count_copies(keys) / key_count / (len(zones) - 1)

    @property
    def _zones(self) -> list[list[SimNode]]:
        nodes = self._harness.nodes
        return [nodes[first : first + self._size] for first in range(0, len(nodes), self._size)]

    def _count_copies(self, keys: Sequence[Key]) -> int:
        """Run until all nodes have ``keys``. Returns the entries that have crossed, and resets that count."""
        harness = self._harness
        for node in harness.nodes:
            missing = list(keys)
            for _ in range(0, LIMIT_MS, 100):
                while missing and harness.has_key(node, missing[-1]):
                    missing.pop()
                if not missing:
                    break
                harness.run(100)
            assert not missing, f"{node.name} still lacks {missing[-1]!r}"
        harness.run(AFTER_MS)
        count, self._counter.entry_count = self._counter.entry_count, 0
        return count
