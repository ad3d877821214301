"""Tests for the event scheduler and the simulated clocks."""

from functools import partial

from kvgossip.lab.sim.hosts import EPOCH_MS
from kvgossip.lab.sim.scheduler import MS, SECOND, Scheduler
from kvgossip.replica.interface.effects import Now
from tests.simulation.world.node import SimClock


def test_simultaneous_events_run_in_scheduling_order() -> None:
    scheduler = Scheduler()
    seen: list[str] = []
    for name in "cab":
        scheduler.at(5, partial(seen.append, name))
    scheduler.at(3, lambda: seen.append("first"))
    scheduler.run_until(10)
    assert seen == ["first", "c", "a", "b"]
    assert scheduler.now_us == 10


def test_an_event_may_schedule_another_for_the_same_moment() -> None:
    scheduler = Scheduler()
    seen: list[int] = []
    scheduler.at(5, lambda: scheduler.after(0, lambda: seen.append(scheduler.now_us)))
    scheduler.run_until(5)
    assert seen == [5]


def test_an_event_in_the_past_happens_now() -> None:
    scheduler = Scheduler()
    seen: list[int] = []
    scheduler.run_until(7)
    scheduler.at(3, lambda: seen.append(scheduler.now_us))
    scheduler.run_until(7)
    assert seen == [7]


def test_deadline_on_a_skewed_clock_never_fires_early() -> None:
    for skew_ppm in (-200, 0, 137):
        clock = SimClock(skew_ppm=skew_ppm)
        clock.restart(3 * SECOND, 12_345)
        for deadline_ms in (12_345, 12_346, 99_999):
            time_us = clock.simulated_time_us(deadline_ms)
            assert clock.read(time_us).monotonic_ms >= deadline_ms
            assert time_us <= 3 * SECOND or clock.read(time_us - 2).monotonic_ms < deadline_ms


def test_only_the_wall_clock_has_coarse_ticks_and_jumps() -> None:
    clock = SimClock(wall_tick_ms=1_000)
    clock.restart(0, 0)
    assert clock.read(1_700 * MS) == Now(1_700, EPOCH_MS + 1_000)
    clock.wall_offset_ms -= 3_600_000
    assert clock.read(1_800 * MS) == Now(1_800, EPOCH_MS + 1_000 - 3_600_000)


def test_time_does_not_go_back() -> None:
    scheduler = Scheduler()
    scheduler.run_until(10)
    scheduler.run_until(5)
    assert scheduler.now_us == 10
