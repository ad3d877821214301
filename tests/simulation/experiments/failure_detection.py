"""Measures how long it takes to suspect a crashed node, mark it down, and see it alive again.

This runs the ``crash`` experiment of the membership simulator (``swim/``) at many cluster sizes. It raises
``Violation`` if an invariant fails, for example if a live node is declared down.
"""

from collections.abc import Sequence

from kvgossip.lab.sim.experiments.result import Setting
from kvgossip.lab.sim.experiments.sweep import Measurement, Task
from tests.simulation.swim.experiments import crash

SEEDS = 20


def tasks(nodes: Sequence[int], seeds: int) -> list[Task]:
    return [Task({"nodes": count}, range(seeds)) for count in nodes]


def run(setting: Setting, seed: int) -> Measurement:
    return Measurement(crash(seed, int(setting["nodes"])))
