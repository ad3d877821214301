"""The delay of a commit: whom it waits for, and what ends it."""

import pytest

from kvgossip.runtime.disk.commit_delay import DELAY_S_MAX, ROWS_MAX, ROWS_MIN, CommitDelay


def after_a_commit(row_count: int) -> CommitDelay:
    delay = CommitDelay()
    delay.handle_committed(row_count, 0.0)
    return delay


def test_the_first_write_of_a_quiet_node_does_not_wait():
    delay = CommitDelay()
    delay.note_input()
    assert delay.is_over(1, 0.0)


@pytest.mark.parametrize("row_count", [0, 1, ROWS_MIN - 1, ROWS_MAX, 10 * ROWS_MAX])
def test_nothing_waits_after_a_commit_of_few_or_very_many_rows(row_count: int):
    assert after_a_commit(row_count).is_over(1, 0.0)


def test_the_first_turn_that_brings_nothing_ends_the_wait():
    delay = after_a_commit(ROWS_MIN)
    assert not delay.is_over(0, 0.0), "the answers go out in this turn"
    for count in range(1, 5):
        delay.note_input()
        assert not delay.is_over(count, 0.0)
    assert delay.is_over(4, 0.0)
    delay.note_input()
    assert delay.is_over(1, 0.0), "and it does not begin again"


@pytest.mark.parametrize(("write_count", "now_s"), [(ROWS_MAX, 0.0), (1, DELAY_S_MAX)])
def test_inputs_without_end_do_not_keep_a_commit_from_beginning(write_count: int, now_s: float):
    delay = after_a_commit(ROWS_MIN)
    assert not delay.is_over(0, 0.0)
    delay.note_input()
    assert delay.is_over(write_count, now_s)
