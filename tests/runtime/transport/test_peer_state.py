"""Tests how long frames wait for a link, and the dial rate limit."""

import asyncio
import time

import pytest

from kvgossip.runtime.telemetry.watchdog import LoopLag
from kvgossip.runtime.transport import peer_state
from kvgossip.runtime.transport.dial_scheduler import DIALS_PER_S_MAX, HALF_RATE_LAG_S, DialBudget
from kvgossip.wire.handling import Lane
from tests.runtime.peers import NEVER_S, LoopbackPeer, hang_dials
from tests.waiting import until_async


async def test_queued_frames_time_out_without_a_dial_and_later_ones_fail_fast(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.3)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        take = first.transport._dial_scheduler._budget.take
        first.transport._dial_scheduler._budget.take = lambda now_s: False  # type: ignore[method-assign]
        first.send(second)
        first.send(second)
        await until_async(lambda: first.failed[second.address] == 1)
        assert first.transport.counters()["frames_dropped"] == 2
        first.send(second)
        assert first.transport.counters()["frames_dropped"] == 3
        await until_async(lambda: first.failed[second.address] == 2)
        assert first.transport.counters()["dials"] == 0
        first.transport._dial_scheduler._budget.take = take  # type: ignore[method-assign]
        await until_async(lambda: first.connected[second.address] == 1)
        first.send(second, b"there")
        await until_async(lambda: second.frames == [b"there"])
        assert first.failed[second.address] == 2
        assert first.event_names() == ["peer-unreachable", "peer-reached"]


async def test_the_periodic_check_of_the_peers_outlives_an_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LoopbackPeer() as first, LoopbackPeer():
        lags_s: list[float] = []

        def fail_once(lag_s: float) -> None:
            lags_s.append(lag_s)
            if len(lags_s) == 1:
                raise OSError("injected")

        asyncio.get_running_loop().set_exception_handler(lambda *_: None)
        monkeypatch.setattr(first.transport._dial_scheduler, "record_lag", fail_once)
        await until_async(lambda: len(lags_s) > 1)


@pytest.mark.slow
async def test_loop_lag_extends_the_queue_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.1)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        hang_dials(first)
        first.send(second)
        time.sleep(0.6)  # stalls the loop
        stall_end_s = time.monotonic()
        await until_async(lambda: first.failed[second.address] == 1)
        assert time.monotonic() - stall_end_s > 0.5


@pytest.mark.slow
async def test_old_hung_dial_does_not_shorten_the_queue_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", NEVER_S)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        higher, lower = sorted((first, second), key=lambda peer: peer.address, reverse=True)
        hang_dials(higher)
        higher.send(lower, b"first")
        lower.send(higher)  # connects in the direction that does not hang
        await until_async(lambda: lower.frames == [b"first"])
        monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.4)
        loop, dialed_s = asyncio.get_running_loop(), higher.transport._peers[lower.address].last_dial_s
        await until_async(lambda: loop.time() > dialed_s + 0.4, "the dial is older than the queue timeout")
        hang_dials(lower)
        await higher.transport._peers[lower.address].link.close()  # type: ignore[union-attr]
        await until_async(lambda: not higher.transport.connected_peers())
        sent_s = time.monotonic()
        higher.send(lower, b"second")
        await until_async(lambda: bool(higher.failed))
        assert time.monotonic() - sent_s > 0.35


async def test_frames_left_by_a_graceful_close_time_out_normally(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", 0.2)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: second.frames == [b"hello"])
        hang_dials(first)
        closing = asyncio.create_task(first.transport._peers[second.address].link.close())  # type: ignore[union-attr]
        await asyncio.sleep(0)
        first.transport._peers[second.address].queue.push(b"left", Lane.CONTROL)
        await closing
        await until_async(lambda: first.failed[second.address] == 1)


# -- the dial budget


def granted_dials(
    budget: DialBudget, loop_lag: LoopLag, *, from_s: float, lag_s: float, seconds: int = 10
) -> int:
    """Return how many dials are granted if the budget is exhausted ten times per second."""
    granted = 0
    for tick in range(seconds * 10):
        loop_lag.record(lag_s)
        now_s = from_s + (tick + 1) / 10
        while budget.take(now_s):
            granted += 1
    return granted


@pytest.mark.parametrize("from_s", [0.0, 100.0])
def test_dial_budget_allows_a_one_second_burst_and_then_a_fixed_rate(from_s: float) -> None:
    """A long idle period does not increase the burst."""
    loop_lag = LoopLag()
    limit = DIALS_PER_S_MAX * 11
    assert limit - 7 <= granted_dials(DialBudget(0.0, loop_lag), loop_lag, from_s=from_s, lag_s=0.0) <= limit


def test_dial_rate_falls_with_loop_lag_and_recovers() -> None:
    loop_lag = LoopLag()
    budget = DialBudget(0.0, loop_lag)
    while budget.take(0.0):
        pass
    assert granted_dials(budget, loop_lag, from_s=0.0, lag_s=HALF_RATE_LAG_S) in range(310, 321), "half"
    assert granted_dials(budget, loop_lag, from_s=10.0, lag_s=0.5) in range(11, 14), "one or two a second"
    granted_dials(budget, loop_lag, from_s=20.0, lag_s=0.0, seconds=5)
    assert granted_dials(budget, loop_lag, from_s=25.0, lag_s=0.0) in range(600, 641)
