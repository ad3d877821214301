"""Mutation testing: a *mutant* is a deliberate bug that a checker must catch.

``MUTANTS`` lists them all, and ``runner`` tries each in a copy of the package. ``core`` has the general ones.
Every other module here is named after the module of ``scenarios/`` that catches its mutants, and ``reads``
also covers ``sessions``. Packages with their own experiments, such as ``swim/``, keep their own mutants.

When you change a quoted line, update its mutant: a test checks that each text occurs exactly once.
"""

from tests.simulation.datatypes.mutants import DATATYPE_MUTANTS
from tests.simulation.expiry.mutants import EXPIRY_MUTANTS
from tests.simulation.history.mutants import HISTORY_MUTANTS
from tests.simulation.mutants.absences import ABSENCE_MUTANTS
from tests.simulation.mutants.bootstrap import BOOTSTRAP_MUTANTS
from tests.simulation.mutants.convergence_checks import CHECK_MUTANTS
from tests.simulation.mutants.core import CORE_MUTANTS
from tests.simulation.mutants.majority_writes import MAJORITY_WRITE_MUTANTS
from tests.simulation.mutants.missed_horizons import MISSED_HORIZON_MUTANTS
from tests.simulation.mutants.reads import READ_MUTANTS
from tests.simulation.mutants.recovery import RECOVERY_MUTANTS
from tests.simulation.mutants.rejoins import REJOIN_MUTANTS
from tests.simulation.spread.mutants import SPREAD_MUTANTS
from tests.simulation.swim.mutants import MEMBER_MUTANTS
from tests.simulation.world.mutant import Mutant, MutantError

MUTANTS: tuple[Mutant, ...] = (
    *CORE_MUTANTS,
    *DATATYPE_MUTANTS,
    *EXPIRY_MUTANTS,
    *HISTORY_MUTANTS,
    *CHECK_MUTANTS,
    *READ_MUTANTS,
    *MAJORITY_WRITE_MUTANTS,
    *REJOIN_MUTANTS,
    *MISSED_HORIZON_MUTANTS,
    *RECOVERY_MUTANTS,
    *ABSENCE_MUTANTS,
    *BOOTSTRAP_MUTANTS,
    *SPREAD_MUTANTS,
    *MEMBER_MUTANTS,
)


def find_mutant(name: str) -> Mutant:
    """Return the mutant with this name. Raises ``MutantError`` if there is none."""
    for mutant in MUTANTS:
        if mutant.name == name:
            return mutant
    raise MutantError(f"there is no mutant {name}: choose from {', '.join(m.name for m in MUTANTS)}")
