"""Saves the results of a sweep as one JSON line per seed, so that it can resume if interrupted.

A *sweep* is one ``kvgossip sim check`` over many random seeds. Failing seeds are not saved, and therefore run
again.
"""

import json
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import NamedTuple

from kvgossip.sim.case import Case, Report
from kvgossip.sim.world.fault import Fault

_SPECIAL = ("case", "windows", "injected", "violation")
"""The fields of ``Report`` that are not plain JSON values. They are saved separately or omitted."""


class SavedResult(NamedTuple):
    """The result of one seed. ``took_s`` is the wall-clock time that it added to the sweep."""

    report: Report
    commit: str
    took_s: float


def save_result(path: Path, saved: SavedResult) -> None:
    """Append the result of a passing seed."""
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
    """The results so far, by seed."""
    return {saved.report.case.seed: saved for saved in _read(path)} if path.exists() else {}


def _read(path: Path) -> Iterator[SavedResult]:
    for text in path.read_text().splitlines():
        line = json.loads(text)
        injected = {Fault(name): count for name, count in line["injected"].items()}
        report = Report(Case(line["seed"]), (), injected=injected, violation=None, **line["report"])
        yield SavedResult(report, line["commit"], line["took_s"])
