"""A node crashes and restarts: how long until it is suspected, until all hold it down, and then alive again.

This runs the experiment ``crash`` of the membership simulator (``sim/swim``) for many sizes of the
cluster. It raises ``Violation`` if a promise breaks, for example if a live node is declared down.
"""

from collections.abc import Sequence

from kvgossip.sim.experiments.result import Setting
from kvgossip.sim.experiments.sweep import Measurement, Task
from kvgossip.sim.swim.experiments import crash

SEEDS = 20


def tasks(nodes: Sequence[int], seeds: int) -> list[Task]:
    return [Task({"nodes": count}, range(seeds)) for count in nodes]


def run(setting: Setting, seed: int) -> Measurement:
    return Measurement(crash(seed, int(setting["nodes"])))
