"""Measures how long a cluster takes to converge after a partition into two halves heals.

During the partition, each half accepts one write per second on a random node.

After the heal, the experiment tracks the (node, key) pairs that are still missing. ``t_50 %``, ``t_99 %`` and
``t_last`` are the times until half, 99% and all of them have arrived.
"""

from collections.abc import Sequence

from kvgossip.sim.experiments.harness import Harness
from kvgossip.sim.experiments.result import Setting
from kvgossip.sim.experiments.sweep import Measurement, Task
from kvgossip.sim.world.fault import Fault
from kvgossip.sim.world.scheduler import MS

SEEDS = 20
PARTITION_S = 30
STEP_MS = 20
LIMIT_MS = 120_000


def tasks(nodes: Sequence[int], seeds: int) -> list[Task]:
    return [Task({"nodes": count, "cut, s": PARTITION_S}, range(seeds)) for count in nodes]


def run(setting: Setting, seed: int) -> Measurement:
    harness = Harness(int(setting["nodes"]), seed)
    half = len(harness.nodes) // 2
    sides = harness.nodes[:half], harness.nodes[half:]
    heal, keys = harness.partition(*sides), []
    for second in range(int(setting["cut, s"])):
        for number, side in enumerate(sides):
            keys.append(harness.write(harness.rng.choice(side), f"side {number} second {second}"))
        harness.run(1_000)
    assert harness.injected[Fault.PARTITION]
    missing = [(node, key) for node in harness.nodes for key in keys if not harness.has_key(node, key)]
    assert len(missing) == len(harness.nodes) * len(keys) // 2, (
        f"seed {seed}: a half lacks what it wrote itself"
    )
    heal()
    healed_us, bytes_before, count = harness.scheduler.now_us, harness.network.byte_count, len(missing)
    missing_curve = [1.0]
    while missing:
        harness.run(STEP_MS)
        missing = [(node, key) for node, key in missing if not harness.has_key(node, key)]
        missing_curve.append(len(missing) / count)
        assert len(missing_curve) * STEP_MS < LIMIT_MS, f"seed {seed}: not converged"
    elapsed_ms = (harness.scheduler.now_us - healed_us) / MS
    sent = harness.network.byte_count - bytes_before
    alive_ms = harness.wait(harness.all_alive, LIMIT_MS)
    assert alive_ms is not None, f"seed {seed}: some node is not held alive by all"
    return Measurement(
        {
            "t_50 %, ms": _first_at_most(missing_curve, 0.5),
            "t_99 %, ms": _first_at_most(missing_curve, 0.01),
            "t_last, ms": elapsed_ms,
            "all alive everywhere, ms": elapsed_ms + alive_ms,
            "kB sent a node until t_last": sent / len(harness.nodes) / 1_000,
        },
        {"share of what was lacking": missing_curve},
        STEP_MS / 1_000,
    )


def _first_at_most(missing_curve: Sequence[float], share: float) -> float:
    """Return the milliseconds until at most the fraction ``share`` of the rows was missing."""
    return float(next(index for index, value in enumerate(missing_curve) if value <= share) * STEP_MS)
