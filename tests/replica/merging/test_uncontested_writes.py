"""The record of uncontested writes is bounded, and whatever it does not list counts as contested."""

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.replica.merging.uncontested_writes import WRITERS_MAX, UncontestedWrites


def test_only_the_recorded_writes_are_uncontested_in_whatever_order_they_came():
    record = UncontestedWrites()
    record.add([Dot(1, 5), Dot(2, 4), Dot(1, 2), Dot(1, 3)])
    record.add_clock(NodeClock({1: ((7, 8),)}))
    assert record.contested_among(1, ((1, 9),)) == ((1, 1), (4, 4), (6, 6), (9, 9))
    assert record.contested_among(2, ((4, 4),)) == ()
    assert record.contested_among(3, ((4, 4),)) == ((4, 4),)


def test_the_oldest_ranges_and_writers_are_dropped():
    record, last = UncontestedWrites(), 2 * (CLOCK_RANGES_MAX + 1)
    record.add(Dot(1, counter) for counter in range(2, last + 1, 2))
    assert record.contested_among(1, ((2, 2), (4, 4), (last, last))) == ((2, 2),)
    record.add(Dot(writer, 1) for writer in range(2, WRITERS_MAX + 2))
    assert record.contested_among(1, ((last, last),)) == ((last, last),)
    assert record.contested_among(2, ((1, 1),)) == ()
