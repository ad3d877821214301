"""A mutant: a fault of one line in the code under test, aimed at one promise."""

from dataclasses import dataclass
from pathlib import Path

import kvgossip
from kvgossip.errors import KvGossipError

PACKAGE = Path(kvgossip.__file__).parent


class MutantError(KvGossipError):
    """The text that a mutant replaces is not there exactly once, or its run failed or did not end."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """``old`` occurs once in ``path`` and becomes ``new``. ``promise``: the one that this should break.

    ``experiment``: the membership experiment that should catch it; None for runs of whole clusters.
    """

    name: str
    path: str
    old: str
    new: str
    invariant: str
    experiment: str | None = None
    first_seed: int = 0
    """Where the hunt begins. Not 0 for a fault that shows in very few seeds."""

    def source(self) -> str:
        """The file with the fault in it. Raises ``MutantError`` if the text is not there exactly once."""
        source = (PACKAGE / self.path).read_text()
        count = source.count(self.old)
        if count != 1:
            raise MutantError(f"mutant {self.name}: its text occurs {count} times in {self.path}, not once")
        return source.replace(self.old, self.new)
