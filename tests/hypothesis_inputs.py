"""Hypothesis settings: the same examples in every run, their number per suite, and seeds for the fuzzers.

To search further, choose another seed: ``ALL_EXAMPLES=1 pytest -m hypothesis --hypothesis-seed 7``.
"""

import os
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants

# Settings inherit from the profile when they are created, so it is loaded on import. It replaces the one that
# Hypothesis selects if ``CI`` is set, replays nothing from earlier runs, and has no time limits.
settings.register_profile(
    "reproducible",
    derandomize=False,  # True would ignore --hypothesis-seed
    database=None,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("reproducible")

# Hypothesis also draws literals from whichever project modules are imported at the time, which depends on the
# tests that ran before. No setting turns that off, so this replaces a private function.
_NO_CONSTANTS = Constants()
providers._get_local_constants = lambda: _NO_CONSTANTS


def set_default_seed(config: pytest.Config) -> None:
    if config.option.hypothesis_seed is None:
        config.option.hypothesis_seed = "0"


def examples(count: int) -> int:
    """Return the number of examples to run: a twelfth of ``count``, unless the suite asks for more.

    ``make test-slow`` and ``make test-sim`` run a third, and ``make test-nightly`` runs all. They select the
    marker ``hypothesis``. Every ``@given`` test has it, and any other test that calls this function needs it.
    """
    if os.environ.get("ALL_EXAMPLES") == "1":
        return count
    return count // (3 if os.environ.get("MORE_EXAMPLES") == "1" else 12)


def seeded_examples[Test: Callable[..., Any]](rng_seed: int, examples: int) -> Callable[[Test], Test]:
    """Decorate a ``@given`` function to run ``examples`` times, on inputs that ``rng_seed`` fixes.

    A failure is raised as it comes: nothing is shrunk, stored or replayed from an earlier run.
    """
    limits = settings(
        max_examples=examples,
        phases=(Phase.generate,),
        suppress_health_check=list(HealthCheck),
    )
    return lambda test: seed(rng_seed)(limits(test))
