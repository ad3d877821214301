"""Decides which figures are materially worse, without mistaking chance for a regression.

Any change that reorders random draws acts like another seed, so neither side relies on one run. A limit
derives from the highest value of several seeds, and of more seeds where these disagree. A figure fails only
if it exceeds its limit with each of ``CHECK_SEED_COUNT`` seeds. The check ends at the first seed that clears
it, so most combinations run once. In return, a regression that only some seeds show may pass.
"""

from collections.abc import Callable, Sequence
from statistics import median_high
from typing import NamedTuple

from bench.lag.combinations import Combination
from bench.lag.simulation import Figures
from bench.lag.table import Summary, Table, TableError

Measure = Callable[[Sequence[Combination], int], dict[Combination, Figures]]
"""Measures combinations with a seed."""

CHECK_SEED_COUNT = 12
NOISY_SEED_COUNT = 8


class Margin(NamedTuple):
    """A figure is materially worse if it has grown by more than both the factor and the amount."""

    factor: float
    amount: int

    def limit(self, value: int) -> int:
        return max(int(value * self.factor), value + self.amount)


_TIMES = ("lag_ms", "latency_ms", "stop_ms", "check_ms")
MARGINS = {
    **dict.fromkeys(_TIMES, Margin(1.3, 100)),
    "kB": Margin(1.2, 10),
    "unconfirmed": Margin(1.2, 0),
    "lost": Margin(1.2, 0),
}
COMPARISON_MARGINS = MARGINS | dict.fromkeys(_TIMES, Margin(1.5, 200))
"""Wider, because a comparison of two tables cannot try further seeds."""


class Regression(NamedTuple):
    combination: Combination
    figure: str
    old: int
    new: int

    def __str__(self) -> str:
        return f"{self.combination}: {self.figure} rose from {self.old} to {self.new}"


def build_table(
    measure: Measure, combinations: Sequence[Combination], *, seed: int, seed_count: int
) -> Table:
    """Run ``seed_count`` seeds, and ``NOISY_SEED_COUNT`` for the combinations on which they disagree."""
    samples: dict[Combination, dict[str, list[int]]] = {combination: {} for combination in combinations}
    for index in range(max(seed_count, NOISY_SEED_COUNT)):
        due = [each for each in combinations if index < seed_count or _is_noisy(samples[each])]
        for combination, figures in measure(due, seed + index).items():
            for figure, value in figures.items():
                samples[combination].setdefault(figure, []).append(value)
    return {
        combination: {figure: Summary(median_high(values), max(values)) for figure, values in row.items()}
        for combination, row in samples.items()
    }


def find_regressions(measure: Measure, table: Table, *, seed: int) -> list[Regression]:
    """Return the figures of ``table`` that are worse with every seed, each with its lowest new value."""
    suspects: dict[tuple[Combination, str], list[int]] = {
        (combination, figure): [] for combination, row in table.items() for figure in row
    }
    for index in range(CHECK_SEED_COUNT):
        results = measure(list(dict.fromkeys(combination for combination, _ in suspects)), seed + index)
        for combination, figures in results.items():
            if figures.keys() != table[combination].keys():
                raise TableError(f"the table has other figures for '{combination}'; run `make lag-table`")
        suspects = {
            (combination, figure): [*values, results[combination][figure]]
            for (combination, figure), values in suspects.items()
            if results[combination][figure] > MARGINS[figure].limit(table[combination][figure].highest)
        }
    return [
        Regression(combination, figure, table[combination][figure].highest, min(values))
        for (combination, figure), values in suspects.items()
    ]


def compare_tables(old: Table, new: Table) -> list[Regression]:
    """Compare the medians of the figures that both tables have."""
    return [
        Regression(combination, figure, before.median, after.median)
        for combination, row in old.items()
        for figure, margin in COMPARISON_MARGINS.items()
        if (before := row.get(figure))
        and (after := new.get(combination, {}).get(figure))
        and after.median > margin.limit(before.median)
    ]


def _is_noisy(samples: dict[str, list[int]]) -> bool:
    return any(max(values) > MARGINS[figure].limit(min(values)) for figure, values in samples.items())
