"""The difference of two sets of intervals agrees with that of plain sets."""

from hypothesis import given
from hypothesis import strategies as st

from kvgossip.model.causality.intervals import Intervals, difference, union

counters = st.sets(st.integers(1, 12))


def intervals_of(members: set[int]) -> Intervals:
    return union([(member, member) for member in members], ())


@given(counters, counters)
def test_difference(first: set[int], second: set[int]) -> None:
    assert difference(intervals_of(first), intervals_of(second)) == intervals_of(first - second)
