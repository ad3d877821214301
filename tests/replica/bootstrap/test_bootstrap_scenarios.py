"""The bootstrap scenarios pass, and catch their mutants."""

import pytest

from tests.simulation.experiment_runner import BOOTSTRAP_EXPERIMENTS, run_experiment
from tests.simulation.mutants import MUTANTS
from tests.simulation.mutants.runner import try_mutant
from tests.simulation.world.mutant import Mutant
from tests.suites import cases, slow


@cases("seed", [0, *map(slow, range(1, 6))], ci=1)
@cases("name", BOOTSTRAP_EXPERIMENTS, quick=1)
def test_new_site_is_never_treated_as_complete_too_early(name: str, seed: int) -> None:
    """Six seeds cover each size of the old site, with and without zones."""
    assert run_experiment(name, seed).violation is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant", [m for m in MUTANTS if m.experiment in BOOTSTRAP_EXPERIMENTS], ids=lambda m: m.name
)
def test_a_scenario_catches_its_mutant(mutant: Mutant) -> None:
    assert try_mutant(mutant, seeds=10).invariant == mutant.invariant
