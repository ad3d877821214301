"""Defines a mutant: a deliberate one-line bug that should violate one invariant.

Mutants test the simulator itself: if no checker notices the bug, the checkers or the faults are too weak.
``mutants/`` lists them, and ``mutants/runner.py`` runs them.
"""

from dataclasses import dataclass
from pathlib import Path

import kvgossip
from kvgossip.errors import KvGossipError

PACKAGE = Path(kvgossip.__file__).parent
TESTS = Path(__file__).parents[2]


class MutantError(KvGossipError):
    """A mutant's target text does not occur exactly once, or its run failed or timed out."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """Replaces ``old``, which occurs once in ``path``, with ``new``. This should violate ``invariant``.

    ``experiment`` names the experiment that should catch the bug. It is None for full cluster simulations.
    """

    name: str
    path: str
    old: str
    new: str
    invariant: str
    experiment: str | None = None
    first_seed: int = 0
    """A seed on which ``invariant`` is the first to fail. A replay runs only this seed."""
    package: Path = PACKAGE
    """The top-level package that ``path`` is relative to."""

    def source(self) -> str:
        """Return the mutated source. Raises ``MutantError`` unless ``old`` occurs exactly once."""
        source = (self.package / self.path).read_text()
        count = source.count(self.old)
        if count != 1:
            raise MutantError(f"mutant {self.name}: its text occurs {count} times in {self.path}, not once")
        return source.replace(self.old, self.new)
