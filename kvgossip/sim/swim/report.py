"""The report on membership: every experiment at full size over many seeds, with figures and pictures.

``run_plan`` makes the JSON from which ``text`` writes the page and ``draw`` its pictures, all beside it.
"""

import json
from collections.abc import Callable
from concurrent.futures import Executor
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from kvgossip import __version__
from kvgossip.sim.swim.bounds import Series, churn, flap, one_way
from kvgossip.sim.swim.runner import EXPERIMENTS, Outcome, run

FOLDER = "docs/simulation"
RESULTS, REPORT = f"{FOLDER}/members.json", f"{FOLDER}/members.md"


@dataclass(frozen=True, slots=True)
class Row:
    """An experiment, its sizes and how many seeds of it."""

    experiment: str
    seeds: int
    sizes: tuple[tuple[str, int], ...] = ()

    @property
    def command(self) -> str:
        sizes = "".join(f" --{name} {value}" for name, value in self.sizes)
        return f"kvgossip sim members {self.experiment}{sizes} --seeds {self.seeds}"


PLAN: tuple[Row, ...] = (
    Row("loss", 100, (("nodes", 10), ("percent", 50), ("seconds", 30))),
    Row("loss", 1, (("nodes", 100), ("percent", 5), ("seconds", 3_600))),
    Row("crash", 100, (("nodes", 10),)),
    Row("crash", 20, (("nodes", 100),)),
    Row("crash", 3, (("nodes", 1_000),)),
    Row("freeze", 40, (("nodes", 10),)),
    Row("partition", 40, (("nodes", 24),)),
    Row("hearsay", 40),
    Row("rejoin", 100),
    Row("join", 10, (("nodes", 24),)),
    Row("join", 3, (("nodes", 100),)),
    Row("mass_join", 10, (("nodes", 30),)),
    Row("mass_join", 2, (("nodes", 100),)),
    Row("zones", 20, (("nodes", 24),)),
    Row("flap", 5, (("nodes", 10), ("seconds", 300))),
    Row("one_way", 5, (("nodes", 10), ("seconds", 300))),
    Row("churn", 5, (("nodes", 10), ("seconds", 300))),
    Row("churn", 2, (("nodes", 100), ("seconds", 300))),
    Row("traffic", 5, (("nodes", 10),)),
    Row("traffic", 3, (("nodes", 100),)),
    Row("traffic", 1, (("nodes", 1_000), ("seconds", 30))),
    Row("busy", 5, (("nodes", 10),)),
    Row("busy", 1, (("nodes", 100),)),
)


def run_plan(pool: Executor, say: Callable[[str], None]) -> dict[str, object]:
    """Run all rows. Returns the least, median and greatest of each figure, and the series of the pictures."""
    rows = []
    for row in PLAN:
        outcomes = list(pool.map(_run, [(row, seed) for seed in range(row.seeds)]))
        rows.append(_summary(row, outcomes))
        say(line(row.command, outcomes))
    pictures = {"flap": _picture(flap, 10), "one_way": _picture(one_way, 10), "churn": _picture(churn, 100)}
    return {"version": __version__, "rows": rows, "pictures": pictures}


def line(what: str, outcomes: list[Outcome]) -> str:
    """One line for a terminal: how many seeds kept every promise, and the medians."""
    kept = [outcome for outcome in outcomes if outcome.violation is None]
    figures = "; ".join(f"{name} {_number(values[1])}" for name, values in _spans(kept).items())
    return f"{what}: {len(kept)} of {len(outcomes)} seeds kept every promise; {figures}"


def write(results: dict[str, object], folder: Path) -> None:
    (folder / FOLDER).mkdir(parents=True, exist_ok=True)
    (folder / RESULTS).write_text(json.dumps(results, indent=1) + "\n")
    (folder / REPORT).write_text(text(results))
    draw(results, folder / FOLDER)


def text(results: dict[str, object]) -> str:
    """``docs/simulation/members.md``."""
    lines = [
        "# Membership experiments",
        "",
        "The membership simulator (`kvgossip/sim/swim`) runs the production membership protocol and codec",
        "in simulated time, with the default (LAN) settings. Each section states what its experiment checks,",
        "and [mutants](mutants.md) confirm that the checks detect bugs. The tables give the minimum, median",
        "and maximum over all seeds. `kvgossip sim members --report` generates this page.",
        "",
        "The simulator makes three simplifications: nodes skip the `Hello` message, a cluster starts with",
        "complete and identical member tables, and byte counts exclude WebSocket, TCP and IP overhead. A",
        "frame takes 0.1 to 2 ms, plus 40 ms between zones.",
        "",
    ]
    rows = results["rows"]
    assert isinstance(rows, list)
    said = ""
    for row in rows:
        if row["experiment"] != said:
            said = row["experiment"]
            about = (EXPERIMENTS[said].__doc__ or "").split("\n\n")[0]
            lines += [f"## {said.replace('_', ' ')}", "", " ".join(about.split()), ""]
        lines += [f"`{row['command']}`: {row['kept']} of {row['seeds']} seeds passed.", ""]
        lines += ["| metric | min | median | max |", "|---|---|---|---|"]
        for name, values in row["figures"].items():
            least, middle, most = map(_number, values)
            lines.append(f"| {name} | {least} | **{middle}** | {most} |")
        lines.append("")
        if said in ("flap", "one_way", "churn") and row is [r for r in rows if r["experiment"] == said][-1]:
            lines += [f"![{said.replace('_', ' ')} over time](members-{said}.png)", ""]
    return "\n".join(lines)


def draw(results: dict[str, object], folder: Path) -> None:
    """Draw the pictures. Needs matplotlib, which comes with the extra ``plots``."""
    from matplotlib.figure import Figure

    pictures = results["pictures"]
    assert isinstance(pictures, dict)
    for name, series in pictures.items():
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
        axes[0].set_title(f"{name.replace('_', ' ')}, seed 0", fontsize=10)
        axes[-1].set_xlabel("simulated seconds")
        figure.savefig(folder / f"members-{name}.png", dpi=80, metadata={"Software": None})


def _run(given: tuple[Row, int]) -> Outcome:
    row, seed = given
    return run(row.experiment, seed, **dict(row.sizes))


def _summary(row: Row, outcomes: list[Outcome]) -> dict[str, object]:
    kept = [outcome for outcome in outcomes if outcome.violation is None]
    broken = [f"seed {o.seed}: {o.violation}" for o in outcomes if o.violation is not None]
    return {
        "experiment": row.experiment,
        "command": row.command,
        "seeds": len(outcomes),
        "kept": len(kept),
        "broken": broken,
        "figures": _spans(kept),
    }


def _spans(outcomes: list[Outcome]) -> dict[str, tuple[float, float, float]]:
    """By figure: least, median, greatest."""
    if not outcomes:
        return {}
    spans = {}
    for name in outcomes[0].figures:
        values = [outcome.figures[name] for outcome in outcomes]
        spans[name] = (min(values), median(values), max(values))
    return spans


def _picture(experiment: Callable[..., object], nodes: int) -> dict[str, list[float]]:
    series = Series()
    experiment(0, nodes, 300, series=series)
    return {name: [round(value, 1) for value in values] for name, values in asdict(series).items()}


def _number(value: float) -> str:
    return f"{value:,.0f}" if value == int(value) or value >= 100 else f"{value:.3g}"
