"""Constructed results of a benchmark, for tests that need no nodes."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from itertools import product
from random import Random

from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.measurements import ExperimentPlan, HealSample, RunMeasurements
from kvgossip.lab.partition.metrics import (
    Figures,
)
from kvgossip.lab.partition.result import BenchmarkResult
from kvgossip.lab.partition.sides import Split
from kvgossip.lab.partition.workload import Workload, json_record

TUNING = {"mechanism": "rumors", "fanout": 3, "own_fanout": 3, "exchange_interval_ms": 10_000}
MECHANISMS = ("rumors", "anti-entropy")


def outcome(node_count: int = 2) -> RunMeasurements:
    """A heal that reconnects for 0.2 s, waits 0.1 s for anti-entropy and transfers for 0.3 s."""
    samples = []
    for step, count in enumerate((0, 0, 0, 0, 400, 900, 1_000)):
        received: Counter[tuple[str, str]] = Counter()
        for name, share in zip(MECHANISMS, (3, 1), strict=True):
            received[name, "entries"], received[name, "duplicates"] = count * share, count // 10
            received[name, "bytes"] = count * share * 300
        samples.append(
            HealSample(
                step / 10,
                received,
                is_reconnected=step > 2,
                new_by_node=[4 * count // node_count] * node_count,
            )
        )
    workload = Workload("bench/", 1, Random(0), json_record)
    names = [f"n{node + 1}" for node in range(node_count)]
    return RunMeasurements(
        workload,
        Split().sides(node_count),
        names,
        [None] * node_count,
        [TUNING] * node_count,
        ["0.16.0"] * node_count,
        healed_at_s=1.0,
        converged_s=0.6,
        samples=samples,
        lacked=[[] for _ in names],
    )


def figures(scale: float) -> Figures:
    scaled = {
        "converged_s": 0.6,
        "reconnect_s": 0.2,
        "search_s": 0.1,
        "transfer_s": 0.3,
        "uncompressed_bytes": 3e4,
        "sent_bytes": 3e4,
        "lacked_bytes": 2e4,
        "rumors_entries": 300,
        "replication_p50_ms": 2,
        "replication_p99_ms": 9,
        "duplicates_per_write": 0.5,
    }
    fixed = {"partition_s": 1, "full_copy_bytes": 5e6, "anti_entropy_entries": 100}
    return (
        {name: value * scale for name, value in scaled.items()}
        | fixed
        | {"duplicates_per_missing_entry": 0.4}
    )


def sweep(varied: Mapping[str, str], shape: LinkShape | None = None) -> list[BenchmarkResult]:
    """A point for each combination of the comma-separated values. Point n has n times the first's figures."""
    combinations = product(*(texts.split(",") for texts in varied.values()))
    return [
        BenchmarkResult(
            ExperimentPlan(2_000, 200 * number, 1.0),
            shape,
            True,
            [replace(outcome(), seed=seed) for seed in (1, 2, 3)],
            [figures(number * factor) for factor in (0.9, 1.0, 1.3)],
            dict(zip(varied, texts, strict=True)),
        )
        for number, texts in enumerate(combinations, start=1)
    ]
