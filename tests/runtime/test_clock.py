"""Tests that periodic tasks share their wakeups."""

from random import Random
from types import SimpleNamespace

import pytest

from kvgossip.runtime import clock
from kvgossip.runtime.clock import aligned_delay_s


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
