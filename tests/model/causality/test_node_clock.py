"""The node clock, checked against a naive set of dots. Its range limit may drop dots but never adds any."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import Dot, first_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import ReplicaId
from tests.model.strategies import LAWS, clocks, dots, mutated

R1, R2, R3 = ReplicaId(1), ReplicaId(2), ReplicaId(3)
ALL_DOTS = [Dot(ReplicaId(r), c) for r in range(1, 4) for c in range(1, 7)]


def dots_of(clock: NodeClock) -> set[Dot]:
    return {dot for dot in ALL_DOTS if clock.covers(dot)}


def scattered(count: int, replica: ReplicaId = R1) -> NodeClock:
    """Every second counter: as many ranges as dots."""
    return NodeClock().with_dots(Dot(replica, 2 * i) for i in range(1, count + 1))


@LAWS
@given(clocks, st.lists(dots, max_size=6))
def test_a_clock_is_the_set_of_its_dots(clock: NodeClock, more: list[Dot]) -> None:
    grown = clock.with_dots(more)
    grown.check_invariants()
    assert dots_of(grown) == dots_of(clock) | set(more)
    assert (grown is clock) == (dots_of(grown) == dots_of(clock))
    assert clock.covers_all(more) == (set(more) <= dots_of(clock))


@LAWS
@given(clocks, clocks, clocks)
def test_join_is_the_union_and_includes_is_the_subset_relation(
    a: NodeClock, b: NodeClock, c: NodeClock
) -> None:
    joined = a.join(b)
    joined.check_invariants()
    assert dots_of(joined) == dots_of(a) | dots_of(b)
    assert joined == b.join(a)
    assert joined.join(c) == a.join(b.join(c))
    assert a.join(a) is a
    assert (joined is a) == a.includes(b) == (dots_of(b) <= dots_of(a))
    assert joined.includes(b)


@LAWS
@given(clocks)
def test_max_counter_and_gap_count_match_the_set(clock: NodeClock) -> None:
    for replica in (R1, R2, R3):
        counters = sorted(dot.counter for dot in dots_of(clock) if dot.writer == replica)
        assert clock.max_counter(replica) == (counters[-1] if counters else 0)
    gaps = sum(
        1 for dot in ALL_DOTS if not clock.covers(dot) and clock.covers(Dot(dot.writer, dot.counter + 1))
    )
    assert clock.gap_count() == gaps


@LAWS
@given(clocks, st.integers(1, 4))
def test_a_split_clock_joins_back(clock: NodeClock, replicas_max: int) -> None:
    parts = clock.split(replicas_max)
    assert all(1 <= len(part.ranges) <= replicas_max for part in parts)
    joined = NodeClock()
    for part in parts:
        joined = joined.join(part)
    assert joined == clock


def test_clock_is_immutable() -> None:
    read = NodeClock().with_dots([Dot(R1, 1)])
    read.with_dots([Dot(R1, 2), Dot(R2, 1)])
    read.join(scattered(5))
    assert dots_of(read) == {Dot(R1, 1)}


def test_out_of_order_dots_leave_a_gap_until_it_is_filled() -> None:
    clock = NodeClock().with_dots([Dot(R1, 1), Dot(R1, 3)])
    assert not clock.covers(Dot(R1, 2))
    assert clock.gap_count() == 1
    filled = clock.with_dots([Dot(R1, 2)])
    assert filled.ranges[R1] == ((1, 3),)
    assert filled.gap_count() == 0


def test_counter_jump_at_restart_is_not_a_gap() -> None:
    last = Dot(R1, 3)
    first = first_counter(last.counter, wall_ms=1_700_000_000_000)
    clock = NodeClock().with_dots([Dot(R1, 1), Dot(R1, 2), last, Dot(R1, first), Dot(R1, first + 2)])
    assert clock.ranges[R1] == ((1, 3), (first, first), (first + 2, first + 2))
    assert clock.gap_count() == 1


@settings(LAWS, max_examples=30)
@given(st.lists(st.integers(1, 900), min_size=1, max_size=400, unique=True))
def test_many_dots_at_once_are_the_same_as_one_by_one(counters: list[int]) -> None:
    one_by_one = NodeClock()
    for counter in counters[:CLOCK_RANGES_MAX]:
        one_by_one = one_by_one.with_dots([Dot(R1, counter)])
    at_once = NodeClock().with_dots(Dot(R1, counter) for counter in counters[:CLOCK_RANGES_MAX])
    assert at_once == one_by_one


# -- the bound ---------------------------------------------------------------------------------------------


def test_range_limit_keeps_the_highest_counter_and_adds_no_dots() -> None:
    full = scattered(CLOCK_RANGES_MAX)
    overfull = full.with_dots([Dot(R1, 2 * CLOCK_RANGES_MAX + 2)])
    overfull.check_invariants()
    assert overfull.max_counter(R1) == 2 * CLOCK_RANGES_MAX + 2
    assert all(counter % 2 == 0 for first, last in overfull.ranges[R1] for counter in range(first, last + 1))


def test_full_clock_cannot_record_dots_between_its_last_two_ranges() -> None:
    last = 2 * (CLOCK_RANGES_MAX - 1)
    below_limit = scattered(CLOCK_RANGES_MAX - 2).with_dots([Dot(R1, 900)])
    full = below_limit.with_dots([Dot(R1, last), Dot(R2, 1), Dot(R2, 900)])
    offered = [Dot(writer, counter) for writer in (R1, R2, R3) for counter in range(1, 1_000)]
    assert below_limit.recordable_dots(offered) == offered
    dropped = set(offered) - set(full.recordable_dots(offered))
    assert dropped == {Dot(R1, counter) for counter in range(last + 2, 899)}
    assert all(full.with_dots([dot]) is full for dot in dropped)


def test_range_limit_applies_to_a_join() -> None:
    odd = NodeClock({R1: tuple((4 * i + 1, 4 * i + 1) for i in range(CLOCK_RANGES_MAX))})
    even = NodeClock({R1: tuple((4 * i + 3, 4 * i + 3) for i in range(CLOCK_RANGES_MAX))})
    joined = odd.join(even)
    joined.check_invariants()
    assert joined.max_counter(R1) == even.max_counter(R1)
    covered = [c for first, last in joined.ranges[R1] for c in range(first, last + 1)]
    assert all(odd.covers(Dot(R1, c)) or even.covers(Dot(R1, c)) for c in covered)


@pytest.mark.slow
@settings(LAWS, max_examples=10)
@given(st.lists(st.integers(1, 5_000), min_size=CLOCK_RANGES_MAX, max_size=600))
def test_no_order_of_arrival_invents_coverage(counters: list[int]) -> None:
    clock = NodeClock()
    for counter in counters:
        clock = clock.with_dots([Dot(R1, counter)])
    clock.check_invariants()
    assert clock.max_counter(R1) == max(counters)
    covered = {c for first, last in clock.ranges[R1] for c in range(first, last + 1)}
    assert covered <= set(counters)


# -- bytes -------------------------------------------------------------------------------------------------


@LAWS
@given(clocks, clocks)
def test_clocks_round_trip_and_have_equal_bytes_however_they_grew(a: NodeClock, b: NodeClock) -> None:
    assert decode_clock(encode_clock(a)) == a
    assert encode_clock(a.join(b)) == encode_clock(b.join(a))
    assert (encode_clock(a) == encode_clock(b)) == (dots_of(a) == dots_of(b))


@LAWS
@given(st.binary(max_size=120) | mutated(clocks.map(encode_clock)))
def test_decoding_a_clock_is_total(raw: bytes) -> None:
    try:
        clock = decode_clock(raw)
    except EncodingError:
        return
    clock.check_invariants()
    assert encode_clock(clock) == raw


@pytest.mark.parametrize(
    "ranges",
    [(), ((0, 1),), ((2, 1),), ((1, 2), (3, 4)), ((1, 3), (3, 4)), ((5, 6), (1, 2))],
    ids=["none", "counter 0", "reversed", "adjacent", "overlapping", "descending"],
)
def test_non_canonical_ranges_are_rejected(ranges: tuple[tuple[int, int], ...]) -> None:
    with pytest.raises(EncodingError):
        decode_clock(encode_clock(NodeClock({R1: ranges})))


def test_clock_with_too_many_ranges_is_rejected() -> None:
    ranges = tuple((2 * i, 2 * i) for i in range(1, CLOCK_RANGES_MAX + 2))
    with pytest.raises(EncodingError, match="too many"):
        decode_clock(encode_clock(NodeClock({R1: ranges})))


def test_clock_with_replica_0_or_a_duplicate_replica_is_rejected() -> None:
    encoded = encode_clock(NodeClock({R1: ((1, 2),)}))
    with pytest.raises(EncodingError, match="replica"):
        decode_clock(encode_clock(NodeClock({ReplicaId(0): ((1, 2),)})))
    with pytest.raises(EncodingError, match="replica"):
        decode_clock(encoded[:1] + (2).to_bytes(4, "big") + 2 * encoded[5:])
