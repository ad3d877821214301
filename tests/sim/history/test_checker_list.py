"""The checkers of the version history are tested by mutants, and documented."""

from tests.docs.markdown import read, rows, section
from tests.simulation.history.client import HISTORY_CHECKERS
from tests.simulation.mutants import MUTANTS

NAMES = [checker.__name__ for checker in HISTORY_CHECKERS]


def test_every_checker_has_a_mutant_and_is_listed():
    assert set(NAMES) <= {mutant.invariant for mutant in MUTANTS}
    listed = rows(section(read("docs/internals/testing.md"), "Simulation with history"))
    assert [row[0].strip("`") for row in listed] == NAMES
