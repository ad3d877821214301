"""Push-sum values: the mass that nodes exchange, and the cluster-wide estimates derived from it.

Source: Kempe, Dobra, Gehrke, "Gossip-Based Computation of Aggregate Information" (2003).
``replica/health/aggregation.py`` describes the algorithm, in which count / weight converges to the number of
nodes. The minimum and maximum of each metric are gossiped with the mass.

Invariant: each sum lies between count * minimum and count * maximum. Mass that violates this is rejected. The
same bounds limit the error that lost mass causes.
"""

from dataclasses import dataclass, fields
from math import isfinite

from kvgossip.errors import EncodingError
from kvgossip.model.member import METRIC_VALUE_MAX, Load

METRICS = tuple(field.name for field in fields(Load))
COUNT_MAX = float(1 << 20)
"""Upper bound on the count and weight of a mass, far above the size of any cluster."""
MASS_MIN = 2.0**-500
"""The smallest valid mass, which keeps ratios finite. An epoch has too few rounds to fall below it."""
ERROR_MAX = 1e9
"""Cap on the reported error, so that even a useless estimate has a finite one."""
_ROUNDING = 1e-9
"""The relative error allowed for rounding: a thousand halvings and additions cause less."""


@dataclass(frozen=True, slots=True)
class Mass:
    """A node's push-sum state.

    ``sums``, ``least`` (the minima) and ``greatest`` (the maxima) have one item per metric in ``METRICS``.
    """

    weight: float
    count: float
    sums: tuple[float, ...]
    least: tuple[int, ...]
    greatest: tuple[int, ...]

    def halved(self) -> Mass:
        """Half of this mass. Exact for some 1,000 halvings in a row: only the exponents change."""
        sums = tuple(total / 2 for total in self.sums)
        return Mass(self.weight / 2, self.count / 2, sums, self.least, self.greatest)

    def plus(self, other: Mass) -> Mass:
        return Mass(
            self.weight + other.weight,
            self.count + other.count,
            tuple(left + right for left, right in zip(self.sums, other.sums, strict=True)),
            tuple(map(min, self.least, other.least, strict=False)),
            tuple(map(max, self.greatest, other.greatest, strict=False)),
        )

    @property
    def is_bounded(self) -> bool:
        """True if weight and count are within the limit. Only a faulty peer can push them beyond it."""
        return self.weight <= COUNT_MAX and self.count <= COUNT_MAX

    def check(self) -> None:
        """Validate mass received from a peer. Raises ``EncodingError``."""
        if not all(map(isfinite, (self.weight, self.count, *self.sums))):
            raise EncodingError("the push-sum mass is not finite")
        # A weight of exactly 0 is valid: none of the starting node's weight has reached the sender yet.
        if not (self.is_bounded and self.count >= MASS_MIN and (not self.weight or self.weight >= MASS_MIN)):
            raise EncodingError(f"the push-sum mass is out of range (at most {COUNT_MAX:.0f} nodes)")
        for total, least, greatest in zip(self.sums, self.least, self.greatest, strict=True):
            slack = _ROUNDING * self.count * greatest
            if not self.count * least - slack <= total <= self.count * greatest + slack or total < 0:
                raise EncodingError("the sum is inconsistent with the minimum and the maximum")


NO_MASS = Mass(0.0, 0.0, (0.0,) * len(METRICS), (METRIC_VALUE_MAX,) * len(METRICS), (0,) * len(METRICS))
"""The identity element of ``Mass.plus``."""


def initial_mass(load: Load, *, is_starter: bool) -> Mass:
    values = tuple(min(getattr(load, metric), METRIC_VALUE_MAX) for metric in METRICS)
    return Mass(float(is_starter), 1.0, tuple(map(float, values)), values, values)


@dataclass(frozen=True, slots=True)
class Aggregate:
    """A metric over the cluster, as one node has estimated it by gossip.

    ``error`` is relative: 0.01 means that count, sum and average are wrong by at most about 1 %.
    """

    metric: str
    count: float
    sum: float
    average: float
    minimum: int
    maximum: int
    error: float
    epoch: int
    age_ms: int
    """How long ago the nodes' values were read."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """One node's result at the end of an epoch.

    ``mass`` is its final mass, and ``seen`` lists the masses that it had or received shortly before. The
    closer these are to ``mass``, the better the epoch has converged. ``member_count`` is the size of its
    membership table, and ``changed_count`` is the number of members that joined or left during the epoch.
    """

    epoch: int
    read_ms: int
    """When the metric values of this epoch were read."""
    mass: Mass
    seen: tuple[Mass, ...]
    member_count: int
    changed_count: int
    value_error: float = 0.0
    """The relative error of the values themselves."""

    @property
    def missing(self) -> float:
        """By how many nodes the estimated count misses the number of members, in either direction."""
        return abs(_ratio(self.mass.count, self.mass.weight) - self.member_count)

    @property
    def is_plausible(self) -> bool:
        """False if the node count is off by half or more, as when most nodes were in a different epoch."""
        return self.mass.weight > 0 and self.missing < self.member_count / 2

    def aggregate(self, metric: str, now_ms: int) -> Aggregate:
        """Return the cluster-wide estimate of ``metric``. Raises ``ValueError`` for an unknown metric."""
        if metric not in METRICS:
            raise ValueError(f"{metric!r} is not a metric; use one of {', '.join(METRICS)}")
        index = METRICS.index(metric)
        mass = self.mass
        return Aggregate(
            metric=metric,
            count=_ratio(mass.count, mass.weight),
            sum=_ratio(mass.sums[index], mass.weight),
            average=_ratio(mass.sums[index], mass.count),
            minimum=mass.least[index],
            maximum=mass.greatest[index],
            error=min(
                self._convergence_error(index) + self._membership_error(index) + self.value_error, ERROR_MAX
            ),
            epoch=self.epoch,
            age_ms=max(now_ms - self.read_ms, 0),
        )

    def _convergence_error(self, index: int) -> float:
        """Return twice the largest relative difference between a recent estimate and the final one."""
        final = _count_sum_average(self.mass, index)
        deviations = []
        for mass in self.seen:
            if not mass.weight:
                continue  # a mass without weight gives no count
            for recent_value, final_value in zip(_count_sum_average(mass, index), final, strict=True):
                deviations.append(_ratio(abs(recent_value - final_value), final_value))
        return 2 * max(deviations, default=0.0)

    def _membership_error(self, index: int) -> float:
        """Return the error if every node that was miscounted, joined or left had the maximum value.

        If that concerns 1 node of 100, and the maximum is 3 times the average, the error is 0.03.
        """
        mass = self.mass
        uncertain_share = (self.missing + self.changed_count) / _ratio(mass.count, mass.weight)
        if not uncertain_share:
            return 0.0
        maximum_to_average = _ratio(mass.greatest[index] * mass.count, mass.sums[index])
        return uncertain_share * max(maximum_to_average, 1.0)


def _count_sum_average(mass: Mass, index: int) -> tuple[float, float, float]:
    total = mass.sums[index]
    return _ratio(mass.count, mass.weight), _ratio(total, mass.weight), _ratio(total, mass.count)


def _ratio(numerator: float, denominator: float) -> float:
    return numerator / denominator if denominator else 0.0
