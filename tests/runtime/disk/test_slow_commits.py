"""When a disk counts as slow, and how often that is logged."""

from types import SimpleNamespace

import pytest

from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.disk import slow_commits
from kvgossip.runtime.disk.slow_commits import SlowCommits


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now_s=0)
    monkeypatch.setattr(slow_commits, "monotonic", lambda: clock.now_s)
    return clock


@pytest.mark.parametrize(
    ("durations_by_end_s", "asked_s", "is_slow"),
    [
        ({}, 0, False),
        ({1: 0.49, 2: 0.49}, 2, False),
        ({1: 0.5}, 60, True),
        ({1: 0.5}, 61, False),
        ({1: 0.9, 2: 0.001}, 2, False),
        ({1: 0.9, 2: 0.001, 30: 0.9, 31: 0.001}, 60, True),
        ({1: 0.9, 2: 0.001, 30: 0.9, 31: 0.001}, 61, False),
    ],
)
def test_the_latest_commit_or_any_two_count_for_a_minute(
    clock: SimpleNamespace, durations_by_end_s: dict[int, float], asked_s: int, is_slow: bool
) -> None:
    commits = SlowCommits(lambda event: None)
    for clock.now_s, duration_s in durations_by_end_s.items():
        commits.record(duration_s)
    clock.now_s = asked_s
    assert commits.is_disk_slow == is_slow


def test_slow_commits_are_logged_once_a_minute_with_their_count(clock: SimpleNamespace) -> None:
    events: list[Event] = []
    commits = SlowCommits(events.append)
    for second in range(100):
        clock.now_s = second
        commits.record(0.9)
        commits.record(0.001)
    assert events == [Event("disk-slow", {"duration_ms": 900, "count": count}) for count in (1, 60)]
