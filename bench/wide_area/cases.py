"""The rows of ``python -m bench wan``: what each one does, and on which link.

Each site is a zone, and the nodes use TLS and the default profile. Keys have 20 bytes, and values are JSON
records of about 250 bytes. These are the figures that a row can report:

* ``converged_s`` runs until all Merkle roots are equal. After a partition, it includes reconnecting.
* ``small_write_delay_s`` is the longest time from an acknowledgment until the other site returns the write.
* ``crossings`` is the number of values received from other zones, per write and per other zone.
"""

from dataclasses import dataclass, replace
from enum import StrEnum

from bench.wide_area.sites import Link

ALGORITHMS = ("bbr", "cubic")
"""The TCP congestion control algorithms that are compared."""
LINK = Link(rtt_ms=150, mbit=10, loss=0.01)
WINDOW_S = 5.0


class Scenario(StrEnum):
    HEAL = "heal"
    FIRST_COPY = "first-copy"
    LARGE_VALUES = "large-values"
    STEADY_WRITES = "steady-writes"
    WINDOW = "window"


@dataclass(frozen=True, slots=True)
class WanCase:
    """One benchmark case, which is one row of the results table.

    The cluster starts with ``keys`` keys, and has ``nodes`` nodes at each of its ``sites``. Each run makes
    ``writes`` writes, and gives up after waiting ``timeout_s`` for convergence. ``outage_s`` is the mean
    duration of a partition.
    """

    title: str
    scenario: Scenario
    keys: int
    writes: int
    timeout_s: float
    figures: tuple[str, ...] = ("converged_s",)
    link: Link = LINK
    sites: int = 2
    nodes: int = 1
    outage_s: float = 16.0
    large_value_bytes: int = 1_000_000
    runs: int = 5

    def shrunk(self) -> WanCase:
        """The same row with little data and one run, which only shows that the benchmark works."""
        return replace(
            self,
            keys=min(self.keys, 500),
            writes=min(self.writes, 20),
            outage_s=2.0,
            large_value_bytes=20_000,
            runs=1,
        )


ROWS = {
    "heal-10000": WanCase(
        "heal 10,000 of 100,000 keys",
        Scenario.HEAL,
        keys=100_000,
        writes=10_000,
        timeout_s=90,
    ),
    "heal-100": WanCase(
        "heal 100 of 100,000 keys",
        Scenario.HEAL,
        keys=100_000,
        writes=100,
        timeout_s=30,
    ),
    "first-copy": WanCase(
        "bootstrap a node with 100,000 keys",
        Scenario.FIRST_COPY,
        keys=100_000,
        writes=0,
        timeout_s=180,
    ),
    "large-values": WanCase(
        "ten values of 1 MB at 1 Mbit/s",
        Scenario.LARGE_VALUES,
        keys=1_000,
        writes=10,
        timeout_s=180,
        figures=("converged_s", "small_write_delay_s"),
        link=replace(LINK, mbit=1),
    ),
    "windows": WanCase(
        "heal 200 keys in a 5-second window",
        Scenario.WINDOW,
        keys=100_000,
        writes=200,
        timeout_s=WINDOW_S,
        link=replace(LINK, rtt_ms=300, mbit=2),
        outage_s=60 - WINDOW_S,
        runs=6,
    ),
    "two-zones": WanCase(
        "steady writes, 3+3 nodes",
        Scenario.STEADY_WRITES,
        keys=1_000,
        writes=300,
        timeout_s=30,
        figures=("crossings",),
        nodes=3,
    ),
    "three-zones": WanCase(
        "steady writes, 3+3+3 nodes",
        Scenario.STEADY_WRITES,
        keys=1_000,
        writes=300,
        timeout_s=30,
        figures=("crossings",),
        sites=3,
        nodes=3,
    ),
    "two-zones-heal": WanCase(
        "heal 1,000 of 10,000 keys, 3+3 nodes",
        Scenario.HEAL,
        keys=10_000,
        writes=1_000,
        timeout_s=60,
        figures=("crossings",),
        nodes=3,
    ),
}


def result_name(row: str, algorithm: str) -> str:
    return f"wan-{row}-{algorithm}"
