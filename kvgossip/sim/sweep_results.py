"""The results of a sweep, a JSON line for each seed, so that a long one can go on where it was interrupted.

Seeds that broke a promise are not kept: they have to be run again.
"""

import json
from collections.abc import Iterator
from dataclasses import fields
from pathlib import Path
from typing import NamedTuple

from kvgossip.sim.run import Case, Report
from kvgossip.sim.world.fault import Fault

_SPECIAL = ("case", "windows", "injected", "violation")


class SavedResult(NamedTuple):
    """``took_s``: how much longer the sweep took for it."""

    report: Report
    commit: str
    took_s: float


def save_result(path: Path, saved: SavedResult) -> None:
    """Add the result of a seed that kept every promise."""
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
