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


class Kept(NamedTuple):
    """``took_s``: how much longer the sweep took for it."""

    report: Report
    commit: str
    took_s: float


def keep(path: Path, kept: Kept) -> None:
    """Add the result of a seed that kept every promise."""
    report = kept.report
    assert report.violation is None
    plain = {
        field.name: getattr(report, field.name) for field in fields(Report) if field.name not in _SPECIAL
    }
    injected = {fault.value: count for fault, count in report.injected.items()}
    line = {"seed": report.case.seed, "commit": kept.commit, "took_s": kept.took_s, "injected": injected}
    with path.open("a") as file:
        file.write(json.dumps(line | {"report": plain}) + "\n")


def read_kept(path: Path) -> dict[int, Kept]:
    """The results so far, by seed."""
    return {kept.report.case.seed: kept for kept in _read(path)} if path.exists() else {}


def _read(path: Path) -> Iterator[Kept]:
    for text in path.read_text().splitlines():
        line = json.loads(text)
        injected = {Fault(name): count for name, count in line["injected"].items()}
        report = Report(Case(line["seed"]), (), injected=injected, violation=None, **line["report"])
        yield Kept(report, line["commit"], line["took_s"])
