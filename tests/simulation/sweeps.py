"""Sums up a *sweep*, one ``simulation check`` over many seeds, to show what it has covered.

``Totals.summary`` returns JSON, from which ``page`` generates ``reports/seeds.md``. After the heal of the
core and that of all nodes, ``settled_s`` is the time until Merkle roots and node clocks agree, and
``reads_s`` the time until reads do. ``crossings`` is how often a write was sent into each other zone, ideally
once.
"""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import NamedTuple

from tests.simulation.case import Case, Report
from tests.simulation.world.fault import Fault

Summary = dict[str, object]

_PAGE = """# Results of a seed sweep

`python -m tests.simulation check` simulates whole clusters. The replica and the codec are the production
code, while the network, disks, clocks and operators are simulated. A seed determines everything: the nodes,
their settings, the clients and the faults.

A run goes through several bursts of writes and faults. A connected core of nodes is then healed, and must
converge while the rest stays broken. Finally everything is healed, and all nodes must converge.
Invariant checkers verify the store's guarantees throughout (`docs/internals/testing.md`).

Each run starts with 3 to 10 nodes. It has at least 500 writes to at most 50 keys, at least three kinds of
fault, and at least five simulated minutes. A run that falls short of these minimums fails.
"""

_LABELS = {
    "concurrent": "concurrent writes",
    "conditional": "conditional writes",
    "deletes of a value": "deletes of an existing value",
    "on a node alone": "writes on an isolated node",
    "erased by an operator": "writes erased by an operator",
    "exchanges broken half way": "interrupted anti-entropy rounds",
}
"""Display labels for the counts whose JSON names are not self-explanatory."""


class Totals:
    def __init__(self) -> None:
        self.seed_count = 0
        self.failed_seeds: list[int] = []
        self.injected: Counter[Fault] = Counter()
        self.seeds_with: Counter[Fault] = Counter()
        self.nodes: Counter[int] = Counter()
        self._counts: Counter[str] = Counter()
        self._simulated_s = 0.0
        self._core_s: list[float] = []
        self._settled_s: list[float] = []
        self._core_reads_s: list[float] = []
        self._reads_s: list[float] = []
        self._zoned_count = 0
        self._crossings: list[float] = []

    @property
    def failed_count(self) -> int:
        return len(self.failed_seeds)

    def add(self, report: Report) -> None:
        self.seed_count += 1
        if report.violation is not None:
            self.failed_seeds.append(report.case.seed)
        self.injected.update(report.injected)
        self.seeds_with.update(report.injected.keys())
        self.nodes[report.node_count] += 1
        self._simulated_s += report.simulated_s
        self._core_s.append(report.core_settled_s)
        self._settled_s.append(report.settled_s)
        if report.core_reads_s is not None and report.reads_s is not None:
            self._core_reads_s.append(report.core_reads_s)
            self._reads_s.append(report.reads_s)
        self._zoned_count += report.zone_count > 0
        if report.crossings is not None:
            self._crossings.append(round(report.crossings, 2))
        self._counts["writes"] += report.operation_count
        self._counts["concurrent"] += report.concurrent_count
        self._counts["conditional"] += report.conditional_count
        self._counts["deletes of a value"] += report.covering_delete_count
        self._counts["on a node alone"] += report.alone_count
        self._counts["erased by an operator"] += report.erased_count
        self._counts["reads"] += report.read_count
        self._counts["exchanges broken half way"] += report.broken_exchange_count

    def text(self, real_s: float) -> str:
        """A summary in a few lines. ``real_s``: how long the sweep took."""
        faults = ", ".join(
            f"{fault.value} {self.injected[fault]} in {self.seeds_with[fault]}"
            for fault in Fault
            if self.injected[fault]
        )
        counts = ", ".join(f"{count} {name}" for name, count in self._counts.items())
        untested = [fault.value for fault in Fault if not self.seeds_with[fault]]
        crossings = _format_quantiles(_quantiles(self._crossings)) if self._crossings else "not measured"
        hours = self._simulated_s / 3_600
        return (
            f"injected, in how many seeds: {faults or 'nothing'}\n"
            f"untested, because no seed reached them: {', '.join(untested) or 'none'}\n"
            f"{counts}\n"
            f"{self._zoned_count} of {self.seed_count} seeds had zones;"
            f" crossings of a write into each other zone in steady state: {crossings}\n"
            f"seconds after the heal of the core: {_agreement(self._core_s, self._core_reads_s)}\n"
            f"seconds after the heal of all: {_agreement(self._settled_s, self._reads_s)}\n"
            f"{hours:.1f} simulated hours, {self._simulated_s / max(real_s, 0.001):.0f} in one of real time\n"
            f"{self.seed_count - self.failed_count} of {self.seed_count} seeds passed every check"
        )

    def summary(self, command: str, environment: Summary, real_s: float) -> Summary:
        """Return the totals as JSON. ``environment`` describes the machine and the commit."""
        samples = {"core_reads_s": self._core_reads_s, "reads_s": self._reads_s, "crossings": self._crossings}
        return {
            "command": command,
            "environment": environment,
            "seeds": self.seed_count,
            "broken": self.failed_seeds,
            "nodes": {str(count): self.nodes[count] for count in sorted(self.nodes)},
            "simulated_s": round(self._simulated_s, 1),
            "real_s": round(real_s, 1),
            "counts": dict(self._counts),
            "faults": {
                fault.value: {"injected": self.injected[fault], "seeds": self.seeds_with[fault]}
                for fault in Fault
            },
            "core_settled_s": _quantiles(self._core_s),
            "settled_s": _quantiles(self._settled_s),
            "seeds_with_zones": self._zoned_count,
            **{name: _quantiles(values) for name, values in samples.items() if values},
        }


def page(summary: Summary) -> str:
    environment, nodes = _as_dict(summary["environment"]), _as_dict(summary["nodes"])
    simulated_s, real_s = _as_number(summary["simulated_s"]), _as_number(summary["real_s"])
    core, settled = _format_quantiles(summary["core_settled_s"]), _format_quantiles(summary["settled_s"])
    failed_seeds = summary["broken"]
    assert isinstance(failed_seeds, list)
    seeds = _as_number(summary["seeds"])
    sizes = ", ".join(f"{seed_count} with {size}" for size, seed_count in nodes.items())
    lines = [
        _PAGE,
        f"`{summary['command']}`, {', '.join(f'{name} {value}' for name, value in environment.items())}:",
        "",
        f"* **{seeds - len(failed_seeds):.0f} of {seeds:.0f} seeds passed every check.**"
        + (f" Failing seeds: {', '.join(map(str, failed_seeds))}." if failed_seeds else ""),
        f"* The sweep simulated {simulated_s / 3_600:.1f} hours in {real_s / 3_600:.2f} hours,"
        f" which is {simulated_s / max(real_s, 1):.0f} times real time.",
        f"* Seeds by cluster size: {sizes} nodes.",
        f"* Simulated seconds until the core converged after it was healed: {core}.",
        f"* Simulated seconds until all nodes converged after the final heal: {settled}.",
        *_optional_lines(summary),
        "",
        "| workload | count |",
        "|---|---|",
        *(f"| {_LABELS.get(name, name)} | {count} |" for name, count in _as_dict(summary["counts"]).items()),
        "",
        "| fault | times it took effect | seeds affected |",
        "|---|---|---|",
    ]
    for name, fault in _as_dict(summary["faults"]).items():
        counts = _as_dict(fault)
        seeds_with = counts["seeds"] or "**untested**"
        lines.append(f"| {name} | {counts['injected']} | {seeds_with} |")
    return "\n".join([*lines, ""])


def _optional_lines(summary: Summary) -> list[str]:
    """The lines for figures that the sweeps of older versions lack."""
    lines = []
    if "core_reads_s" in summary:
        lines += [
            "* Converged means that Merkle roots and node clocks agree. Reads agree sooner if the nodes"
            " differ only in tombstones,\n  expired values or clocks.",
            "* Simulated seconds until reads agreed in the core:"
            f" {_format_quantiles(summary['core_reads_s'])}.",
            f"* Simulated seconds until reads agreed on all nodes: {_format_quantiles(summary['reads_s'])}.",
        ]
    if summary.get("seeds_with_zones"):
        lines.append(
            f"* Seeds with two or three zones, connected by slow links: {summary['seeds_with_zones']}."
        )
    if "crossings" in summary:
        crossings = _format_quantiles(summary["crossings"])
        lines.append(
            f"* Mean crossings of a write into each other zone in steady state, by seed: {crossings}."
        )
    return lines


def _agreement(roots_s: list[float], reads_s: list[float]) -> str:
    reads = _format_quantiles(_quantiles(reads_s)) if reads_s else "not measured"
    return f"roots agree: {_format_quantiles(_quantiles(roots_s))}; reads agree: {reads}"


def _quantiles(values: list[float]) -> dict[str, float]:
    ordered = sorted(values) or [0.0]
    last = len(ordered) - 1
    return {"median": ordered[last // 2], "p99": ordered[last * 99 // 100], "greatest": ordered[last]}


def _format_quantiles(quantiles: object) -> str:
    return ", ".join(f"{name} {value}" for name, value in _as_dict(quantiles).items())


def _as_dict(value: object) -> dict[str, object]:
    assert isinstance(value, dict)
    return value


def _as_number(value: object) -> float:
    assert isinstance(value, int | float)
    return value


# -- saved results


_SPECIAL = ("case", "windows", "injected", "violation")
"""The fields of ``Report`` that are not plain JSON values. They are saved separately or omitted."""


class SavedResult(NamedTuple):
    """The result of one seed. ``took_s`` is the wall-clock time that it added to the sweep."""

    report: Report
    commit: str
    took_s: float


def save_result(path: Path, saved: SavedResult) -> None:
    """Append a passing seed as one JSON line, so that an interrupted sweep need not run it again."""
    report = saved.report
    assert report.violation is None
    scalars = {
        field.name: getattr(report, field.name) for field in fields(Report) if field.name not in _SPECIAL
    }
    injected = {fault.value: count for fault, count in report.injected.items()}
    line = {"seed": report.case.seed, "commit": saved.commit, "took_s": saved.took_s, "injected": injected}
    with path.open("a") as file:
        file.write(json.dumps(line | {"report": scalars}) + "\n")


def load_results(path: Path) -> dict[int, SavedResult]:
    return {saved.report.case.seed: saved for saved in _read(path)} if path.exists() else {}


def _read(path: Path) -> Iterator[SavedResult]:
    for text in path.read_text().splitlines():
        line = json.loads(text)
        injected = {Fault(name): count for name, count in line["injected"].items()}
        report = Report(Case(line["seed"]), (), injected=injected, violation=None, **line["report"])
        yield SavedResult(report, line["commit"], line["took_s"])
