"""Cluster simulations with faults and version history. ``kvgossip sim check --history`` runs more."""

import pytest

from kvgossip.sim.case import Case
from kvgossip.sim.history.client import HISTORY_CHECKERS
from kvgossip.sim.mutants import MUTANTS
from kvgossip.sim.run import run_case
from kvgossip.sim.shrink import command
from tests.docs.markdown import read, rows, section
from tests.suites import long

NAMES = [checker.__name__ for checker in HISTORY_CHECKERS]


@pytest.mark.parametrize(
    "seeds", [long((3, 6, 10)), pytest.param((0, 1, 2), marks=pytest.mark.seeds)], ids=str
)
def test_all_invariants_hold_with_history(seeds):
    reports = [run_case(Case(seed, has_history=True)) for seed in seeds]
    for report in reports:
        assert report.violation is None, f"{report.violation}\nagain: {command(report.case)}"
    assert sum(report.recorded_count for report in reports) > 300
    assert sum(report.lost_count for report in reports) > 0


@pytest.mark.long
@pytest.mark.seeds
def test_record_of_a_counter_that_is_collected_last_is_trimmed_to_the_limit():
    assert run_case(Case(3100, has_history=True)).violation is None


def test_every_checker_has_a_mutant_and_is_listed():
    assert set(NAMES) <= {mutant.invariant for mutant in MUTANTS}
    listed = rows(section(read("docs/internals/testing.md"), "Simulation with history"))
    assert [row[0].strip("`") for row in listed] == NAMES
