"""Zones behind slow links: how many copies of an entry enter each zone that lacks it?

One copy is the minimum. The count includes every entry in every frame between zones, whether gossip or
anti-entropy sent it, until ``AFTER_MS`` after all nodes have it.
"""

from collections.abc import Sequence

from kvgossip.model.ids import Key
from kvgossip.sim.experiments.harness import Lab
from kvgossip.sim.experiments.result import Setting
from kvgossip.sim.experiments.sweep import Outcome, Task
from kvgossip.sim.world.checker import Checker
from kvgossip.sim.world.frames import FrameContents
from kvgossip.sim.world.network import Line
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import MS

SEEDS = 5
LINE = Line(delay_us=75 * MS, bytes_per_s=1_250_000)
ZONE_NODES = 3
KEYS = 1_000
"""How many keys a heal or a first copy has to transfer."""
STEADY_WRITES = 300
STEADY_PAUSE_MS = 50
CUT_MS = 30_000
AFTER_MS = 12_000
"""Long enough for late copies: most nodes start another periodic exchange in this time."""
LIMIT_MS = 120_000
STEADY, HEAL, FIRST_COPY = FIGURES = ("steady state", "heal", "first copy")


def tasks(zone_counts: Sequence[int], seeds: int) -> list[Task]:
    return [
        Task({"zones": count, "nodes per zone": ZONE_NODES, "keys": KEYS}, range(seeds))
        for count in zone_counts
    ]


def run(setting: Setting, seed: int) -> Outcome:
    zone_count, size, key_count = (int(setting[name]) for name in ("zones", "nodes per zone", "keys"))
    sites = _Sites(zone_count - 1, size, seed)
    first_copy = sites.measure_first_copy(key_count)
    steady = sites.measure_steady_state(min(key_count, STEADY_WRITES))
    heal = sites.measure_heal(key_count)
    return Outcome({STEADY: steady, HEAL: heal, FIRST_COPY: first_copy}, wants_medians=True)


class _CrossingCounter(Checker):
    entry_count = 0

    def on_sent(self, node: str, contents: FrameContents, to: str) -> None:
        if self._ledger.zones[node] != self._ledger.zones[to]:
            self.entry_count += len(contents.entries)


class _Sites:
    """A cluster of zones of equal size."""

    def __init__(self, zone_count: int, size: int, seed: int) -> None:
        self._size = size
        zones = [f"z{number // size}" for number in range(zone_count * size)]
        self._lab = lab = Lab(len(zones), seed, zones=zones, line=LINE)
        self._counter = _CrossingCounter(lab.cluster.history, lab.cluster.ledger)
        lab.cluster.checkers.append(self._counter)

    def measure_first_copy(self, key_count: int) -> float:
        """All nodes of a new zone start at once, with empty disks."""
        lab = self._lab
        keys = [lab.write(lab.nodes[0], f"old {number}") for number in range(key_count)]
        self._count_copies(keys)
        zone, seeds = f"z{len(self._zones)}", [node.address for node in lab.nodes[:2]]
        for _ in range(self._size):
            lab.cluster.start(lab.add_node(len(lab.nodes), seeds, zone))
        return self._count_copies(keys) / key_count

    def measure_steady_state(self, write_count: int) -> float:
        """Random nodes of all zones write, one after the other."""
        lab, keys = self._lab, []
        for number in range(write_count):
            keys.append(lab.write(lab.rng.choice(lab.nodes), f"steady {number}"))
            lab.run(STEADY_PAUSE_MS)
        return self._count_copies(keys) / write_count / (len(self._zones) - 1)

    def measure_heal(self, key_count: int) -> float:
        """All zones are cut off from each other, and all nodes write once they consider the others down."""
        lab, zones = self._lab, self._zones
        mends = [lab.cut(one, other) for index, one in enumerate(zones) for other in zones[:index]]
        lab.run(CUT_MS)
        keys = [lab.write(lab.nodes[i % len(lab.nodes)], f"cut {i}") for i in range(key_count)]
        lab.run(5_000 + lab.rng.randrange(5_000))
        self._counter.entry_count = 0
        for mend in mends:
            mend()
        return self._count_copies(keys) / key_count / (len(zones) - 1)

    @property
    def _zones(self) -> list[list[SimNode]]:
        nodes = self._lab.nodes
        return [nodes[first : first + self._size] for first in range(0, len(nodes), self._size)]

    def _count_copies(self, keys: Sequence[Key]) -> int:
        """Run until all nodes have ``keys``. Returns the entries that have crossed, and resets that count."""
        lab = self._lab
        for node in lab.nodes:
            lacking = list(keys)
            for _ in range(0, LIMIT_MS, 100):
                while lacking and lab.holds(node, lacking[-1]):
                    lacking.pop()
                if not lacking:
                    break
                lab.run(100)
            assert not lacking, f"{node.name} still lacks {lacking[-1]!r}"
        lab.run(AFTER_MS)
        count, self._counter.entry_count = self._counter.entry_count, 0
        return count
