"""Hypothesis settings: the number of examples per suite, and seeded inputs for the fuzzers."""

import os
from collections.abc import Callable
from typing import Any, TypeVar

from hypothesis import HealthCheck, Phase, seed, settings

Test = TypeVar("Test", bound=Callable[..., Any])


def examples(count: int) -> int:
    """Return the number of examples to run: ``count`` in ``make test-long``, and otherwise a twelfth.

    That suite sets ``ALL_EXAMPLES=1``, and also runs the tests with the marker ``hypothesis``. Every
    ``@given`` test has that marker, and any other test that calls this function needs it.
    """
    return count if os.environ.get("ALL_EXAMPLES") == "1" else count // 12


def seeded_examples(rng_seed: int, examples: int) -> Callable[[Test], Test]:
    """Decorate a ``@given`` function to run ``examples`` times, on inputs that ``rng_seed`` fixes.

    A failure is raised as it comes: nothing is shrunk, stored or replayed from an earlier run.
    """
    limits = settings(
        max_examples=examples,
        deadline=None,
        database=None,
        phases=(Phase.generate,),
        suppress_health_check=list(HealthCheck),
    )
    return lambda test: seed(rng_seed)(limits(test))
