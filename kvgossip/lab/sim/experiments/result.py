"""The result of an experiment: one row per setting, with statistics for each metric over all seeds.

Results are stored as JSON, from which all tables and plots are generated. The field names are the JSON keys.
A result records its command and version so that it can be reproduced. All metrics except CPU time are
deterministic, and identical on every machine.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from math import sqrt
from statistics import fmean, median, stdev

Setting = dict[str, int | float | str]

LOW, HIGH = 0.05, 0.95
"""The quantiles that bound the reported range, which contains 90% of the seeds."""


@dataclass(frozen=True, slots=True)
class Sample:
    """Summary statistics of one metric over all seeds."""

    mean: float
    error: float
    """The standard error of the mean."""
    low: float
    high: float
    median: float | None = None
    """Only for experiments that report medians. Tables then show it instead of the mean."""

    @property
    def center(self) -> float:
        return self.mean if self.median is None else self.median


@dataclass(frozen=True, slots=True)
class Curve:
    """A metric over time, sampled every ``step``, with its mean and range over all seeds."""

    step: float
    mean: tuple[float, ...]
    low: tuple[float, ...]
    high: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class ResultRow:
    """The statistics for one setting. ``figures`` contains the scalar metrics, by name."""

    setting: Setting
    seed_count: int
    figures: dict[str, Sample]
    curves: dict[str, Curve] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Result:
    experiment: str
    name: str
    """The base name of its files. An experiment may have several results, such as one per fan-out."""
    command: str
    made_with: str
    """The software versions and the processor, which affect CPU times."""
    date: str
    took_s: float
    rows: tuple[ResultRow, ...]
    tuning: Setting = field(default_factory=dict)
    """For an experiment that can be tuned, the main tunables and any others that were changed."""

    @property
    def label(self) -> str:
        """The heading of its table and its plot."""
        tuning = ", ".join(f"{name}={value}" for name, value in self.tuning.items())
        return f"Simulated, not measured on real nodes. {tuning and f'Tuning: {tuning}'}".rstrip()

    @property
    def shown_figures(self) -> list[str]:
        """The names of the figures that tables and plots may show."""
        return list(self.rows[0].figures)


def summarize(values: Sequence[float], *, with_median: bool = False) -> Sample:
    error = stdev(values) / sqrt(len(values)) if len(values) > 1 else 0.0
    ordered = sorted(values)
    return Sample(
        fmean(values),
        error,
        _quantile(ordered, LOW),
        _quantile(ordered, HIGH),
        median(values) if with_median else None,
    )


def summarize_curves(curves: Sequence[Sequence[float]], step: float) -> Curve:
    """Summarize curves point by point. A run that ended early keeps its last value."""
    length = max(map(len, curves))
    points = [summarize([curve[min(index, len(curve) - 1)] for curve in curves]) for index in range(length)]
    return Curve(
        step,
        tuple(_round(point.mean) for point in points),
        tuple(_round(point.low) for point in points),
        tuple(_round(point.high) for point in points),
    )


def to_json(result: Result) -> str:
    return json.dumps({"is_simulated": True, **asdict(result)}, indent=1) + "\n"


def _quantile(ordered: Sequence[float], share: float) -> float:
    """Return a quantile by the nearest-rank method, without interpolation."""
    return ordered[round(share * (len(ordered) - 1))]


def _round(value: float) -> float:
    """Round to five digits, which is more than a plot shows."""
    return float(f"{value:.5g}")
