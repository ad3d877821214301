"""The delay-based window, and the timer that tells a slow link from a lost push."""

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.ids import Address
from kvgossip.replica.flow_control.congestion_window import (
    INITIAL_WINDOW_BYTES,
    QUEUE_DELAY_MS,
    WINDOW_BYTES_MIN,
    CongestionWindow,
)
from kvgossip.replica.flow_control.retransmission import (
    LARGE_BYTES,
    SLOW_BYTES_PER_MS,
    STALL_MS_MAX,
    LinkBacklog,
    PushTimer,
)

A, B = Address("a:1"), Address("b:1")
BYTES_MAX = 2 << 20


def respond(window: CongestionWindow, count: int, delay_ms: int, gap_ms: int = 250) -> int:
    for number in range(1, count + 1):
        window.handle_response(CHUNK_BYTES, delay_ms=delay_ms, in_flight=window.size, now_ms=number * gap_ms)
    return window.size


def test_a_window_grows_until_responses_queue_and_stays_within_its_limits() -> None:
    window = CongestionWindow(BYTES_MAX)
    assert respond(window, 4, 300) == 2 * INITIAL_WINDOW_BYTES
    assert respond(window, 100, 300 + QUEUE_DELAY_MS) == BYTES_MAX
    assert respond(window, 1, 301 + QUEUE_DELAY_MS) == BYTES_MAX - CHUNK_BYTES
    assert respond(window, 100, 301 + QUEUE_DELAY_MS) == WINDOW_BYTES_MIN


def test_a_longer_route_becomes_the_baseline_but_a_narrower_link_does_not() -> None:
    longer, narrower = CongestionWindow(BYTES_MAX), CongestionWindow(BYTES_MAX)
    for window in (longer, narrower):
        assert respond(window, 100, 5) == BYTES_MAX
    assert respond(longer, 100, 500, gap_ms=1) == BYTES_MAX
    assert respond(narrower, 100, 500, gap_ms=250) == WINDOW_BYTES_MIN


def test_a_window_that_is_hardly_used_does_not_grow() -> None:
    window = CongestionWindow(BYTES_MAX)
    window.handle_response(5_000, delay_ms=1, in_flight=5_000, now_ms=1)
    assert window.size == INITIAL_WINDOW_BYTES


def test_one_fast_response_lowers_the_baseline() -> None:
    window = CongestionWindow(BYTES_MAX)
    assert respond(window, 100, 300) == BYTES_MAX
    respond(window, 1, 5)
    assert respond(window, 1, 300) < BYTES_MAX


def waits_until_ms(backlog: LinkBacklog, peer: Address) -> int:
    timer = PushTimer(peer, 1_000, backlog)
    timer.restart(0)
    while timer.extend(timer.deadline_ms):
        pass
    return timer.deadline_ms


def test_a_push_waits_longer_only_behind_large_frames_on_its_own_link() -> None:
    backlog = LinkBacklog()
    backlog.record_frame(A, 3_000 * SLOW_BYTES_PER_MS, 0)
    for _ in range(100):
        backlog.record_frame(B, LARGE_BYTES - 1, 0)
    assert (waits_until_ms(backlog, A), waits_until_ms(backlog, B)) == (4_000, 1_000)


def test_a_push_does_not_wait_forever_on_a_link_that_stays_busy() -> None:
    backlog = LinkBacklog()
    backlog.record_frame(A, 1 << 20, 10 * STALL_MS_MAX)
    assert waits_until_ms(backlog, A) == STALL_MS_MAX
