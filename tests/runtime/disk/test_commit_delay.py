"""Tests when the group-commit delay applies, and what ends it."""

import pytest

from kvgossip.runtime.disk.commit_delay import DELAY_S_MAX, ROWS_MAX, ROWS_MIN, CommitDelay


def after_a_commit(row_count: int) -> CommitDelay:
    delay = CommitDelay()
    delay.handle_committed(row_count, 0.0)
    return delay


def test_first_write_on_an_idle_node_is_not_delayed():
    delay = CommitDelay()
    delay.record_input()
    assert delay.may_commit(1, 0.0)


@pytest.mark.parametrize("row_count", [0, 1, ROWS_MIN - 1, ROWS_MAX, 10 * ROWS_MAX])
def test_no_delay_after_a_very_small_or_very_large_commit(row_count: int):
    assert after_a_commit(row_count).may_commit(1, 0.0)


def test_first_idle_loop_iteration_ends_the_delay():
    delay = after_a_commit(ROWS_MIN)
    assert not delay.may_commit(0, 0.0), "the answers go out in this turn"
    for count in range(1, 5):
        delay.record_input()
        assert not delay.may_commit(count, 0.0)
    assert delay.may_commit(4, 0.0)
    delay.record_input()
    assert delay.may_commit(1, 0.0), "and it does not begin again"


@pytest.mark.parametrize(("write_count", "now_s"), [(ROWS_MAX, 0.0), (1, DELAY_S_MAX)])
def test_continuous_input_cannot_delay_a_commit_indefinitely(write_count: int, now_s: float):
    delay = after_a_commit(ROWS_MIN)
    assert not delay.may_commit(0, 0.0)
    delay.record_input()
    assert delay.may_commit(write_count, now_s)
