"""The tables and the plot of ``python -m bench heal``. A time of None is a timeout."""

import math
import statistics
from collections.abc import Sequence
from pathlib import Path
from textwrap import fill
from typing import TYPE_CHECKING

from bench.harness.environment import Result, describe_machine, mechanism_of
from bench.reporting.comparisons import three_nodes
from bench.reporting.visibility import render_table

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_OVERRUN_S = 0.5
_OVERRUN_SHARE = 0.2
"""A partition is pointed out if it lasted ``_OVERRUN_S`` or this share longer than planned."""
_METHODS = {"iptables": "iptables", "fault_rules": "fault rules", "simulator": "simulator"}
_LIMITS = """\
What this comparison does not show:

- **Equal guarantees.** etcd refuses the minority's writes to stay linearizable, and Redis has one writer. \
Garage runs with weaker quorums than its default, and the stores sync to disk differently.
- **Tuned stores.** All timers are defaults. Where a connection outlives the partition, the time is largely \
TCP's retransmission backoff, which depends on the partition's length. Other lengths give other times.
- **Conflicts and failover.** All keys are new and no key is written on both sides. No leader or primary is \
cut off.
- **Production conditions.** Three nodes share one host's cores and disk, with no latency, loss or client \
load. A cluster holds only the keys of its earlier partitions. Throughput and first copies are not measured.
"""


def median_time(times: Sequence[float | None]) -> float | None:
    median = statistics.median(math.inf if seconds is None else seconds for seconds in times)
    return None if median == math.inf else median


def render_heal(result: Result) -> str:
    """Render the times, the method, each store's version and settings, and the limits of the comparison."""
    parameters = result["parameters"]
    times = [
        f"| {three_nodes(result)} | changed keys | accepts writes | median heal | range"
        " | all values read by |",
        "|---|--:|---|--:|--:|--:|",
        *(_row(point, parameters["timeout_s"]) for point in result["points"]),
    ]
    stores = ["| store | version | settings |", "|---|---|---|"]
    for store, version in parameters["versions"].items():
        stores.append(f"| {store} | {version} | {parameters['settings'][store]} |")
    return "\n\n".join(["\n".join(times), _method(result), "\n".join(stores), _LIMITS])


def render_short_heals(result: Result) -> str:
    """Render each store's median heal by the length of the partition."""
    parameters, points = result["parameters"], result["points"]
    lengths = sorted(set(parameters["partitions_s"]))
    rows = [[three_nodes(result), *(f"after {seconds:g} s" for seconds in lengths)]]
    trials = {point["parameters"]["store"]: point["trials"] for point in points}
    for store, heals in trials.items():
        times = [[each["heal_s"] for each in heals if each["planned_s"] == seconds] for seconds in lengths]
        cells = [format_time(median_time(each), parameters["timeout_s"]) for each in times]
        rows.append([f"{store} {parameters['versions'][store].split()[0]}", *cells])
    caption = (
        f"`{result['command']}`, {_describe_runs(points[0]['runs'] // len(lengths))},"
        f" {points[0]['parameters']['keys']} changed keys."
    )
    return f"{render_table(rows)}\n{caption}{_describe_overruns(trials)}\n"


def render_agreement(result: Result) -> str:
    """Render the median heal by length and method, and how far each prediction is from iptables."""
    parameters, points = result["parameters"], result["points"]
    rows = [[f"partition ({three_nodes(result)})", *_METHODS.values()]]
    largest_s = 0.0
    for point in points:
        real_s, *predicted = (round(point["median"][f"{method}_s"], 2) for method in _METHODS)
        cells = [f"{seconds:.2f} s ({seconds - real_s:+.2f})" for seconds in predicted]
        rows.append([f"{point['parameters']['partition_s']:g} s", f"{real_s:.2f} s", *cells])
        largest_s = max(largest_s, *(abs(seconds - real_s) for seconds in predicted))
    trials = {
        title: [each for point in points for each in point["trials"][method]]
        for method, title in _METHODS.items()
    }
    caption = (
        f"`{result['command']}`, {_describe_runs(points[0]['runs'])}, {parameters['writes_hz']} writes/s."
        f" The differences from iptables, in parentheses, are at most {largest_s:.2f} s."
    )
    return f"{render_table(rows)}\n{caption}{_describe_overruns(trials)}\n"


def draw_heal(result: Result, path: Path) -> None:
    """Draw a panel for each number of keys, with a row for each store. This needs matplotlib."""
    from matplotlib.figure import Figure

    parameters, points = result["parameters"], result["points"]
    sizes = list(dict.fromkeys(point["parameters"]["keys"] for point in points))
    figure = Figure(figsize=(10, 4.4), dpi=120, layout="constrained")
    (panels,) = figure.subplots(1, len(sizes), sharex=True, sharey=True, squeeze=False)
    stores, timeout_s = list(parameters["versions"]), parameters["timeout_s"]
    for axes, keys in zip(panels, sizes, strict=True):
        for point in points:
            if point["parameters"]["keys"] == keys:
                _draw_row(axes, stores.index(point["parameters"]["store"]), point, timeout_s)
        axes.set(title=f"{keys:,} changed keys", xscale="log", xlabel="seconds to heal (logarithmic)")
        axes.xaxis.set_major_formatter("{x:g}")
        axes.axvline(timeout_s, color="gray", linestyle=":")
        axes.grid(axis="x", alpha=0.3)
    labels = []
    for store in stores:
        trials = [
            each for point in points if point["parameters"]["store"] == store for each in point["trials"]
        ]
        labels.append(
            f"{store} {parameters['versions'][store].split()[0]}\nwrites: {describe_writers(store, trials)}"
        )
    fastest_s = min(trial["heal_s"] or timeout_s for point in points for trial in point["trials"])
    panels[0].set_yticks(range(len(stores)), labels)
    panels[0].set(ylim=(len(stores) - 0.5, -0.7), xlim=(min(fastest_s / 2, 0.1), timeout_s * 2))
    figure.suptitle(
        "Measured: time from the end of a partition until every node returns the right values"
        f" for a sample of {parameters['sample_keys']} keys",
        fontsize=11,
    )
    caption = (
        f"Three nodes, one cut off by iptables for {_lengths(result)}; default settings"
        f" (kvgossip: {mechanism_of(result)});"
        f" {parameters['value_bytes']}-byte values. Dots are partitions, bars are medians, and arrows are"
        f" timeouts ({timeout_s:g} s, dotted). {describe_machine(result['environment'])}."
    )
    figure.supxlabel(fill(caption, 150), fontsize="small")
    figure.savefig(path)


def format_time(seconds: float | None, timeout_s: float) -> str:
    if seconds is None:
        return f"over {timeout_s:g} s"
    return f"{seconds:.2f} s" if seconds < 1 else f"{seconds:.1f} s"


def describe_writers(store: str, trials: Sequence[Result]) -> str:
    """Say who accepted writes. In Redis, that is the primary alone, which is on the larger side."""
    larger_side = "primary only" if store == "Redis" else "majority only"
    names = {(True, True): "both sides", (True, False): larger_side, (False, True): "minority only"}
    return " or ".join(sorted({names[each["majority_accepts"], each["minority_accepts"]] for each in trials}))


def _draw_row(axes: Axes, row: int, point: Result, timeout_s: float) -> None:
    color = "tab:blue" if point["parameters"]["store"] == "kvgossip" else "tab:gray"
    trials, median_s = point["trials"], point["median"]["heal_s"]
    for index, trial in enumerate(trials):
        offset = 0.3 * ((index + 0.5) / len(trials) - 0.5)  # keeps equal times apart
        marker = ">" if trial["heal_s"] is None else "o"
        axes.plot(trial["heal_s"] or timeout_s, row + offset, marker, color=color, alpha=0.7)
    position_s = median_s or timeout_s
    axes.vlines(position_s, row - 0.22, row + 0.22, color="black", linewidth=2)
    axes.text(
        position_s,
        row - 0.26,
        format_time(median_s, timeout_s),
        ha="center",
        va="bottom",
        fontsize="small",
        bbox={"color": "white", "pad": 0},
    )


def _row(point: Result, timeout_s: float) -> str:
    times = sorted((trial["heal_s"] for trial in point["trials"]), key=lambda seconds: seconds or math.inf)
    low, high = format_time(times[0], timeout_s), format_time(times[-1], timeout_s)
    verified_s = point["median"]["verified_s"]
    cells = (
        point["parameters"]["store"],
        f"{point['parameters']['keys']:,}",
        describe_writers(point["parameters"]["store"], point["trials"]),
        format_time(point["median"]["heal_s"], timeout_s),
        "–" if low == high else f"{low} to {high}",
        "–" if verified_s is None else format_time(verified_s, timeout_s),
    )
    return f"| {' | '.join(cells)} |"


def _method(result: Result) -> str:
    parameters = result["parameters"]
    sentences = [
        f"`{result['command']}`. One of three nodes is cut off for {_lengths(result)}.",
        "The changed keys are divided among the sides that accept writes, so all of them cross the heal.",
        f"One node that is behind is polled for one key every {parameters['poll_s'] * 1_000:g} ms, or every"
        f" {parameters['poll_share']:.0%} of the elapsed time if that is longer. The heal ends when"
        f" all nodes return the right values for a sample of {parameters['sample_keys']} keys.",
        "Then every value is read at every node, and a wrong one extends the heal until it is right.",
        "The last column, a median that includes this reading, is an upper bound.",
        f"With up to {parameters['concurrent_keys_max']} keys, the stores run at the same time, so their"
        " writes, heals and restarts after a timeout can overlap. With more, each store runs alone.",
    ]
    for point in result["points"]:
        if late := _overruns(point["trials"]):
            store, keys = point["parameters"]["store"], point["parameters"]["keys"]
            sentences.append(
                f"Writing {keys:,} keys to {store} extended {len(late)} of its partitions,"
                f" by up to {max(late):.1f} s."
            )
    return " ".join(sentences)


def _overruns(trials: Sequence[Result]) -> list[float]:
    return [
        seconds
        for each in trials
        if (seconds := each["partition_s"] - each["planned_s"])
        > min(_OVERRUN_S, _OVERRUN_SHARE * each["planned_s"])
    ]


def _describe_overruns(trials: dict[str, list[Result]]) -> str:
    return "".join(
        f" With {title}, {len(late)} of {len(heals)} partitions lasted up to {max(late):.1f} s too long."
        for title, heals in trials.items()
        if (late := _overruns(heals))
    )


def _describe_runs(count: int) -> str:
    return "one run" if count == 1 else f"medians of {count} runs"


def _lengths(result: Result) -> str:
    *others, last = (f"{seconds:.1f}" for seconds in result["parameters"]["partitions_s"])
    return f"{', '.join(others)} and {last} s" if others else f"{last} s"
