"""Shrinking reduces a failing seed to a small case with the same violation."""

from dataclasses import fields, replace

import pytest

from tests.simulation.case import Case, Report
from tests.simulation.faults.plan import Window
from tests.simulation.shrink import command, shrink
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault


@pytest.fixture(scope="module")
def full_report() -> Report:
    """A report with the fields that shrinking reads. The tests make up the outcome."""
    return replace(
        Report(*[None] * len(fields(Report))),
        case=Case(3, windows=(0, 1, 2, 3, 4), clients=(0, 1, 2), writes_each=20),
        windows=tuple(Window(number, Fault.LOSS, 0, 1) for number in range(5)),
        client_count=3,
        writes_each=20,
    )


def test_irrelevant_faults_clients_and_writes_are_removed(full_report: Report) -> None:
    """A case fails if it has fault 2 and client 1, and clients write at least five times each."""
    runs = 0

    def run(case: Case) -> Report:
        nonlocal runs
        runs += 1
        assert case.windows is not None
        assert case.clients is not None
        assert case.writes_each is not None
        fails = 2 in case.windows and 1 in case.clients and case.writes_each >= 5
        return replace(
            full_report,
            case=case,
            writes_each=case.writes_each,
            violation=Violation("Convergence", "x") if fails else None,
        )

    small = shrink(run(full_report.case), run)
    assert small.case == Case(3, windows=(2,), clients=(1,), writes_each=5)
    assert runs < 30
    assert command(small.case) == (
        "python -m tests.simulation check --first 3 --seeds 1 --windows 2 --clients 1 --writes 5 --trace"
    )


def test_case_with_a_different_violation_is_not_accepted(full_report: Report) -> None:
    full_report = replace(full_report, violation=Violation("A", ""))
    small = shrink(full_report, lambda case: replace(full_report, case=case, violation=Violation("B", "")))
    assert small is full_report
