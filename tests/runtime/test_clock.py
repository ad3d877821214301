"""The clock tells a possible suspend from noise, and periodic tasks share their wakeups."""

from random import Random
from types import SimpleNamespace

import pytest

from kvgossip.runtime import clock
from kvgossip.runtime.clock import STEP_MS_MIN, SystemClock, aligned_delay_s

HOUR_MS = 3_600_000


class Host:
    """Stands in for the module ``time``."""

    def __init__(self) -> None:
        self.monotonic_ms, self.suspended_ms, self.set_ms = 5_000, 0, 1_700_000_000_000
        self.delays_ms: list[int] = []
        """How long the thread waits before each of the next readings of the wall clock."""

    def monotonic_ns(self) -> int:
        return self.monotonic_ms * 10**6

    def clock_gettime_ns(self, _: int) -> int:
        return (self.monotonic_ms + self.suspended_ms) * 10**6

    def time_ns(self) -> int:
        self.monotonic_ms += self.delays_ms.pop() if self.delays_ms else 0
        return (self.monotonic_ms + self.suspended_ms + self.set_ms) * 10**6


@pytest.fixture(params=[7, None], ids=["linux", "no-boottime"])
def host(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setattr(clock, "_CLOCK_BOOTTIME", request.param)
    monkeypatch.setattr(clock, "time", host := Host())
    return host


@pytest.mark.parametrize(
    ("steps_ms", "expected_ms"),
    [
        ([STEP_MS_MIN], STEP_MS_MIN),
        ([HOUR_MS, 0, HOUR_MS], 2 * HOUR_MS),
        ([STEP_MS_MIN - 1] * 3, 0),
        ([10] * 1_000, 0),
        ([-HOUR_MS], 0),
        ([HOUR_MS, -HOUR_MS], HOUR_MS),
        ([-HOUR_MS, STEP_MS_MIN], STEP_MS_MIN),
    ],
)
def test_only_large_forward_steps_count(host: Host, steps_ms: list[int], expected_ms: int) -> None:
    system_clock = SystemClock()
    before = now = system_clock.read()
    for step_ms in steps_ms:
        host.set_ms += step_ms
        now = system_clock.read()
    assert now.asleep_ms == now.stepped_ms == expected_ms
    assert now.steady_ms == before.steady_ms, "skew correction must still see the step"


def test_suspend_counts_once(host: Host) -> None:
    system_clock = SystemClock()
    system_clock.read()
    host.suspended_ms += HOUR_MS
    assert system_clock.read().asleep_ms == HOUR_MS


@pytest.mark.parametrize("delay_count", range(1, 6))
def test_delay_between_two_readings_is_no_step(host: Host, delay_count: int) -> None:
    system_clock = SystemClock()
    system_clock.read()
    host.delays_ms = [HOUR_MS] * delay_count
    assert [system_clock.read().asleep_ms for _ in range(3)] == [0, 0, 0]
    assert not host.delays_ms


def test_periodic_timers_align_to_a_common_grid(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, wakeups_s = Random(1), []
    for _ in range(200):
        now_s, period_s = rng.uniform(0, 1e6), rng.choice((1.0, 2.0))
        monkeypatch.setattr(clock, "time", SimpleNamespace(monotonic=lambda now_s=now_s: now_s))
        delay_s = aligned_delay_s(period_s)
        assert 0.1 * period_s <= delay_s <= 1.1 * period_s
        wakeups_s.append(now_s + delay_s)
    for wakeup_s in wakeups_s:
        assert wakeup_s - wakeups_s[0] == pytest.approx(round(wakeup_s - wakeups_s[0]), abs=1e-6)
