"""Invalid anti-entropy messages raise ``RemoteError``, change no state and never hang a session."""

from collections.abc import Callable

import pytest
from msgspec import structs

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.errors import CorruptRowError, EncodingError, RemoteError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.repair.initiator import Exchange, ExchangePhase
from kvgossip.replica.repair.repair_queue import COMPARED_RANGES_MAX, FETCH_WEIGHT_MAX
from kvgossip.replica.repair.responder import ACTIVE_MS, SESSION_IDLE_MS
from kvgossip.replica.repair.response_builder import DESCRIBED_RANGES_MAX
from kvgossip.wire import messages
from kvgossip.wire.messages import Compare, RangeChildren, RangeRows
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.stores import ExchangePeer, Wire, exchange_once
from tests.suites import cases

GARBAGE = b"\xff\xff"
MANY = DESCRIBED_RANGES_MAX + 1


def pair(count: int = 300) -> tuple[ExchangePeer, ExchangePeer]:
    """Return two stores, where ``b`` has one extra entry and one newer entry."""
    a, b = ExchangePeer(1), ExchangePeer(2)
    a.put_many(f"k{i}" for i in range(count))
    exchange_once(a, b)
    b.put("k1", b"new")
    b.put("more")
    return a, b


def run_until_request(
    a: ExchangePeer, b: ExchangePeer, until: type
) -> tuple[Exchange, messages.ExchangeRequest]:
    """Run an exchange until it sends a request of type ``until``, and leave that undelivered."""
    exchange = a.open(b, session=9)
    for _ in range(20):
        for _, request in a.outbox.take():
            if isinstance(request, until):
                return exchange, request
            if isinstance(request, messages.ExchangeOpen):
                b.responder.handle_open(a.address, request, 0, may_receive=True)
            else:
                b._handle_request(a.address, request, 0)
            for _, response in b.outbox.take():
                a._receive(b.address, response, 0)
    raise AssertionError(f"no {until.__name__} was sent")


def state_of(side: ExchangePeer) -> tuple[dict[Key, bytes], NodeClock]:
    return side.rows(), side.clock


# -- responses to the initiator


@pytest.mark.parametrize("length", [0, 8, 255 * 8, 257 * 8])
def test_wrong_number_of_root_fingerprints_fails_the_session(length: int) -> None:
    """Only one exchange runs at a time, so a hanging session would block all later ones."""
    a, b = pair()
    exchange = a.open(b)
    before = state_of(a)
    with pytest.raises(RemoteError, match="children"):
        exchange.handle_opened(messages.ExchangeOpened(1, 5, 5, 5, bytes(length)), 0, link=PeerLink())
    assert exchange.phase is ExchangePhase.FAILED
    assert state_of(a) == before
    exchange.check_invariants()


def test_response_before_the_session_is_open_is_ignored() -> None:
    a, b = pair()
    exchange = a.open(b)
    for response in (
        messages.Compared(1, 0, (), (), (), (), b"", b""),
        messages.Given(1, 0, 0),
        messages.ClockShared(1, 0, 1, b"", 0),
        messages.Fetched(1, 0, (), (), 1, 0, b""),
    ):
        assert exchange.handle_response(response, 0) is None
    assert exchange.phase is ExchangePhase.OPENING


INVALID_RESPONSES: list[tuple[type, Callable[[messages.ExchangeRequest], messages.ExchangeResponse], str]] = [
    (Compare, lambda r: messages.Given(9, r.sequence, 0), "response to Compare"),
    (Compare, lambda r: messages.ClockShared(9, r.sequence, 1, b"", 0), "response to Compare"),
    (Compare, lambda r: compared(r, children=(RangeChildren(0, 65, bytes(128)),)), "not a range"),
    (Compare, lambda r: compared(r, children=(RangeChildren(256, 8, bytes(128)),)), "not a range"),
    (Compare, lambda r: compared(r, children=(RangeChildren(0, 7, bytes(128)),)), "not a range"),
    (Compare, lambda r: compared(r, children=(RangeChildren(0, 0, bytes(128)),)), "children"),
    (Compare, lambda r: compared(r, rows=(RangeRows(0, 64 + 4, b""),)), "not a range"),
    (Compare, lambda r: compared(r, rows=(RangeRows(0, 12, b"\xff" * 17),)), "outside"),
    (Compare, lambda r: compared(r, rows=(RangeRows(0, 8, bytes(16)),)), "list of rows"),
    (Compare, lambda r: compared(r, undescribed=bytes(8) + b"\x05"), "not a range"),
    (Compare, lambda r: compared(r, rows=(RangeRows(0, 8, b""),) * MANY), "ranges described"),
    (Compare, lambda r: compared(r, children=(RangeChildren(0, 8, bytes(64)),) * MANY), "described"),
    (messages.ClockShare, lambda r: messages.ClockShared(9, r.sequence, 1, GARBAGE, 0), "clock"),
    (messages.ClockShare, lambda r: messages.Given(9, r.sequence, 0), "response to ClockShare"),
    (messages.ClockShare, lambda r: messages.ClockShared(9, r.sequence, 1 << 31, b"", 0), "parts"),
]


def compared(
    request: messages.ExchangeRequest,
    *,
    children: tuple[RangeChildren, ...] = (),
    rows: tuple[RangeRows, ...] = (),
    undescribed: bytes = b"",
) -> messages.Compared:
    return messages.Compared(9, request.sequence, children, rows, (), (), b"", undescribed)


@cases(("until", "response", "match"), INVALID_RESPONSES, quick=3)
def test_invalid_response_fails_the_session(
    until: type, response: Callable[[messages.ExchangeRequest], messages.ExchangeResponse], match: str
) -> None:
    a, b = pair()
    exchange, request = run_until_request(a, b, until)
    before = state_of(a)
    with pytest.raises(RemoteError, match=match):
        exchange.handle_response(response(request), 0)
    assert exchange.phase is ExchangePhase.FAILED
    assert state_of(a) == before
    exchange.check_invariants()
    assert exchange.handle_response(messages.Given(9, request.sequence, 0), 0) is None, "it is over"


@pytest.mark.parametrize(
    ("next_hash", "next_after", "match"),
    [(0, b"", "does not continue"), ((1 << 64) - 1, b"", "ends outside")],
    ids=["no progress", "outside"],
)
def test_fetch_truncated_at_an_invalid_position_fails_the_session(
    next_hash: int, next_after: bytes, match: str
) -> None:
    full, empty = ExchangePeer(1), ExchangePeer(2)
    full.put_many(f"k{i}" for i in range(10))
    exchange, request = run_until_request(empty, full, messages.Fetch)
    with pytest.raises(RemoteError, match=match):
        exchange.handle_response(messages.Fetched(9, request.sequence, (), (), 0, next_hash, next_after), 0)
    assert exchange.phase is ExchangePhase.FAILED


def test_corrupt_row_fails_the_session_and_is_reported() -> None:
    a, b = pair()
    exchange = a.open(b)
    a.outbox.take()

    def corrupt(*args: object, **kwargs: object) -> list[object]:
        raise CorruptRowError("block 7")

    a.store.scan_positions = corrupt  # type: ignore[method-assign, assignment]
    b.responder.handle_open(a.address, open_message_of(exchange), 0, may_receive=True)
    [(_, opened)] = b.outbox.take()
    assert isinstance(opened, messages.ExchangeOpened)
    with pytest.raises(CorruptRowError, match="block 7"):
        exchange.handle_opened(opened, 0, link=PeerLink())
    assert exchange.phase is ExchangePhase.FAILED


def open_message_of(exchange: Exchange) -> messages.ExchangeOpen:
    opening = exchange._snapshot
    return messages.ExchangeOpen(
        opening.session, opening.salt, opening.root, opening.row_count, opening.clock_hash
    )


# -- requests to the responder


def open_session(a: ExchangePeer, b: ExchangePeer) -> None:
    exchange = a.open(b, session=9)
    b.responder.handle_open(a.address, open_message_of(exchange), 0, may_receive=True)
    b.outbox.take()


BAD_REQUESTS: list[tuple[messages.ExchangeRequest, str]] = [
    (Compare(9, 1, (RangeChildren(0, 8, bytes(8)),), ()), "children"),
    (Compare(9, 1, (RangeChildren(0, 64, bytes(8)),), ()), "children"),
    (Compare(9, 1, (RangeChildren(1, 0, bytes(2048)),), ()), "not a range"),
    (Compare(9, 1, (), (RangeRows(0, 12, b"\xff" * 17),)), "outside"),
    (Compare(9, 1, (), (RangeRows(0, 12, bytes(16)),)), "list of rows"),
    (
        Compare(9, 1, (), (RangeRows(0, 8, b""),) * (COMPARED_RANGES_MAX + 1)),
        "ranges to compare",
    ),
    (messages.Fetch(9, 1, bytes(16 * (FETCH_WEIGHT_MAX + 1)), b""), "ranges to fetch"),
    (messages.ClockShare(9, 1, 0, GARBAGE, 0), "clock"),
]


@cases(("request_", "match"), BAD_REQUESTS, quick=3)
def test_invalid_request_is_rejected_without_a_response(
    request_: messages.ExchangeRequest, match: str
) -> None:
    a, b = pair()
    open_session(a, b)
    before = state_of(b)
    with pytest.raises(RemoteError, match=match):
        b.responder.handle_request(a.address, request_, 0)
    assert b.outbox.take() == []
    assert state_of(b) == before


def test_fetch_of_reversed_ranges_returns_nothing() -> None:
    a, b = pair()
    open_session(a, b)
    reversed_ = (5).to_bytes(8, "big") + (4).to_bytes(8, "big")
    b.responder.handle_request(a.address, messages.Fetch(9, 1, reversed_, b"\xff" * 1025), 0)
    [(_, fetched)] = b.outbox.take()
    assert isinstance(fetched, messages.Fetched)
    assert (fetched.entries, fetched.done_count) == ((), 1)


def test_request_for_an_unknown_session_gets_exchange_over() -> None:
    a, b = pair()
    for request in (
        Compare(9, 1, (), ()),
        messages.Give(9, 1, (), ()),
        messages.ClockShare(9, 1, 0, b"", 0),
    ):
        assert b.responder.handle_request(a.address, request, 0) is None
        assert b.outbox.take() == [(a.address, messages.ExchangeOver(9, is_busy=False))]


def test_a_session_belongs_to_the_peer_that_opened_it() -> None:
    a, b = pair()
    open_session(a, b)
    c = ExchangePeer(3)
    clock = encode_clock(NodeClock({ReplicaId(1): ((1, 1_000_000),)}))
    assert b.responder.handle_request(c.address, messages.ClockShare(9, 1, 0, clock, 0), 0) is None
    assert b.outbox.take() == [(c.address, messages.ExchangeOver(9, is_busy=False))]


def test_sessions_are_bounded_and_idle_ones_end() -> None:
    a, b = ExchangePeer(1), ExchangePeer(2, tuning=with_tuning(exchange_sessions_max=2))
    a.put("x")
    opening = open_message_of(a.open(b))
    for session in (1, 2, 3):
        b.responder.handle_open(
            a.address, structs.replace(opening, session=session), session, may_receive=True
        )
    responses = [message for _, message in b.outbox.take()]
    assert [type(response) for response in responses] == [
        messages.ExchangeOpened,
        messages.ExchangeOpened,
        messages.ExchangeOver,
    ]
    b.responder.sessions.check_invariants()
    assert b.responder.sessions.next_deadline_ms() == 1 + SESSION_IDLE_MS
    b.responder.handle_request(a.address, messages.Give(1, 1, (), ()), 500)
    b.responder.sessions.handle_timer(2 + SESSION_IDLE_MS)
    assert b.responder.handle_request(a.address, Compare(2, 1, (), ()), 0) is None
    assert b.outbox.take() == [(a.address, messages.ExchangeOver(2, is_busy=False))]
    assert b.responder.handle_request(a.address, messages.Give(1, 2, (), ()), 0) is not None, (
        "used since: kept"
    )


def test_peer_restart_removes_its_sessions() -> None:
    a, b = pair()
    open_session(a, b)
    b.responder.sessions.forget_peer(a.address)
    b.responder.handle_request(a.address, messages.Give(9, 1, (), ()), 0)
    assert b.outbox.take() == [(a.address, messages.ExchangeOver(9, is_busy=False))]
    assert b.responder.sessions.next_deadline_ms() is None


def test_exchange_fails_if_the_responder_has_lost_the_session() -> None:
    a, b = pair()
    wire = Wire(a, b)
    exchange = a.open(b)
    wire.step()
    b.responder.sessions.forget_peer(a.address)
    assert wire.run(exchange) is ExchangePhase.FAILED
    assert not a.clock.covers(Dot(b.replica, 1))


def test_malformed_entry_in_a_push_is_rejected_individually() -> None:
    a, b = pair()
    open_session(a, b)
    (good,) = a.load([kv("k2")])
    assert isinstance(good, messages.InlineEntry)
    malformed = messages.InlineEntry(kv("bad"), GARBAGE)
    b._handle_request(a.address, messages.Give(9, 1, (malformed, good), ()), 0)
    assert b.outbox.take() == [(a.address, messages.Given(9, 1, 1))]
    assert b.entry(kv("bad")) is None


@pytest.mark.slow
def test_largest_clock_part_is_accepted_or_rejected_in_bounded_time() -> None:
    a, b = pair(1)
    open_session(a, b)
    ranges = tuple((3 * i, 3 * i) for i in range(1, 257))
    clock = NodeClock({ReplicaId(r): ranges for r in range(100, 100 + FRAME_BYTES_MAX // 4_200)})
    received = b.responder.handle_request(a.address, messages.ClockShare(9, 1, 0, encode_clock(clock), 0), 0)
    assert received == clock
    joined = b.clock.join(clock).join(NodeClock({ReplicaId(100): ((1, 1_000),)}))
    joined.check_invariants()
    with pytest.raises(EncodingError):
        b.responder.handle_request(a.address, messages.ClockShare(9, 2, 0, encode_clock(clock)[:-1], 0), 0)


def test_idle_session_is_evicted_at_the_session_limit() -> None:
    """Seed 494: a peer behind an asymmetric partition repeatedly occupied the only session."""
    a, c, b = ExchangePeer(1), ExchangePeer(3), ExchangePeer(2, tuning=with_tuning(exchange_sessions_max=1))
    b.put("x")
    a.put("y")
    idle_opening = open_message_of(a.open(b))
    b.responder.handle_open(a.address, idle_opening, 0, may_receive=True)
    for now_ms, response in ((ACTIVE_MS - 1, messages.ExchangeOver), (ACTIVE_MS, messages.ExchangeOpened)):
        b.outbox.take()
        b.responder.handle_open(
            c.address, structs.replace(idle_opening, session=now_ms), now_ms, may_receive=True
        )
        assert [type(message) for _, message in b.outbox.take()] == [response]
    b.responder.sessions.check_invariants()
    b.responder.handle_request(a.address, messages.Give(idle_opening.session, 1, (), ()), ACTIVE_MS)
    assert b.outbox.take() == [(a.address, messages.ExchangeOver(idle_opening.session, is_busy=False))]


def test_evicted_session_cannot_be_reopened() -> None:
    """A second response would carry a clock that is newer than the rows already compared."""
    a, b, c = ExchangePeer(1), ExchangePeer(2, tuning=with_tuning(exchange_sessions_max=1)), ExchangePeer(3)
    b.put("x")
    a.put("y")
    exchange = a.open(b, session=5)
    [(_, opening)] = a.outbox.take()
    assert isinstance(opening, messages.ExchangeOpen)
    b.responder.handle_open(a.address, opening, 0, may_receive=True)
    [(_, late)] = b.outbox.take()
    b.responder.handle_open(c.address, structs.replace(opening, session=6), ACTIVE_MS, may_receive=True)
    b.outbox.take()
    b.responder.handle_open(a.address, opening, 2 * ACTIVE_MS, may_receive=True)
    assert b.outbox.take() == [(a.address, messages.ExchangeOver(5, is_busy=False))]
    assert (c.address, 6) in b.responder.sessions._sessions, "a peer that is refused anyway takes no room"
    b.responder.sessions.handle_closed(c.address, 6)
    assert isinstance(late, messages.ExchangeOpened)
    exchange.handle_opened(late, ACTIVE_MS + 2, link=PeerLink())
    for _, request in a.outbox.take():
        b.responder.handle_request(a.address, request, ACTIVE_MS + 3)
        assert b.outbox.take() == [(a.address, messages.ExchangeOver(5, is_busy=False))]
    b.responder.sessions.handle_timer(ACTIVE_MS + SESSION_IDLE_MS)
    assert b.responder.sessions._evicted == {}


def test_session_of_an_unreachable_peer_blocks_no_others_until_it_resumes() -> None:
    a, b = pair()
    open_session(a, b)
    assert b.responder.sessions.is_receiving(1)
    b.responder.sessions.handle_send_failed(a.address, 1)
    assert not b.responder.sessions.is_receiving(1)
    b.responder.handle_request(a.address, messages.Give(9, 1, (), ()), 2)
    assert b.responder.sessions.is_receiving(2)


def test_finished_session_is_evicted_immediately_and_a_full_responder_reports_busy() -> None:
    a, b, c = ExchangePeer(1), ExchangePeer(2, tuning=with_tuning(exchange_sessions_max=1)), ExchangePeer(3)
    a.put("x")
    exchange = a.open(b)
    Wire(a, b).run(exchange)
    assert exchange.phase is ExchangePhase.COMPLETE
    root = b.store.tree.root
    for session in (2, 3):  # only the clocks differ
        opening = messages.ExchangeOpen(session, 0, root.sum, root.row_count, 0)
        b.responder.handle_open(c.address, opening, 1, may_receive=True)
    first, second = (message for _, message in b.outbox.take())
    assert isinstance(first, messages.ExchangeOpened)
    assert second == messages.ExchangeOver(3, is_busy=True)


@pytest.mark.parametrize("has_given_up", [False, True])
def test_the_transfer_slot_is_reserved_for_a_peer_that_has_waited_long_and_still_asks(has_given_up) -> None:
    node, greedy, waiting = ExchangePeer(1), ExchangePeer(2), ExchangePeer(3)

    def is_accepted(peer: ExchangePeer, now_ms: int) -> bool:
        opening = messages.ExchangeOpen(session=now_ms, salt=0, root=now_ms, row_count=1, clock_hash=0)
        node.responder.handle_open(peer.address, opening, now_ms, may_receive=True)
        ((_, response),) = node.outbox.take()
        return isinstance(response, messages.ExchangeOpened)

    for now_ms in range(1_000, 7_000, 1_000):
        assert is_accepted(greedy, now_ms)
        assert not is_accepted(waiting, now_ms + 1)
    assert not is_accepted(greedy, 7_000)
    assert is_accepted(greedy, 7_000 + ACTIVE_MS) if has_given_up else is_accepted(waiting, 7_001)
