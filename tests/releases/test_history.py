"""The oracle of the rolling upgrade test detects lost and resurrected values."""

import pytest

from tests.releases.history import Timestamp, Write, find_violation

pytestmark = pytest.mark.slow

EARLY, LATE = (1, 0), (1, 1)


def kv(value: str | None, timestamp: Timestamp | None) -> Write:
    return Write("n1", "kv", "key", value, timestamp)


def mv(value: str | None, *observed: str, is_acknowledged: bool = True) -> Write:
    return Write("n1", "mv", "key", value, EARLY if is_acknowledged else None, frozenset(observed))


@pytest.mark.parametrize(
    ("writes", "allowed", "forbidden"),
    [
        ([kv("a", EARLY), kv("b", LATE)], ["b"], ["a", "", "ab"]),
        ([kv("b", LATE), kv("a", EARLY)], ["b"], ["a"]),
        ([kv("a", EARLY), kv(None, LATE)], [""], ["a"]),
        ([kv("a", LATE), kv("b", LATE)], ["a", "b"], [""]),  # a tie, which all nodes decide alike
        ([kv("a", EARLY), kv("b", None)], ["a", "b"], [""]),
        ([kv("a", None)], ["a", ""], ["b"]),
        ([mv("a"), mv("b")], ["ab"], ["a", "b", ""]),
        ([mv("a"), mv("b", "a")], ["b"], ["a", "ab", ""]),
        ([mv("a"), mv("b"), mv("c", "a")], ["bc"], ["c", "abc"]),
        ([mv("a"), mv(None, "a")], [""], ["a"]),
        ([mv("a"), mv("b", "a", is_acknowledged=False)], ["a", "b", "ab", ""], ["c"]),
    ],
)
def test_a_reader_may_see_the_right_values_only(
    writes: list[Write], allowed: list[str], forbidden: list[str]
) -> None:
    """Each letter of a string stands for one value."""
    for seen in allowed:
        assert find_violation(writes, set(seen)) is None, seen
    for seen in forbidden:
        assert find_violation(writes, set(seen)), seen
