"""The clusters, links, disks and loads, and which of their combinations CI runs."""

from itertools import product
from typing import NamedTuple


class Link(NamedTuple):
    """The link between the zones, or between any two nodes of a cluster without zones."""

    round_trip_ms: int
    bits_per_s: int


class SlowDisks(NamedTuple):
    sync_ms: int
    nodes: slice


class Load(NamedTuple):
    request_count: int
    interval_ms: int
    keys_per_request: int
    value_bytes: int
    is_one_key: bool = False


class Combination(NamedTuple):
    cluster: str
    link: str
    disk: str
    load: str

    def __str__(self) -> str:
        return " ".join(self)


CLUSTERS = {"3": [""] * 3, "7": [""] * 7, "2+2": ["a", "a", "b", "b"]}
"""The zone of each node. The first node is the writer."""
LINKS = {"lan": None, "far": Link(80, 100_000_000), "narrow": Link(80, 2_000_000)}
DISKS = {
    "fast": None,
    "50ms": SlowDisks(50, slice(None)),
    "one-400ms": SlowDisks(400, slice(-1, None)),
    "400ms": SlowDisks(400, slice(None)),
}
LOADS = {
    "single": Load(20, 200, 1, 100),
    "steady": Load(16, 500, 20, 2_000),
    "import": Load(1, 20, 300, 2_000),
    "hot": Load(100, 20, 1, 1_000, is_one_key=True),
    "large": Load(3, 2_000, 1, 100_000),
    "heals": Load(10, 300, 10, 200),  # in each partition
    "majority": Load(24, 240, 10, 2_000),
    "overtake": Load(5, 300, 1, 100),  # beside an import
    "stop": Load(1, 0, 1_000, 2_000),
    "busy-heal": Load(50, 40, 1, 200),  # in the partition, and at the same rate afterward
    "reroute": Load(16, 500, 10, 4_000),  # after the round trip has risen
}

ALL = [Combination(*values) for values in product(CLUSTERS, LINKS, DISKS, LOADS)]
PAST_REGRESSIONS = [
    Combination("3", "lan", "400ms", "import"),
    Combination("7", "far", "400ms", "steady"),
    Combination("7", "narrow", "400ms", "import"),
    Combination("2+2", "narrow", "one-400ms", "steady"),
    Combination("3", "lan", "400ms", "majority"),
    Combination("3", "lan", "400ms", "stop"),
    Combination("3", "narrow", "fast", "overtake"),
    Combination("3", "far", "fast", "heals"),
    Combination("2+2", "far", "fast", "heals"),
]


def select_pairwise() -> list[Combination]:
    """Return combinations that contain every pair of values, and those of ``PAST_REGRESSIONS``.

    Each load runs with each disk, while the clusters and links rotate.
    """
    clusters, links, selected = list(CLUSTERS), list(LINKS), set(PAST_REGRESSIONS)
    for (row, load), (column, disk) in product(enumerate(LOADS), enumerate(DISKS)):
        cluster = clusters[(row + column) % len(clusters)]
        link = links[(row // len(clusters) + column) % len(links)]
        selected.add(Combination(cluster, link, disk, load))
    return [combination for combination in ALL if combination in selected]
