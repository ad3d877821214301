"""Tests the event loop watchdog and its lag histogram."""

import threading

import pytest

from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.telemetry import watchdog
from kvgossip.runtime.telemetry.metrics import DURATION_BOUNDS_S, Histogram
from kvgossip.runtime.telemetry.watchdog import Watchdog
from tests.waiting import until, until_async


def hold_the_loop_until_noticed(watchdog: Watchdog, stalls: int) -> None:
    until(lambda: watchdog.stall_count >= stalls, "the watchdog notices the stall")


@pytest.mark.slow
def test_each_stall_is_counted_and_logged_once_with_its_stack(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(watchdog, "STALL_S", 0.3)
    monkeypatch.setattr(watchdog, "HEARTBEAT_S", 0.1)
    monkeypatch.setattr(watchdog, "IDLE_HEARTBEAT_S", 0.2)
    monkeypatch.setattr(watchdog, "CHECK_S", 0.05)
    events: list[Event] = []
    lag = Histogram(DURATION_BOUNDS_S)

    async def main() -> None:
        watchdog = Watchdog(events.append, lag)
        watchdog.start()
        await until_async(lambda: lag.cumulative_buckets()[-1][1] > 1)
        for stalls in (1, 2):
            hold_the_loop_until_noticed(watchdog, stalls)
            await until_async(lambda: len(events) == 2 * stalls)  # noqa: B023
        watchdog.stop()

    run(main())
    assert [event.name for event in events] == ["loop-stalled", "loop-resumed"] * 2
    assert "hold_the_loop_until_noticed" in str(events[0].fields["stack"])
    assert lag.sum > 0.3


async def test_the_thread_has_ended_when_stop_returns() -> None:
    before = set(threading.enumerate())
    watchdog = Watchdog(lambda _: None, Histogram(DURATION_BOUNDS_S))
    watchdog.start()
    watchdog.stop()
    assert set(threading.enumerate()) <= before


def test_histogram_upper_bounds_are_inclusive() -> None:
    histogram = Histogram((1.0, 2.0))
    for value in (0.5, 1.0, 1.5, 9.0):
        histogram.observe(value)
    assert histogram.cumulative_buckets() == [("1.0", 2.0), ("2.0", 3.0), ("+Inf", 4.0)]
    assert histogram.sum == 12.0
