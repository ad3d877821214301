"""Sweeps: one experiment over many settings and seeds, in this process or in an ``Executor``.

A run is a function of its setting and seed alone, so the order in which runs end changes nothing.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field
from functools import partial

from kvgossip.lab.sim.experiments.result import ResultRow, Setting, summarize, summarize_curves


@dataclass(frozen=True, slots=True)
class Measurement:
    """The measurements of one seed. All seeds of a setting must report the same names."""

    metrics: dict[str, float]
    curves: dict[str, Sequence[float]] = field(default_factory=dict)
    curve_step: float = 1.0
    """The time between two points of each of the ``curves``, in the unit of the plot's time axis."""
    wants_medians: bool = False


Run = Callable[[Setting, int], Measurement]
"""Must be a module-level function, so that it can be pickled for another process."""


@dataclass(frozen=True, slots=True)
class Task:
    setting: Setting
    seeds: range


def sweep(run: Run, tasks: Iterable[Task], pool: Executor | None = None) -> Iterator[ResultRow]:
    """Run all seeds of each task, and yield one row per task in order."""
    for task in tasks:
        run_seed = partial(run, task.setting)
        outcomes = list(map(run_seed, task.seeds) if pool is None else pool.map(run_seed, task.seeds))
        yield make_row(task.setting, outcomes)


def make_row(setting: Setting, outcomes: Sequence[Measurement]) -> ResultRow:
    first = outcomes[0]
    metrics = {
        name: summarize([o.metrics[name] for o in outcomes], with_median=first.wants_medians)
        for name in first.metrics
    }
    curves = {
        name: summarize_curves([o.curves[name] for o in outcomes], first.curve_step) for name in first.curves
    }
    return ResultRow(setting, len(outcomes), metrics, curves)
