"""A session token lists the observed writes in 2 KiB, and only a node that has them satisfies it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import TokenError
from kvgossip.model.causality.dot import Dot, first_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import INITIAL_HORIZON, GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.session_token import Session, decode_session, encode_session
from tests.replica.manual_replica import SECRET

dots = st.builds(Dot, st.integers(1, 3).map(ReplicaId), st.integers(1, 60))
some_dots = st.lists(dots, max_size=60)


def round_trip(session, gc_horizon=INITIAL_HORIZON):
    return decode_session(SECRET, encode_session(SECRET, session, gc_horizon))


def session_with(dots, gc_horizon=INITIAL_HORIZON):
    """Return the session of a client that read ``dots`` from a node that has no other writes."""
    return Session().with_dots(dots, NodeClock().with_dots(dots), gc_horizon)


@pytest.mark.slow
@given(some_dots, some_dots, some_dots, st.booleans())
def test_only_a_node_with_all_observed_writes_satisfies_the_session(observed, beyond, agreed, is_new):
    """This also holds if the GC horizon covers some of them, or if intervals were coalesced."""
    gc_horizon = GcHorizon(2, NodeClock().with_dots(agreed))
    read_horizon = INITIAL_HORIZON if is_new else gc_horizon
    session = round_trip(session_with(observed, read_horizon), gc_horizon)
    node = gc_horizon.seen.with_dots(beyond)
    if session.is_satisfied_by(node, gc_horizon):
        assert node.covers_all(observed)
    assert session.is_satisfied_by(
        node.join(NodeClock({ReplicaId(r): ((1, 60),) for r in (1, 2, 3)})), gc_horizon
    )
    assert not session.is_satisfied_by(node, GcHorizon(1))


def test_writes_within_the_gc_horizon_are_omitted():
    seen = NodeClock({ReplicaId(1): ((1, 10),)})
    gc_horizon = GcHorizon(2, seen)
    for read_horizon in (INITIAL_HORIZON, gc_horizon):
        session = session_with([Dot(ReplicaId(1), 5), Dot(ReplicaId(1), 11)], read_horizon)
        assert round_trip(session, gc_horizon).observed == NodeClock({ReplicaId(1): ((11, 11),)})


def test_reading_a_stable_write_requires_the_gc_horizon():
    gc_horizon = GcHorizon(2, NodeClock({ReplicaId(1): ((1, 10),)}))
    session = Session().with_dots([Dot(ReplicaId(1), 5)], gc_horizon.seen, gc_horizon)
    assert not session.is_satisfied_by(gc_horizon.seen, INITIAL_HORIZON)
    assert session.with_dots([Dot(ReplicaId(1), 6)], gc_horizon.seen, gc_horizon) is session


def test_a_session_has_at_most_2_kib():
    many = [
        Dot(ReplicaId(replica << 40), (counter << 50) + 1) for replica in range(1, 300) for counter in (1, 5)
    ]
    assert 1_500 < len(encode_session(SECRET, session_with(many), INITIAL_HORIZON)) <= 2_048


@pytest.mark.slow
def test_busy_session_stays_short_without_losing_dots():
    """A client reads every other write of a node that restarts now and then."""
    starts = [first_counter(0, 1_800_000_000_000 + number * 60_000) for number in range(1, 6)]
    clock = NodeClock({ReplicaId(1): tuple((start, start + 1_000) for start in starts)})
    observed = [Dot(ReplicaId(1), start + counter) for start in starts for counter in range(0, 1_000, 2)]
    session = Session()
    for dot in observed:
        session = round_trip(session.with_dots([dot], clock, INITIAL_HORIZON))
    assert session.observed.covers_all(observed)
    assert session.is_satisfied_by(clock, INITIAL_HORIZON), "no node will ever hold what no start has written"
    assert len(encode_session(SECRET, session, INITIAL_HORIZON)) < 400


@pytest.mark.slow
def test_large_read_loses_no_dots():
    clock = NodeClock({ReplicaId(1): ((1, 100_000),)})
    observed = [Dot(ReplicaId(1), counter) for counter in range(1, 100_000, 7)]
    session = round_trip(Session().with_dots(observed, clock, INITIAL_HORIZON))
    assert session.observed.covers_all(observed)
    assert session.is_satisfied_by(clock, INITIAL_HORIZON)


@pytest.mark.parametrize("text", ["", "AAAA", "ü", "x" * 100_000])
def test_invalid_token_is_rejected(text):
    with pytest.raises(TokenError):
        decode_session(SECRET, text)


def test_a_full_token_keeps_the_latest_write():
    first = ReplicaId(1 << 63)
    others = [Dot(ReplicaId(first + number), 1) for number in range(1, 200)]
    session = session_with([Dot(first, 1), *others]).with_dots([Dot(first, 2)], NodeClock(), INITIAL_HORIZON)
    assert round_trip(session).observed.covers(Dot(first, 2))


def after_own_write(dot):
    return (
        Session()
        .with_own_writes({dot.writer: (dot.counter, dot.counter)})
        .with_dots([dot], NodeClock(), INITIAL_HORIZON)
    )


@pytest.mark.parametrize("is_joined", [False, True])
def test_overflow_drops_the_oldest_reads_and_keeps_the_write(is_joined):
    own = Dot(ReplicaId(1 << 60), 5)
    read = [Dot(ReplicaId((1 << 61) + number), 1 << 40) for number in range(300)]
    session = round_trip(after_own_write(own))
    for page in (read[:150], read[150:]):
        if is_joined:
            session = round_trip(session.join(session_with(page)))
        else:
            session = round_trip(session.with_dots(page, NodeClock(), INITIAL_HORIZON))
    assert [session.observed.covers(dot) for dot in (own, read[0], read[-1])] == [True, False, True]


def test_reads_from_many_runs_of_a_writer_keep_the_write():
    own = Dot(ReplicaId(1), 5)
    read = [Dot(own.writer, 100 * run) for run in range(1, 40)]
    session = round_trip(after_own_write(own)).with_dots(read, NodeClock(), INITIAL_HORIZON)
    assert [session.observed.covers(dot) for dot in (own, read[0], read[-1])] == [True, False, True]


def test_the_oldest_writes_are_dropped_if_they_alone_overflow():
    written = [Dot(ReplicaId((1 << 61) + number), 1 << 40) for number in range(100)]
    session = Session()
    for dot in written:
        session = round_trip(session.join(after_own_write(dot)))
    assert [session.observed.covers(dot) for dot in (written[0], written[-1])] == [False, True]
