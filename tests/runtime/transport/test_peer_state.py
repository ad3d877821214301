"""Peers without a link: how long frames wait for one, and how often a node tries to open it."""

import asyncio
import time

import pytest

from kvgossip.node.interface.effects import Lane
from kvgossip.runtime.telemetry.loop_lag import Lateness
from kvgossip.runtime.transport import peer_state as peer_module
from kvgossip.runtime.transport.peer_state import DIALS_PER_S_MAX, HALVED_LATE_S, DialBudget
from tests.runtime.peers import Peer, hang_dials, run_with_two, until


def test_frames_whose_peer_is_not_even_tried_are_reported_once_and_the_next_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.3)

    async def main(one: Peer, two: Peer) -> None:
        take = one.transport._budget.take
        one.transport._budget.take = lambda now_s: False  # type: ignore[method-assign]
        one.send(two)
        one.send(two)
        await until(lambda: one.failed[two.address] == 1)
        assert one.transport.counters()["frames_dropped"] == 2
        one.send(two)
        assert one.transport.counters()["frames_dropped"] == 3
        await until(lambda: one.failed[two.address] == 2)
        assert one.transport.counters()["dials"] == 0
        one.transport._budget.take = take  # type: ignore[method-assign]
        await until(lambda: one.connected[two.address] == 1)
        one.send(two, b"there")
        await until(lambda: two.frames == [b"there"])
        assert one.failed[two.address] == 2
        assert one.event_names() == ["peer-unreachable", "peer-reached"]

    run_with_two(main)


@pytest.mark.long
def test_frames_of_a_node_that_is_late_itself_wait_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.1)

    async def main(one: Peer, two: Peer) -> None:
        hang_dials(one)
        one.send(two)
        time.sleep(0.6)  # the loop is held
        held_until_s = time.monotonic()
        await until(lambda: one.failed[two.address] == 1)
        assert time.monotonic() - held_until_s > 0.5

    run_with_two(main)


@pytest.mark.long
def test_a_try_that_began_before_a_link_does_not_judge_the_frames_after_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.8)

    async def main(one: Peer, two: Peer) -> None:
        greater, lesser = sorted((one, two), key=lambda peer: peer.address, reverse=True)
        hang_dials(greater)
        greater.send(lesser, b"first")
        lesser.send(greater)  # it reaches the one whose try hangs
        await until(lambda: lesser.frames == [b"first"])
        await until(lambda: time.monotonic() > began_s + 1)
        hang_dials(lesser)
        await greater.transport._peers[lesser.address].link.close()  # type: ignore[union-attr]
        await until(lambda: not greater.transport.linked())
        sent_s = time.monotonic()
        greater.send(lesser, b"second")
        await until(lambda: bool(greater.failed))
        assert time.monotonic() - sent_s > 0.7

    began_s = time.monotonic()
    run_with_two(main)


def test_what_a_link_leaves_that_is_closed_in_order_waits_for_another_no_longer_than_the_rest(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(peer_module, "FRAMES_WAIT_S", 0.2)

    async def main(one: Peer, two: Peer) -> None:
        one.send(two)
        await until(lambda: two.frames == [b"hello"])
        hang_dials(one)
        closing = asyncio.create_task(one.transport._peers[two.address].link.close())  # type: ignore[union-attr]
        await asyncio.sleep(0)
        one.transport._peers[two.address].queue.push(b"left", Lane.CONTROL)
        await closing
        await until(lambda: one.failed[two.address] == 1)

    run_with_two(main)


# -- the budget of tries


def tries(budget: DialBudget, lateness: Lateness, *, from_s: float, late_s: float, seconds: int = 10) -> int:
    """How many tries are granted to a node that asks for far more, ten times a second."""
    granted = 0
    for tick in range(seconds * 10):
        lateness.note(late_s)
        now_s = from_s + (tick + 1) / 10
        while budget.take(now_s):
            granted += 1
    return granted


@pytest.mark.parametrize("from_s", [0.0, 100.0])
def test_a_second_of_tries_at_once_and_then_so_many_a_second(from_s: float) -> None:
    """However long none was made: a second's worth is kept, no more."""
    lateness = Lateness()
    most = DIALS_PER_S_MAX * 11
    assert most - 7 <= tries(DialBudget(0.0, lateness), lateness, from_s=from_s, late_s=0.0) <= most


def test_a_late_node_tries_seldom_and_soon_again_when_it_is_not_late() -> None:
    lateness = Lateness()
    budget = DialBudget(0.0, lateness)
    while budget.take(0.0):
        pass
    assert tries(budget, lateness, from_s=0.0, late_s=HALVED_LATE_S) in range(310, 321), "half"
    assert tries(budget, lateness, from_s=10.0, late_s=0.5) in range(11, 14), "one or two a second"
    tries(budget, lateness, from_s=20.0, late_s=0.0, seconds=5)
    assert tries(budget, lateness, from_s=25.0, late_s=0.0) in range(600, 641)
