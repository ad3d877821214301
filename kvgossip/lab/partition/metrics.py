"""The name and the format of each figure, which all tables and plots share."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from math import floor, log10
from typing import NamedTuple

Figures = dict[str, float]
"""The metrics of a run, by their names in the JSON output."""
MECHANISM_TITLES = {
    "rumors": "gossip",
    "anti-entropy": "anti-entropy (Merkle tree)",
}
"""What tables and plots call the mechanisms by which the nodes count deliveries."""
PHASE_DESCRIPTIONS = {
    "reconnect_s": "reconnecting",
    "gossip_wait_s": "waiting for the first write",
    "search_s": "waiting for anti-entropy",
    "transfer_s": "transferring the missing writes",
}
"""The phases of a heal, where there is room for more than their titles in ``METRICS``."""
WAITS = ("gossip_wait_s", "search_s")
"""The possible second phases of a heal, of which a run has one."""
SAMPLES_MIN = {"p50": 10, "p99": 200}
"""The samples that a percentile needs. With fewer, the p99 would be little more than the maximum."""
_PARAMETER_TITLES = {
    "split": "nodes on each side",
    "differences": "changed keys",
    "duration": "partition length",
    "pause": "pause between partitions",
    "write-rate": "writes per second",
    "rtt": "round-trip time",
    "loss": "packet loss",
    "fanout": "fan-out",
    "anti-entropy-interval": "anti-entropy interval",
}
_SAMPLE_COUNTS = {"replication": "replication_writes", "read": "reads", "write": "writes"}


class Metric(NamedTuple):
    title: str
    show: Callable[[float], str]


def format_scaled(number: float, unit: str) -> str:
    for prefix in ("", "k", "M"):
        if number < 999.5:
            return f"{number:.3g} {prefix}{unit}"
        number /= 1_000
    return f"{number:.3g} G{unit}"


def format_size(size: float) -> str:
    return format_scaled(size, "B")


def format_seconds(seconds: float) -> str:
    """Show milliseconds below 0.1 s, where a phase may last only one polling interval."""
    return f"{seconds:.3f} s" if seconds < 0.1 else f"{seconds:.2f} s"


def format_count(count: float) -> str:
    """Round to a whole number, except for a median between 0 and 1, which must not read as none."""
    return f"{count:.1g}" if 0 < count < 1 else f"{count:,.0f}"


def format_rate(rate: float, decimals: int = 3) -> str:
    """Add decimals if rounding would leave under two significant digits, so that a rate matches its total."""
    if rate > 0 and round(rate, decimals) != rate:
        decimals = max(decimals, 1 - floor(log10(rate)))
    return f"{rate:.{decimals}f}"


METRICS = {
    "converged_s": Metric("time to converge", format_seconds),
    "reconnect_s": Metric("reconnect", format_seconds),
    "gossip_wait_s": Metric("wait for the first write", format_seconds),
    "search_s": Metric("wait for anti-entropy", format_seconds),
    "transfer_s": Metric("transfer", format_seconds),
    "members_alive_s": Metric("time until all nodes see each other as alive", format_seconds),
    "lacked_bytes": Metric("missing data", format_size),
    "differing_bytes": Metric("differing data", format_size),
    "full_copy_bytes": Metric("all data", format_size),
    "uncompressed_bytes": Metric("traffic", format_size),
    "sent_bytes": Metric("traffic between nodes", format_size),
    "link_bytes": Metric("traffic on the link", format_size),
    "missing_entries": Metric("missing writes", format_count),
    "rumors_entries": Metric("writes healed by gossip", format_count),
    "anti_entropy_entries": Metric("writes healed by anti-entropy", format_count),
    "duplicates": Metric("duplicates", format_count),
    "duplicates_per_missing_entry": Metric("duplicates per missing write", partial(format_rate, decimals=2)),
    "duplicates_per_write": Metric("duplicates per write", format_rate),
    "duplicates_per_write_per_node": Metric("per receiving node", format_rate),
    **{
        f"{kind}_{rank}_ms": Metric(f"{kind} latency, {rank}", "{:.1f} ms".format)
        for kind in _SAMPLE_COUNTS
        for rank in SAMPLES_MIN
    },
    "lost_writes": Metric("lost a conflict", format_count),
    "lost_deletes": Metric("lost deletes", format_count),
}


def capitalized(text: str) -> str:
    """Unlike ``str.capitalize``, keep the capitals of names such as Merkle."""
    return text[:1].upper() + text[1:]


def parameter_title(name: str) -> str:
    return _PARAMETER_TITLES.get(name, name)


def figure_name(mechanism: str, unit: str) -> str:
    return f"{mechanism.replace('-', '_')}_{unit}"


def main_metrics(run: Figures) -> list[str]:
    """Return the names of the time to converge and of the traffic, on the link if there is one."""
    return ["converged_s", "link_bytes" if "link_bytes" in run else "sent_bytes"]


def phases_of(runs: Iterable[Mapping[str, float]]) -> list[str]:
    """Return the names of the phases that occurred in any of the runs, in their order."""
    occurred = {name for run in runs for name in WAITS if run.get(name)}
    return ["reconnect_s", *(name for name in WAITS if name in occurred), "transfer_s"]


def reliable_figures(run: Figures) -> Figures:
    """Return the figures of a run without the percentiles that have too few samples."""
    unreliable = {
        f"{kind}_{rank}_ms"
        for kind, count_name in _SAMPLE_COUNTS.items()
        for rank, count_min in SAMPLES_MIN.items()
        if run.get(count_name, count_min) < count_min
    }
    return {name: value for name, value in run.items() if name not in unreliable}
