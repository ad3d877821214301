"""A session names what its client was shown, in at most 2 KiB, and no node that lacks it may serve."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvgossip.errors import TokenError
from kvgossip.model.causality.dot import Dot, first_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.gc.horizon import FIRST, GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.model.tokens.session_token import Session, decode_session, encode_session
from tests.node.manual_replica import SECRET

dots = st.builds(Dot, st.integers(1, 3).map(ReplicaId), st.integers(1, 60))
some_dots = st.lists(dots, max_size=60)


def sent(session, frontier=FIRST):
    return decode_session(SECRET, encode_session(SECRET, session, frontier))


def session_with(dots, frontier=FIRST):
    """Of a client that was shown ``dots`` by a node that holds nothing else."""
    return Session().with_dots(dots, NodeClock().with_dots(dots), frontier)


@pytest.mark.long
@given(some_dots, some_dots, some_dots, st.booleans())
def test_only_a_node_that_holds_what_was_shown_holds_the_session(shown, beyond, agreed, is_new):
    """Also if the frontier covers some of it, and if it had to be folded."""
    frontier = GcHorizon(2, NodeClock().with_dots(agreed))
    shown_with = FIRST if is_new else frontier
    session = sent(session_with(shown, shown_with), frontier)
    node = frontier.seen.with_dots(beyond)
    if session.is_held(node, frontier):
        assert node.covers_all(shown)
    assert session.is_held(node.join(NodeClock({ReplicaId(r): ((1, 60),) for r in (1, 2, 3)})), frontier)
    assert not session.is_held(node, GcHorizon(1))


def test_what_the_frontier_covers_takes_no_room():
    seen = NodeClock({ReplicaId(1): ((1, 10),)})
    frontier = GcHorizon(2, seen)
    for shown_with in (FIRST, frontier):
        session = session_with([Dot(ReplicaId(1), 5), Dot(ReplicaId(1), 11)], shown_with)
        assert sent(session, frontier).shown == NodeClock({ReplicaId(1): ((11, 11),)})


def test_who_reads_what_every_member_has_had_needs_a_node_that_knows_so():
    frontier = GcHorizon(2, NodeClock({ReplicaId(1): ((1, 10),)}))
    session = Session().with_dots([Dot(ReplicaId(1), 5)], frontier.seen, frontier)
    assert not session.is_held(frontier.seen, FIRST)
    assert session.with_dots([Dot(ReplicaId(1), 6)], frontier.seen, frontier) is session


def test_a_session_has_at_most_2_kib():
    many = [
        Dot(ReplicaId(replica << 40), (counter << 50) + 1) for replica in range(1, 300) for counter in (1, 5)
    ]
    assert 1_500 < len(encode_session(SECRET, session_with(many), FIRST)) <= 2_048


@pytest.mark.long
def test_a_busy_session_forgets_nothing_and_stays_short():
    """A client reads every other write of a node that restarts now and then."""
    starts = [first_counter(0, 1_800_000_000_000 + number * 60_000) for number in range(1, 6)]
    clock = NodeClock({ReplicaId(1): tuple((start, start + 1_000) for start in starts)})
    shown = [Dot(ReplicaId(1), start + counter) for start in starts for counter in range(0, 1_000, 2)]
    session = Session()
    for dot in shown:
        session = sent(session.with_dots([dot], clock, FIRST))
    assert session.shown.covers_all(shown)
    assert session.is_held(clock, FIRST), "no node will ever hold what no start has written"
    assert len(encode_session(SECRET, session, FIRST)) < 400


@pytest.mark.long
def test_a_client_that_is_shown_very_much_at_once_forgets_nothing():
    clock = NodeClock({ReplicaId(1): ((1, 100_000),)})
    shown = [Dot(ReplicaId(1), counter) for counter in range(1, 100_000, 7)]
    session = sent(Session().with_dots(shown, clock, FIRST))
    assert session.shown.covers_all(shown)
    assert session.is_held(clock, FIRST)


@pytest.mark.parametrize("text", ["", "AAAA", "ü", "x" * 100_000])
def test_a_token_that_nobody_gave_out_is_refused(text):
    with pytest.raises(TokenError):
        decode_session(SECRET, text)


def test_a_full_token_keeps_the_latest_write():
    first = ReplicaId(1 << 63)
    others = [Dot(ReplicaId(first + number), 1) for number in range(1, 200)]
    session = session_with([Dot(first, 1), *others]).with_dots([Dot(first, 2)], NodeClock(), FIRST)
    assert sent(session).shown.covers(Dot(first, 2))
