"""Tests when the group-commit delay applies, and what ends it."""

import pytest

from kvgossip.runtime.disk.commit_delay import DELAY_S_MAX, REQUESTS_MIN, ROWS_MAX, CommitDelay

GROUP = 2 * REQUESTS_MIN


def complete_round(delay: CommitDelay, returning_count: int, now_s: float = 0.0) -> bool:
    """Answer a group, of which some clients return at once. Return True if the commit was delayed."""
    delay.record_answered(GROUP)
    is_delayed = delay.remaining_s(0, now_s) > 0
    delay.record_arrived(returning_count)
    assert delay.remaining_s(returning_count, now_s + DELAY_S_MAX * 1.01) == 0
    return is_delayed


def with_returning_clients() -> CommitDelay:
    delay = CommitDelay()
    complete_round(delay, GROUP)
    return delay


def test_write_on_an_idle_node_is_not_delayed():
    delay = with_returning_clients()
    delay.record_arrived(1)
    assert delay.remaining_s(1, 0.0) == 0


def test_a_few_clients_are_not_waited_for():
    delay = with_returning_clients()
    delay.record_answered(REQUESTS_MIN - 1)
    assert delay.remaining_s(1, 0.0) == 0


def test_last_client_of_the_group_ends_the_delay():
    delay = with_returning_clients()
    delay.record_answered(GROUP)
    assert delay.remaining_s(0, 0.0) == DELAY_S_MAX
    for count, is_delayed in ((GROUP - 1, True), (1, False), (0, False)):
        delay.record_arrived(count)
        assert (delay.remaining_s(1, 0.0) > 0) == is_delayed


@pytest.mark.parametrize(("write_count", "now_s"), [(ROWS_MAX, 0.0), (1, DELAY_S_MAX)])
def test_further_responses_cannot_delay_a_commit_indefinitely(write_count: int, now_s: float):
    delay = with_returning_clients()
    delay.record_answered(GROUP)
    assert delay.remaining_s(0, 0.0) > 0
    delay.record_answered(GROUP)
    assert delay.remaining_s(write_count, now_s) == 0


def test_clients_are_waited_for_only_if_the_previous_group_came_back():
    delay = CommitDelay()
    returning_counts = (GROUP, GROUP, 1, 1, GROUP, GROUP)
    delayed = [complete_round(delay, count, now_s) for now_s, count in enumerate(returning_counts)]
    assert delayed == [False, True, True, False, False, True]


def test_clients_that_wait_for_other_nodes_are_not_waited_for():
    delay = with_returning_clients()
    delay.record_answered(GROUP)
    for _ in range(GROUP):
        delay.record_answered(-1)
    assert delay.remaining_s(1, 0.0) == 0
