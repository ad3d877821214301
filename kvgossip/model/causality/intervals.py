"""Runs: a set of counters of one replica, as ranges ``(first, last)``, both inclusive.

Node clocks (``model/causality/node_clock.py``) and covers (``model/causality/version_vector.py``) are made of them. Invariant: runs are
ascending, disjoint and never adjacent, so equal sets have equal runs.
"""

from bisect import bisect_right
from collections.abc import Sequence

Runs = tuple[tuple[int, int], ...]

_BEYOND = 1 << 64
"""Above every counter."""


def holds(runs: Runs, counter: int) -> bool:
    """True if ``counter`` is in one of the ``runs``, of which there is at least one."""
    first, last = runs[0]
    if counter <= last:  # nearly always: a replica's dots arrive in order
        return first <= counter
    return runs[bisect_right(runs, (counter, _BEYOND)) - 1][1] >= counter


def holds_all(runs: Runs, others: Runs) -> bool:
    """True if every counter of ``others`` is in ``runs``."""
    return runs == others or all(
        any(first <= low and high <= last for first, last in runs) for low, high in others
    )


def count_within(runs: Runs, first: int, last: int) -> int:
    """How many counters of ``runs`` are from ``first`` to ``last``."""
    return sum(max(min(high, last) - max(low, first) + 1, 0) for low, high in runs)


def extended(runs: Runs, first: int, last: int) -> Runs:
    """``runs`` with the counters from ``first`` to ``last`` added."""
    if not runs:
        return ((first, last),)
    low, high = runs[-1]
    if low <= first and last <= high:
        return runs
    if low <= first == high + 1:  # the next dot of a replica: the common case
        return (*runs[:-1], (low, last))
    return united(runs, ((first, last),))


def united(runs: Sequence[tuple[int, int]], others: Sequence[tuple[int, int]]) -> Runs:
    """The union of two sets of runs. Each is in order, so sorting them together takes linear time."""
    merged: list[tuple[int, int]] = []
    for low, high in sorted([*runs, *others]):
        if merged and low <= merged[-1][1] + 1:
            if high > merged[-1][1]:
                merged[-1] = (merged[-1][0], high)
        else:
            merged.append((low, high))
    return tuple(merged)


def check_runs(runs: Runs) -> None:
    """Assert the invariant."""
    assert runs
    assert all(1 <= first <= last for first, last in runs)
    assert all(runs[i][1] + 1 < runs[i + 1][0] for i in range(len(runs) - 1))
