"""The checkers of the version history are tested by mutants."""

from tests.simulation.history.client import HISTORY_CHECKERS
from tests.simulation.mutants import MUTANTS

NAMES = [checker.__name__ for checker in HISTORY_CHECKERS]


def test_every_checker_has_a_mutant():
    assert set(NAMES) <= {mutant.invariant for mutant in MUTANTS}
