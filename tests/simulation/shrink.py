"""Shrinks a failing seed to a smaller case that violates the same invariant.

This is greedy delta debugging (Zeller, Hildebrandt 2002). It removes faults and then clients, first in halves
and finally one by one, and then halves the number of writes. A step is kept if the same invariant still
fails. Each window and client has its own random generator, so removing one barely affects the rest. The
number of runs is limited, because each may take seconds.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace

from tests.simulation import replay_command
from tests.simulation.case import Case, Report
from tests.simulation.run import run_case

RUNS_MAX = 60


class _Shrinker:
    def __init__(self, report: Report, run: Callable[[Case], Report], runs_max: int) -> None:
        assert report.violation is not None
        self.best = report
        self._invariant = report.violation.invariant
        self._run = run
        self._runs_left = runs_max

    def fails(self, case: Case) -> bool:
        if self._runs_left == 0:
            return False
        self._runs_left -= 1
        report = self._run(case)
        if report.violation is None or report.violation.invariant != self._invariant:
            return False
        self.best = report
        return True

    def minimize(self, numbers: Sequence[int], make: Callable[[Case, tuple[int, ...]], Case]) -> None:
        """Leave out as many of ``numbers`` as possible while the case still fails."""
        kept, size = tuple(numbers), (len(numbers) + 1) // 2
        while size:
            start = 0
            while start < len(kept):
                fewer = kept[:start] + kept[start + size :]
                if self.fails(make(self.best.case, fewer)):
                    kept = fewer
                else:
                    start += size
            size = 0 if size == 1 else (size + 1) // 2


def shrink(report: Report, run: Callable[[Case], Report] = run_case, runs_max: int = RUNS_MAX) -> Report:
    """Return the report of a smaller case with the same violation, or ``report`` if there is none."""
    shrinker = _Shrinker(report, run, runs_max)
    windows = [window.number for window in report.windows]
    shrinker.minimize(windows, lambda case, kept: replace(case, windows=kept))
    shrinker.minimize(range(report.client_count), lambda case, kept: replace(case, clients=kept or (0,)))
    writes = shrinker.best.writes_each
    while writes > 1 and shrinker.fails(replace(shrinker.best.case, writes_each=writes // 2)):
        writes //= 2
    return shrinker.best


def command(case: Case) -> str:
    """The command that replays a case and prints every event."""
    parts = [replay_command("check", case.seed)]
    if case.has_history:
        parts.append("--history")
    if case.is_pinned:
        parts.append("--pinned")
    if case.windows is not None:
        parts.append(f"--windows {_numbers(case.windows)}")
    if case.clients is not None:
        parts.append(f"--clients {_numbers(case.clients)}")
    if case.writes_each is not None:
        parts.append(f"--writes {case.writes_each}")
    return " ".join([*parts, "--trace"])


def _numbers(numbers: tuple[int, ...]) -> str:
    return ",".join(map(str, numbers)) or "none"
