"""Measures how message loss affects the time for one write to reach all nodes.

The nodes that gossip misses receive the write by anti-entropy.
"""

from collections.abc import Sequence

from kvgossip.lab.sim.experiments.result import Setting
from kvgossip.lab.sim.experiments.sweep import Measurement, Task
from kvgossip.lab.sim.scheduler import MS
from tests.simulation.experiments.harness import Harness
from tests.simulation.world.fault import Fault

SEEDS = 20
PERCENTS = (0, 1, 10, 30, 50)
STEP_MS = 5
LIMIT_MS = 120_000
FIRST_LOSS_MS_MAX = 600_000
CURVE_MS = 3_000
"""The duration of the plotted curve. Only stragglers still lack the write after that."""
RUMOR_MS = 20_000
"""The time after which all rumors have died out."""


def tasks(nodes: Sequence[int], seeds: int) -> list[Task]:
    return [
        Task({"nodes": count, "loss, %": percent}, range(seeds)) for count in nodes for percent in PERCENTS
    ]


def run(setting: Setting, seed: int) -> Measurement:
    harness = Harness(int(setting["nodes"]), seed)
    harness.network.quality.loss = int(setting["loss, %"]) / 100
    sent_before, count = harness.count("rumors_sent"), len(harness.nodes)
    by_rumor_before = harness.count("entries_by_rumor")
    started_us, origin = harness.scheduler.now_us, harness.rng.choice(harness.nodes)
    key = harness.write(origin, "a write")
    missing, reached_ms, missing_curve = list(harness.nodes), [], [1.0]
    while missing:
        harness.run(STEP_MS)
        elapsed_ms = (harness.scheduler.now_us - started_us) / MS
        still_missing = [node for node in missing if not harness.has_key(node, key)]
        reached_ms += [elapsed_ms] * (len(missing) - len(still_missing))
        missing = still_missing
        missing_curve.append(len(missing) / count)
        assert elapsed_ms < LIMIT_MS, f"seed {seed}: not converged"
    harness.run(max(RUMOR_MS - int(reached_ms[-1]), 0))
    # The nodes reached are the origin (the 1) and those that got the entry by rumor.
    measurement = Measurement(
        {
            "residue of the rumor": 1 - (1 + harness.count("entries_by_rumor") - by_rumor_before) / count,
            "traffic": (harness.count("rumors_sent") - sent_before) / count,
            "t_avg, ms": sum(reached_ms) / count,
            "t_last, ms": reached_ms[-1],
        },
        {"share that lacks it": missing_curve[: CURVE_MS // STEP_MS]},
        STEP_MS,
    )
    if setting["loss, %"]:
        # At a low rate, a small cluster may not have lost a frame yet.
        harness.wait(lambda: harness.injected[Fault.LOSS] > 0, FIRST_LOSS_MS_MAX)
        assert harness.injected[Fault.LOSS], f"seed {seed}: the network loses no frames"
    return measurement
