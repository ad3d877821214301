"""How many requests the congestion window admits, and how it reacts to the delay of their responses."""

from kvgossip.config import Tuning
from kvgossip.replica.flow_control.repair_limits import PeerLink
from kvgossip.replica.repair.request_window import (
    INITIAL_BYTES_MIN,
    MESSAGES_PER_WINDOW,
    QUEUE_DELAY_MS,
    RequestWindow,
    WindowSize,
)
from kvgossip.wire.messages import Compare, ExchangeMessage, Fetch, Give, InlineEntry, RangeRows
from tests.replica.manual_replica import kv

ROUND_TRIP_MS = 10
TARGET_DELAY_MS = 2 * ROUND_TRIP_MS + QUEUE_DELAY_MS
FETCH = Fetch(1, 1, ranges=bytes(16), after=b"")


def admitted_count(request: Fetch | Give) -> int:
    """Return how many copies of ``request`` fit in a new window."""
    window = RequestWindow(Tuning(), PeerLink(), round_trip_ms=ROUND_TRIP_MS)
    for count in range(window.requests_max):
        if not window.has_capacity:
            return count
        window.reserve(request, 0)
    return window.requests_max


def size_after(request: ExchangeMessage, *, elapsed_ms: int, delivered_bytes: int) -> int:
    """Return the size of a new window after one response."""
    window = WindowSize(ROUND_TRIP_MS)
    assert window.size_bytes == INITIAL_BYTES_MIN
    window.adjust(request, elapsed_ms=elapsed_ms, own_bytes=delivered_bytes, session_bytes=delivered_bytes)
    return window.size_bytes


def test_requests_are_admitted_until_their_expected_responses_fill_the_window() -> None:
    assert admitted_count(FETCH) == MESSAGES_PER_WINDOW


def test_request_that_fills_the_window_leaves_room_for_one_more_to_keep_the_link_busy() -> None:
    assert admitted_count(Give(1, 1, (InlineEntry(kv("k"), bytes(INITIAL_BYTES_MIN)),), ())) == 2


def test_window_grows_if_the_link_delivers_more_within_the_target_delay() -> None:
    size = size_after(FETCH, elapsed_ms=TARGET_DELAY_MS // 2, delivered_bytes=INITIAL_BYTES_MIN)
    assert size == 2 * INITIAL_BYTES_MIN


def test_small_prompt_response_does_not_shrink_the_window() -> None:
    """It shows that the session had little to send, and not that the link is slow."""
    assert size_after(FETCH, elapsed_ms=ROUND_TRIP_MS, delivered_bytes=100) == INITIAL_BYTES_MIN


def test_late_response_never_grows_the_window() -> None:
    """The queue is already too long, however much the link has delivered."""
    size = size_after(FETCH, elapsed_ms=2 * TARGET_DELAY_MS, delivered_bytes=4 * INITIAL_BYTES_MIN)
    assert size == INITIAL_BYTES_MIN


def test_late_response_shrinks_the_window_unless_the_peer_was_computing_fingerprints() -> None:
    def shrinks(request: Compare | Fetch) -> bool:
        return size_after(request, elapsed_ms=2 * TARGET_DELAY_MS, delivered_bytes=1_000) < INITIAL_BYTES_MIN

    assert shrinks(FETCH)
    assert shrinks(Compare(1, 1, children=(), rows=(RangeRows(prefix=0, bits=16, rows=bytes(16)),)))
    assert not shrinks(Compare(1, 1, children=(), rows=()))
