"""Generates the membership report by running every experiment at full size over many seeds.

In the JSON, ``kept`` is the number of seeds that passed, ``broken`` lists the failures, ``figures`` holds the
metrics, and ``pictures`` the time series to plot.
"""

import json
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from kvgossip import __version__
from tests.simulation.experiment_runner import MEMBER_EXPERIMENTS, ExperimentOutcome, run_experiment
from tests.simulation.swim.bounds import Series, churn, flap, one_way

DIRECTORY = "reports"
RESULTS, REPORT = f"{DIRECTORY}/members.json", f"{DIRECTORY}/members.md"


@dataclass(frozen=True, slots=True)
class PlannedExperiment:
    experiment: str
    seeds: int
    sizes: tuple[tuple[str, int], ...] = ()

    @property
    def command(self) -> str:
        sizes = "".join(f" --{name} {value}" for name, value in self.sizes)
        return f"python -m tests.simulation members {self.experiment}{sizes} --seeds {self.seeds}"


PLAN: tuple[PlannedExperiment, ...] = (
    PlannedExperiment("loss", 100, (("nodes", 10), ("percent", 50), ("seconds", 30))),
    PlannedExperiment("loss", 1, (("nodes", 100), ("percent", 5), ("seconds", 3_600))),
    PlannedExperiment("crash", 100, (("nodes", 10),)),
    PlannedExperiment("crash", 20, (("nodes", 100),)),
    PlannedExperiment("crash", 3, (("nodes", 1_000),)),
    PlannedExperiment("freeze", 40, (("nodes", 10),)),
    PlannedExperiment("partition", 40, (("nodes", 24),)),
    PlannedExperiment("hearsay", 40),
    PlannedExperiment("rejoin", 100),
    PlannedExperiment("join", 10, (("nodes", 24),)),
    PlannedExperiment("join", 3, (("nodes", 100),)),
    PlannedExperiment("mass_join", 10, (("nodes", 30),)),
    PlannedExperiment("mass_join", 2, (("nodes", 100),)),
    PlannedExperiment("zones", 20, (("nodes", 24),)),
    PlannedExperiment("flap", 5, (("nodes", 10), ("seconds", 300))),
    PlannedExperiment("one_way", 5, (("nodes", 10), ("seconds", 300))),
    PlannedExperiment("churn", 5, (("nodes", 10), ("seconds", 300))),
    PlannedExperiment("churn", 2, (("nodes", 100), ("seconds", 300))),
    PlannedExperiment("traffic", 5, (("nodes", 10),)),
    PlannedExperiment("traffic", 3, (("nodes", 100),)),
    PlannedExperiment("traffic", 1, (("nodes", 1_000), ("seconds", 30))),
    PlannedExperiment("busy", 5, (("nodes", 10),)),
    PlannedExperiment("busy", 1, (("nodes", 100),)),
)


def run_plan(pool: Executor, log: Callable[[str], None]) -> dict[str, object]:
    """Run ``PLAN``. Return each metric's minimum, median and maximum, and the series to plot."""
    rows = []
    for row in PLAN:
        outcomes = list(pool.map(_run, [(row, seed) for seed in range(row.seeds)]))
        rows.append(_summary(row, outcomes))
        log(format_line(row.command, outcomes))
    plots = {
        "flap": _time_series(flap, 10),
        "one_way": _time_series(one_way, 10),
        "churn": _time_series(churn, 100),
    }
    return {"is_simulated": True, "version": __version__, "rows": rows, "pictures": plots}


def format_line(label: str, outcomes: list[ExperimentOutcome]) -> str:
    passed = [outcome for outcome in outcomes if outcome.violation is None]
    metrics = "; ".join(
        f"{name} {_format_number(values[1])}" for name, values in _metric_ranges(passed).items()
    )
    return f"{label}: {len(passed)} of {len(outcomes)} seeds passed every check; {metrics} (simulated)"


def write(results: dict[str, object], directory: Path) -> None:
    (directory / DIRECTORY).mkdir(parents=True, exist_ok=True)
    (directory / RESULTS).write_text(json.dumps(results, indent=1) + "\n")
    (directory / REPORT).write_text(format_report(results))
    draw_plots(results, directory / DIRECTORY)


def format_report(results: dict[str, object]) -> str:
    lines = [
        "# Membership experiments",
        "",
        "The simulator in `tests/simulation/swim` runs the production membership protocol and codec",
        "in simulated time, with the default (LAN) settings. Each section states what its experiment checks,",
        "and mutants confirm that the checks detect bugs. The tables give the minimum, median",
        "and maximum over all seeds. `python -m tests.simulation members --report` generates this page.",
        "",
        "The simulator makes three simplifications: nodes skip the `Hello` message, a cluster starts with",
        "complete and identical member tables, and byte counts exclude WebSocket, TCP and IP overhead. A",
        "frame takes 0.1 to 2 ms, plus 40 ms between zones.",
        "",
    ]
    rows = results["rows"]
    assert isinstance(rows, list)
    section = ""
    for row in rows:
        if row["experiment"] != section:
            section = row["experiment"]
            description = (MEMBER_EXPERIMENTS[section].__doc__ or "").split("\n\n")[0]
            lines += [f"## {section.replace('_', ' ')}", "", " ".join(description.split()), ""]
        lines += [f"`{row['command']}`: {row['kept']} of {row['seeds']} seeds passed.", ""]
        lines += ["| simulated metric | min | median | max |", "|---|---|---|---|"]
        for name, values in row["figures"].items():
            minimum, middle, maximum = map(_format_number, values)
            lines.append(f"| {name} | {minimum} | **{middle}** | {maximum} |")
        lines.append("")
        # Show an experiment's plot once, after the last of its tables.
        if (
            section in ("flap", "one_way", "churn")
            and row is [r for r in rows if r["experiment"] == section][-1]
        ):
            lines += [f"![{section.replace('_', ' ')} over time](members-{section}.png)", ""]
    return "\n".join(lines)


def draw_plots(results: dict[str, object], directory: Path) -> None:
    """Draw the time series. Needs matplotlib, which the ``plots`` extra installs."""
    from matplotlib.figure import Figure

    plots = results["pictures"]
    assert isinstance(plots, dict)
    for name, series in plots.items():
        figure = Figure(figsize=(7, 4.5), layout="constrained")
        axes = figure.subplots(3, 1, sharex=True)
        for axis, (field, label) in zip(
            axes,
            (
                ("incarnation", "highest incarnation"),
                ("news", "longest update queue"),
                ("bytes_per_s", "bytes/s per node"),
            ),
            strict=True,
        ):
            axis.plot(range(1, len(series[field]) + 1), series[field], linewidth=0.8)
            axis.set_ylabel(label, fontsize=8)
            axis.set_ylim(bottom=0)
            axis.grid(visible=True, linewidth=0.3)
        axes[0].set_title(f"{name.replace('_', ' ')}, simulated, seed 0", fontsize=10)
        axes[-1].set_xlabel("simulated seconds")
        figure.savefig(directory / f"members-{name}.png", dpi=80, metadata={"Software": None})


def _run(job: tuple[PlannedExperiment, int]) -> ExperimentOutcome:
    row, seed = job
    return run_experiment(row.experiment, seed, **dict(row.sizes))


def _summary(row: PlannedExperiment, outcomes: list[ExperimentOutcome]) -> dict[str, object]:
    passed = [outcome for outcome in outcomes if outcome.violation is None]
    failures = [f"seed {o.seed}: {o.violation}" for o in outcomes if o.violation is not None]
    return {
        "experiment": row.experiment,
        "command": row.command,
        "seeds": len(outcomes),
        "kept": len(passed),
        "broken": failures,
        "figures": _metric_ranges(passed),
    }


def _metric_ranges(outcomes: list[ExperimentOutcome]) -> dict[str, tuple[float, float, float]]:
    if not outcomes:
        return {}
    ranges = {}
    for name in outcomes[0].metrics:
        values = [outcome.metrics[name] for outcome in outcomes]
        ranges[name] = (min(values), median(values), max(values))
    return ranges


def _time_series(experiment: Callable[..., object], nodes: int) -> dict[str, list[float]]:
    series = Series()
    experiment(0, nodes, 300, series=series)
    return {name: [round(value, 1) for value in values] for name, values in asdict(series).items()}


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if value == int(value) or value >= 100 else f"{value:.3g}"
