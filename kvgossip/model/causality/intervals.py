"""Sets of one writer's dot counters, stored as inclusive ``(first, last)`` intervals.

Invariant: intervals are ascending, disjoint and never adjacent, so equal sets have equal representations.
"""

from bisect import bisect_right
from collections.abc import Sequence

type Intervals = tuple[tuple[int, int], ...]

_ABOVE_ALL_COUNTERS = 1 << 64


def contains(intervals: Intervals, counter: int) -> bool:
    """Return True if ``counter`` is in ``intervals``, which must not be empty."""
    first, last = intervals[0]
    if counter <= last:  # nearly always: a replica's dots arrive in order
        return first <= counter
    return intervals[bisect_right(intervals, (counter, _ABOVE_ALL_COUNTERS)) - 1][1] >= counter


def contains_all(intervals: Intervals, others: Intervals) -> bool:
    return intervals == others or all(
        any(first <= low and high <= last for first, last in intervals) for low, high in others
    )


def count_within(intervals: Intervals, first: int, last: int) -> int:
    """Count the members of ``intervals`` from ``first`` to ``last``, inclusive."""
    return sum(max(min(high, last) - max(low, first) + 1, 0) for low, high in intervals)


def add_interval(intervals: Intervals, first: int, last: int) -> Intervals:
    if not intervals:
        return ((first, last),)
    low, high = intervals[-1]
    if low <= first and last <= high:
        return intervals
    if low <= first == high + 1:  # the next dot of a replica: the common case
        return (*intervals[:-1], (low, last))
    return union(intervals, ((first, last),))


def union(intervals: Sequence[tuple[int, int]], others: Sequence[tuple[int, int]]) -> Intervals:
    """Return the union. Both inputs are sorted, so sorting them together takes linear time."""
    merged: list[tuple[int, int]] = []
    for low, high in sorted([*intervals, *others]):
        if merged and low <= merged[-1][1] + 1:
            if high > merged[-1][1]:
                merged[-1] = (merged[-1][0], high)
        else:
            merged.append((low, high))
    return tuple(merged)


def difference(intervals: Intervals, others: Intervals) -> Intervals:
    """Return the members of ``intervals`` that are not in ``others``."""
    remaining: list[tuple[int, int]] = []
    index = 0
    for first, last in intervals:
        while index < len(others) and others[index][0] <= last:
            low, high = others[index]
            if first < low:
                remaining.append((first, low - 1))
            first = max(first, high + 1)
            if high > last:
                break  # it may overlap the next interval too
            index += 1
        if first <= last:
            remaining.append((first, last))
    return tuple(remaining)


def check_intervals(intervals: Intervals) -> None:
    assert intervals
    assert all(1 <= first <= last for first, last in intervals)
    assert all(intervals[i][1] + 1 < intervals[i + 1][0] for i in range(len(intervals) - 1))
