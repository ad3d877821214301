"""What an experiment found: a row for each setting, with every figure's mean, error and band over the seeds.

The command that runs an experiment writes its result as JSON. Tables and plots are made from that alone. It
names the command and the version, so that anybody can repeat it: figures are in simulated time and the same
on every machine, except the seconds of processor time.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from math import sqrt
from statistics import fmean, median, stdev
from typing import Any

from kvgossip.errors import KvGossipError


class ResultError(KvGossipError):
    """A file is not the result of an experiment, or a result lacks what a text speaks of."""


Setting = dict[str, int | float | str]

LOW, HIGH = 0.05, 0.95
"""The band: nine of ten seeds are in it."""


@dataclass(frozen=True, slots=True)
class Sample:
    """One figure over all seeds."""

    mean: float
    error: float
    """The standard error of the mean."""
    low: float
    high: float
    median: float | None = None
    """Only for experiments that report medians. Tables then show it instead of the mean."""


@dataclass(frozen=True, slots=True)
class Curve:
    """One figure over time, ``step`` apart: the mean over the seeds and the band."""

    step: float
    mean: tuple[float, ...]
    low: tuple[float, ...]
    high: tuple[float, ...]


@dataclass(frozen=True, slots=True)
class ResultRow:
    setting: Setting
    seed_count: int
    figures: dict[str, Sample]
    curves: dict[str, Curve] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Result:
    experiment: str
    name: str
    """The name of its files: an experiment may have several results, such as one for each fan-out."""
    command: str
    made_with: str
    """The versions and the processor, on which the seconds depend."""
    date: str
    took_s: float
    rows: tuple[ResultRow, ...]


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
    """Sum up curves point by point. A run that ended early keeps its last value."""
    length = max(map(len, curves))
    points = [summarize([curve[min(index, len(curve) - 1)] for curve in curves]) for index in range(length)]
    return Curve(
        step,
        tuple(_round(point.mean) for point in points),
        tuple(_round(point.low) for point in points),
        tuple(_round(point.high) for point in points),
    )


def to_json(result: Result) -> str:
    return json.dumps(asdict(result), indent=1) + "\n"


def from_json(text: str) -> Result:
    """Raises ``ResultError``."""
    try:
        return _from_document(json.loads(text))
    except (ValueError, KeyError, TypeError):
        raise ResultError("it is no result of an experiment: remove it, or make it again") from None


def _from_document(raw: Any) -> Result:
    rows = tuple(
        ResultRow(
            row["setting"],
            row["seed_count"],
            {name: Sample(**sample) for name, sample in row["figures"].items()},
            {
                name: Curve(curve["step"], *(tuple(curve[part]) for part in ("mean", "low", "high")))
                for name, curve in row["curves"].items()
            },
        )
        for row in raw["rows"]
    )
    return Result(
        raw["experiment"], raw["name"], raw["command"], raw["made_with"], raw["date"], raw["took_s"], rows
    )


def _quantile(ordered: Sequence[float], share: float) -> float:
    """The nearest rank: a value that was seen."""
    return ordered[round(share * (len(ordered) - 1))]


def _round(value: float) -> float:
    """Round to five digits, which is more than a plot shows."""
    return float(f"{value:.5g}")
