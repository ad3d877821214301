"""The polling function returns what it waited for, and fails with the cause at its deadline."""

import asyncio

import pytest

from tests import waiting
from tests.waiting import until, until_async


def test_the_first_true_value_is_returned() -> None:
    assert until(iter([None, 0, 0.5]).__next__) == 0.5
    assert asyncio.run(until_async(iter(["", "ready"]).__next__)) == "ready"


def test_an_error_ends_the_wait_unless_it_is_ignored() -> None:
    divisors = [2, 0, 0]
    with pytest.raises(ZeroDivisionError):
        until(lambda: 4 // divisors.pop())
    assert until(lambda: 4 // divisors.pop(), ignoring=ZeroDivisionError) == 2


def test_the_deadline_reports_the_description_and_the_last_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "DEADLINE_S", 0.01)
    with pytest.raises(AssertionError, match="for: a quotient") as failure:
        until(lambda: 1 // 0, "a quotient", ignoring=ZeroDivisionError)
    assert isinstance(failure.value.__cause__, ZeroDivisionError)
