"""Which writes a version of a key has overtaken: it took their place before they had reached everybody.

Such a write never travels by itself. A node that gets the later version would not know that it holds the
effect of the earlier one, too, until it has compared its data. So a version travels with the dots that it
overtook.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

SUPERSEDED_DOTS_MAX = 256
"""A key that is written without a break would collect them for ever. So the latest ones are kept."""


class SupersededDots(NamedTuple):
    """The writes that a version holds, and those that it overtook."""

    dots: tuple[Dot, ...]
    stamp: Stamp
    version_vector: VersionVector | None
    """None for a plain ``kv`` entry."""
    superseded: tuple[Dot, ...]

    def includes(self, other: "SupersededDots") -> bool:
        """True if this version has the effect of ``other``, which is no later one."""
        if self.version_vector is not None:
            return all(map(self.version_vector.covers, other.dots))
        is_touch = len(self.dots) > 1 and self.dots[:1] == other.dots[:1]
        return other.version_vector is None and (self.stamp > other.stamp or is_touch)

    def superseding(self, earlier: "SupersededDots") -> "SupersededDots":
        """This version, which took the place of ``earlier``.

        It may lack that one's effect: a node that has lost a row writes without knowing it.
        """
        dots, stamp, version_vector, superseded = self
        if not self.includes(earlier):
            return self
        return SupersededDots(
            dots,
            stamp,
            version_vector,
            (*earlier.superseded, *earlier.dots, *superseded)[-SUPERSEDED_DOTS_MAX:],
        )


NO_SUPERSEDED_DOTS = SupersededDots((), STAMP_ZERO, None, ())


def superseded_dots_of(entry: Entry, superseded: tuple[Dot, ...] = ()) -> SupersededDots:
    if isinstance(entry, LwwRegister):
        dots = (entry.dot,) if entry.touch is None else entry.dots()
        return SupersededDots(dots, entry.stamp, None, superseded)
    dots = entry.dots()
    if isinstance(entry, MvRegister):
        return SupersededDots(dots, entry.stamp, entry.version_vector, superseded)
    # Whoever adds builds on all that its node holds of the key, its own earlier writes included.
    version_vector = VersionVector.up_to(dots)
    register = entry.register if isinstance(entry, CounterEntry) else None
    return SupersededDots(
        dots,
        entry.stamp,
        version_vector.join(register.version_vector) if isinstance(register, MvRegister) else version_vector,
        superseded,
    )
