"""Tests that expensive frames share the loop with clients, and that neither starves."""

import asyncio
from collections.abc import Callable

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import frame_scheduler
from kvgossip.runtime.transport.frame_scheduler import (
    EXPENSIVE_FRAME_S,
    PAUSE_ITERATIONS,
    UNPAUSED_S_MAX,
    FrameScheduler,
)

FRAME_S = 2 * EXPENSIVE_FRAME_S


class SimulatedLoad:
    """Links and clients on a fake clock. ``events`` has a letter per frame and a "." per iteration."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, wait_s: float = 60.0) -> None:
        self.now_s = 0.0
        self.events = ""
        self.scheduler = FrameScheduler()
        monkeypatch.setattr(frame_scheduler, "monotonic", lambda: self.now_s)
        monkeypatch.setattr(frame_scheduler, "thread_time", lambda: self.now_s)
        monkeypatch.setattr(frame_scheduler, "WAIT_S_MAX", wait_s)

    def work(self, event: str, elapsed_s: float) -> float:
        self.events += event
        self.now_s += elapsed_s
        return elapsed_s

    def serve(self, links: str, count: int, *, frame_s: float = FRAME_S, client_s: float = 0.0) -> str:
        """Handle ``count`` frames per link, while clients use ``client_s`` in every loop iteration."""

        async def read(link: str) -> None:
            for _ in range(count):
                assert await self.scheduler.run(lambda: self.work(link, frame_s)) == frame_s

        async def main() -> None:
            reading = asyncio.gather(*map(read, links))
            while not reading.done():
                await asyncio.sleep(0)
                self.work(".", client_s)
            await reading

        run(main())
        return self.events.strip(".")


def test_links_take_turns_in_order_with_a_pause_after_each_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    events = SimulatedLoad(monkeypatch).serve("abc", 2)
    assert events.replace("." * PAUSE_ITERATIONS, " ").replace(".", "") == "a b c a b c"


def test_cheap_frame_causes_no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    assert SimulatedLoad(monkeypatch).serve("a", 3, frame_s=EXPENSIVE_FRAME_S / 2) == "aaa"


def test_a_pause_ends_once_it_has_lasted_as_long_as_the_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    assert SimulatedLoad(monkeypatch).serve("a", 3, client_s=0.6 * FRAME_S) == "a..a..a"


def test_frames_get_bounded_compensation_for_slow_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    events = SimulatedLoad(monkeypatch).serve("a", 100, client_s=10 * UNPAUSED_S_MAX)
    run_lengths = [len(frames) for frames in events.split(".")[1:-1]]
    assert run_lengths
    assert all(0 <= count - round(UNPAUSED_S_MAX / FRAME_S) <= 2 for count in run_lengths), events


def test_wait_for_the_scheduler_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    load = SimulatedLoad(monkeypatch, wait_s=0.0)
    monkeypatch.setattr(frame_scheduler, "PAUSE_ITERATIONS", 10**9)

    async def main() -> None:
        pausing = asyncio.create_task(load.scheduler.run(lambda: load.work("a", FRAME_S)))
        await asyncio.sleep(0)
        await load.scheduler.run(lambda: load.work("b", 0.0))
        assert not pausing.done()
        pausing.cancel()

    run(main())
    assert load.events == "ab"


def _fail() -> float:
    raise ValueError("a handler has failed")


@pytest.mark.parametrize("handle", [_fail, lambda: FRAME_S], ids=["fails", "is cancelled"])
async def test_failed_or_canceled_frame_releases_the_scheduler(
    monkeypatch: pytest.MonkeyPatch, handle: Callable[[], float]
) -> None:
    load = SimulatedLoad(monkeypatch)
    ending = asyncio.create_task(load.scheduler.run(handle))
    await asyncio.sleep(0)
    ending.cancel()
    (outcome,) = await asyncio.gather(ending, return_exceptions=True)
    assert isinstance(outcome, ValueError | asyncio.CancelledError)
    following = asyncio.create_task(load.scheduler.run(lambda: load.work("b", 0.0)))
    await asyncio.sleep(0)
    assert following.done()
