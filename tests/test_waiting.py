"""The polling function returns what it waited for, and fails with the cause at its deadline."""

import asyncio
from collections.abc import Callable
from functools import partial
from threading import Event

import pytest

from tests import condition_report, waiting
from tests.waiting import until, until_async

PEERS = ("n1",)


def test_the_first_true_value_is_returned() -> None:
    assert until(iter([None, 0, 0.5]).__next__) == 0.5
    assert asyncio.run(until_async(iter(["", "ready"]).__next__)) == "ready"


def test_an_error_ends_the_wait_unless_it_is_ignored() -> None:
    divisors = [2, 0, 0]
    with pytest.raises(ZeroDivisionError):
        until(lambda: 4 // divisors.pop())
    assert until(lambda: 4 // divisors.pop(), ignoring=ZeroDivisionError) == 2


def test_the_deadline_reports_the_description_and_the_last_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TEST_DEADLINE_S", raising=False)
    monkeypatch.setattr(waiting, "DEADLINE_S", 0.01)
    with pytest.raises(AssertionError, match="for: a quotient") as failure:
        until(lambda: 1 // 0, "a quotient", ignoring=ZeroDivisionError)
    assert isinstance(failure.value.__cause__, ZeroDivisionError)


@pytest.fixture
def report_of(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], object]], str]:
    monkeypatch.setenv("TEST_DEADLINE_S", "0.001")

    def report(condition: Callable[[], object]) -> str:
        with pytest.raises(AssertionError, match=r"after 0\.001 s") as failure:
            until(condition)
        return str(failure.value)

    return report


def test_a_timeout_shows_the_source_and_the_captured_values(report_of) -> None:
    received = ["a"]
    # fmt: off
    report = report_of(lambda count=3: len(received) == count
                       and PEERS)
    # fmt: on
    for part in ("len(received) == count", "and PEERS)", "received = ['a']", "count = 3", "PEERS = ('n1',)"):
        assert part in report
    assert "last result = False" in report
    with pytest.raises(AssertionError, match=r"received = \['a'\]"):
        asyncio.run(until_async(lambda: not received))


def test_a_timeout_shows_the_arguments_of_other_callables(report_of) -> None:
    assert "Event" in report_of(Event().is_set)
    assert "self = ['a']" in report_of(partial(["a"].count, "b"))
    assert "argument 1 = 'b'" in report_of(partial(["a"].count, "b"))
    assert "last result = 0" in report_of(eval("lambda: 0"))


def test_the_report_survives_huge_failing_and_blocking_values(report_of, monkeypatch) -> None:
    class Value:
        def __init__(self, show: Callable[[], object]) -> None:
            self.show = show

        def __repr__(self) -> str:
            return str(self.show())

    huge, failing, many = Value(lambda: "x" * 100_000), Value(lambda: 1 // 0), list(range(100_000))
    report = report_of(lambda: not (huge, failing, many))
    assert len(report) < 2_000
    assert "failing = <repr raised ZeroDivisionError>" in report

    monkeypatch.setattr(condition_report, "REPR_TIMEOUT_S", 0.01)
    released = Event()
    blocking = Value(released.wait)
    try:
        assert "blocking = <repr did not return>" in report_of(lambda: not blocking)
    finally:
        released.set()


def test_a_successful_wait_builds_no_report(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(waiting, "describe")
    assert until(iter([0, 1]).__next__) == 1


def test_the_variable_shortens_only_the_polling_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_DEADLINE_S", "2.5")
    assert (waiting.polling_deadline_s(), waiting.DEADLINE_S) == (2.5, 180)
    monkeypatch.setenv("TEST_DEADLINE_S", "")
    assert waiting.polling_deadline_s() == 180


@pytest.mark.parametrize("text", ["10s", "0", "-1", "nan", "181"])
def test_an_invalid_deadline_is_refused(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_DEADLINE_S", text)
    with pytest.raises(ValueError, match=f"TEST_DEADLINE_S is '{text}', but must be .* at most 180"):
        until(lambda: True)
