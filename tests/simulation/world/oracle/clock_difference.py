"""Lists the dots by which two node clocks differ, for example before and after a commit."""

from collections.abc import Iterable, Iterator

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock


def newly_covered_dots(old: NodeClock, new: NodeClock) -> list[Dot]:
    """The dots that ``new`` covers and ``old`` does not."""
    dots = []
    changed = [writer for writer, intervals in new.ranges.items() if intervals != old.ranges.get(writer)]
    for writer in sorted(changed):
        old_intervals = old.ranges.get(writer, ())
        for first, last in new.ranges[writer]:
            dots += [Dot(writer, counter) for counter in _counters_outside(old_intervals, first, last)]
    return dots


def _counters_outside(intervals: Iterable[tuple[int, int]], first: int, last: int) -> Iterator[int]:
    """Yield the counters from ``first`` to ``last`` that are in none of the sorted ``intervals``."""
    counter = first
    for low, high in intervals:
        if high < counter:
            continue
        yield from range(counter, min(low, last + 1))
        counter = high + 1
        if counter > last:
            return
    yield from range(counter, last + 1)
