"""Long frames take turns with each other and with clients, and clients cannot starve them."""

import asyncio
from collections.abc import Callable

import pytest

from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import frame_scheduler as long_frames
from kvgossip.runtime.transport.frame_scheduler import LONG_S, PAUSE_TURNS, UNPAUSED_S_MAX, LongFrames

FRAME_S = 2 * LONG_S


class Node:
    """Links and clients on a clock that only their work advances. ``events`` has a dot for each turn."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, wait_s: float = 60.0) -> None:
        self.now_s = 0.0
        self.events = ""
        self.frames = LongFrames()
        monkeypatch.setattr(long_frames, "monotonic", lambda: self.now_s)
        monkeypatch.setattr(long_frames, "thread_time", lambda: self.now_s)
        monkeypatch.setattr(long_frames, "WAIT_S_MAX", wait_s)

    def work(self, event: str, took_s: float) -> float:
        self.events += event
        self.now_s += took_s
        return took_s

    def serve(self, links: str, count: int, *, frame_s: float = FRAME_S, turn_s: float = 0.0) -> str:
        """Each link receives ``count`` frames, while clients take ``turn_s`` in every turn of the loop."""

        async def read(link: str) -> None:
            for _ in range(count):
                assert await self.frames.run(lambda: self.work(link, frame_s)) == frame_s

        async def main() -> None:
            reading = asyncio.gather(*map(read, links))
            while not reading.done():
                await asyncio.sleep(0)
                self.work(".", turn_s)
            await reading

        run(main())
        return self.events.strip(".")


def test_links_take_turns_in_order_with_a_pause_after_each_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    events = Node(monkeypatch).serve("abc", 2)
    assert events.replace("." * PAUSE_TURNS, " ").replace(".", "") == "a b c a b c"


def test_a_frame_that_turns_out_short_causes_no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Node(monkeypatch).serve("a", 3, frame_s=LONG_S / 2) == "aaa"


def test_a_pause_ends_once_it_has_lasted_as_long_as_the_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Node(monkeypatch).serve("a", 3, turn_s=0.6 * FRAME_S) == "a..a..a"


def test_frames_make_up_for_long_turns_of_clients_within_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    events = Node(monkeypatch).serve("a", 100, turn_s=10 * UNPAUSED_S_MAX)
    in_a_row = [len(frames) for frames in events.split(".")[1:-1]]
    assert in_a_row
    assert all(0 <= count - round(UNPAUSED_S_MAX / FRAME_S) <= 2 for count in in_a_row), events


def test_a_frame_does_not_wait_for_its_turn_beyond_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(monkeypatch, wait_s=0.0)
    monkeypatch.setattr(long_frames, "PAUSE_TURNS", 10**9)

    async def main() -> None:
        pausing = asyncio.create_task(node.frames.run(lambda: node.work("a", FRAME_S)))
        await asyncio.sleep(0)
        await node.frames.run(lambda: node.work("b", 0.0))
        assert not pausing.done()
        pausing.cancel()

    run(main())
    assert node.events == "ab"


def _fail() -> float:
    raise ValueError("a handler has failed")


@pytest.mark.parametrize("handle", [_fail, lambda: FRAME_S], ids=["fails", "is cancelled"])
def test_a_link_that_ends_gives_up_its_turn(
    monkeypatch: pytest.MonkeyPatch, handle: Callable[[], float]
) -> None:
    node = Node(monkeypatch)

    async def main() -> None:
        ending = asyncio.create_task(node.frames.run(handle))
        await asyncio.sleep(0)
        ending.cancel()
        (outcome,) = await asyncio.gather(ending, return_exceptions=True)
        assert isinstance(outcome, ValueError | asyncio.CancelledError)
        following = asyncio.create_task(node.frames.run(lambda: node.work("b", 0.0)))
        await asyncio.sleep(0)
        assert following.done()

    run(main())
