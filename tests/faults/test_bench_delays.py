"""A smoke test of ``python -m bench delays``, which needs strace."""

import pytest

from bench.serving import delays
from tests.faults.strace import need_strace

pytestmark = [pytest.mark.slow, pytest.mark.root]


def test_a_run_measures_every_figure() -> None:
    need_strace()
    assert set(delays.measure()) == {
        *("blocked_get_p50_ms", "blocked_get_p99_ms", "blocked_get_max_ms", "health_check_s"),
        *("stop_s", "stalled_stop_s", "rejoin_after_stop_s", "rejoin_after_kill_s"),
    }
