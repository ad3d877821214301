"""The chores of an idle process wake it together."""

from random import Random
from types import SimpleNamespace

import pytest

from kvgossip.runtime import clock
from kvgossip.runtime.clock import shared_pause_s


def test_chores_that_are_planned_at_any_moments_end_on_one_grid(monkeypatch: pytest.MonkeyPatch) -> None:
    rng, ends_s = Random(1), []
    for _ in range(200):
        now_s, period_s = rng.uniform(0, 1e6), rng.choice((1.0, 2.0))
        monkeypatch.setattr(clock, "time", SimpleNamespace(monotonic=lambda now_s=now_s: now_s))
        pause_s = shared_pause_s(period_s)
        assert 0.1 * period_s <= pause_s <= 1.1 * period_s
        ends_s.append(now_s + pause_s)
    for end_s in ends_s:
        assert end_s - ends_s[0] == pytest.approx(round(end_s - ends_s[0]), abs=1e-6)
