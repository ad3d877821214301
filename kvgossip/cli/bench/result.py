"""The result of a partition benchmark as plain data: the JSON output, and the source of all other formats."""

import os
import platform
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from statistics import median

import kvgossip
from kvgossip.cli.bench.conflicts import HISTORY_OVERHEAD_NOTE
from kvgossip.cli.bench.experiment import ExperimentPlan, RunMeasurements
from kvgossip.cli.bench.link import LinkShape
from kvgossip.cli.bench.load import percentile

Figures = dict[str, float]
"""The metrics of a run, by their names in the JSON output."""


@dataclass(frozen=True, slots=True)
class BenchmarkResult:
    """The setup of a benchmark, and the measurements of all its runs."""

    plan: ExperimentPlan
    shape: LinkShape | None
    """The parameters of the emulated link between the two sides, or None if there was none."""
    is_local: bool
    outcomes: Sequence[RunMeasurements]
    runs: Sequence[Figures]
    """The metrics of each run."""

    @property
    def node_count(self) -> int:
        return len(self.outcomes[0].names)

    @property
    def median_run(self) -> RunMeasurements:
        """The run with the median time to converge."""
        return sorted(self.outcomes, key=lambda outcome: outcome.converged_s)[(len(self.outcomes) - 1) // 2]

    @property
    def saturated_count(self) -> int:
        """The number of runs in which this host was too busy for the times to be meaningful."""
        return sum(outcome.host_load.is_saturated for outcome in self.outcomes)

    def values(self, name: str) -> list[float]:
        """Return the value of one metric for each run that measured it."""
        return [run[name] for run in self.runs if name in run]

    def medians(self) -> Figures:
        names = dict.fromkeys(name for run in self.runs for name in run)
        return {name: round(median(self.values(name)), 4) for name in names}

    def document(self) -> dict[str, object]:
        """Return the result in the format of ``-o json``."""
        shape = self.shape
        link = shape and {
            "rtt_ms": round(shape.rtt_s * 1_000),
            "bytes_per_s": shape.bytes_per_s,
            "loss": shape.loss,
            "not_modeled": shape.not_modeled,
        }
        history = {"conflicts": True, "note": HISTORY_OVERHEAD_NOTE} if self.plan.reports_conflicts else {}
        return {
            "benchmark": "partition",
            "environment": {
                "date": datetime.now(UTC).isoformat(timespec="seconds"),
                "kvgossip": kvgossip.__version__,
                "python": platform.python_version(),
                "system": f"{platform.system()} {platform.release()}",
                "cores": os.cpu_count(),
            },
            "parameters": {
                "cluster": "local" if self.is_local else "url",
                "nodes": self.node_count,
                "keys": self.plan.key_count,
                "differences": self.plan.difference_count,
                "link": link,
                **history,
            },
            "is_correct": all(outcome.is_correct for outcome in self.outcomes),
            "is_host_saturated": self.saturated_count > 0,
            "median": self.medians(),
            "runs": [
                {
                    **figures,
                    "is_host_saturated": outcome.host_load.is_saturated,
                    "errors": dict(outcome.errors),
                    "missing": [[round(at_s, 3), round(share, 4)] for at_s, share in outcome.missing],
                    **_examples_of(outcome),
                }
                for figures, outcome in zip(self.runs, self.outcomes, strict=True)
            ],
        }


def _examples_of(outcome: RunMeasurements) -> dict[str, object]:
    if outcome.conflicts is None:
        return {}
    return {
        "lost_examples": [{"lost": lost, "winner": winner} for lost, winner in outcome.conflicts.examples]
    }


def figures_of(outcome: RunMeasurements) -> Figures:
    """Return the metrics of one run, omitting any that could not be measured.

    ``differing_bytes`` counts each entry that a side lacked once, which is what has to cross the link.
    ``lacked_bytes`` counts the entry once for every node that lacked it, which is what has to be delivered in
    all. ``link_ratio`` and ``sent_ratio`` divide the actual traffic by these two amounts, respectively.
    """
    differing_bytes = sum(outcome.workload.missing_bytes(side) for side in (0, 1))
    missing_bytes = outcome.missing_bytes
    figures: Figures = {
        "partition_s": outcome.healed_at_s - outcome.partitioned_at_s,
        "converged_s": outcome.converged_s,
        "members_alive_s": outcome.members_alive_s,
        "differing_keys": outcome.workload.differing_count,
        "differing_bytes": differing_bytes,
        "lacked_bytes": missing_bytes,
        "sent_bytes": outcome.frame_bytes,
        "sent_ratio": outcome.frame_bytes / missing_bytes,
        "uncompressed_bytes": outcome.message_bytes,
    }
    if outcome.link_bytes is not None:
        figures |= {"link_bytes": outcome.link_bytes, "link_ratio": outcome.link_bytes / differing_bytes}
        figures["link_lost_segments"] = outcome.lost_segment_count
    for name, requests in (("read", outcome.reads), ("write", outcome.writes)):
        figures[f"{name}s"] = len(requests.latencies_ms) + requests.errors.total()
        if requests.latencies_ms:
            figures[f"{name}_p50_ms"] = percentile(requests.latencies_ms, 0.50)
            figures[f"{name}_p99_ms"] = percentile(requests.latencies_ms, 0.99)
    figures |= {
        "client_errors": outcome.errors.total(),
        "verified_keys": outcome.verification.key_count,
        "wrong_keys": outcome.verification.wrong_count,
    }
    if outcome.conflicts is not None:
        figures |= {
            "lost_writes": outcome.conflicts.lost_count,
            "lost_deletes": outcome.conflicts.lost_delete_count,
            "wrong_histories": outcome.conflicts.wrong_count,
        }
    if outcome.host_load.load_average is not None:
        figures["load_average"] = outcome.host_load.load_average
    if outcome.host_load.cpu_wait_share is not None:
        figures["cpu_wait_share"] = outcome.host_load.cpu_wait_share
    return {name: round(value, 4) for name, value in figures.items()}
