"""The lineage of a version of a key: the writes that it overwrote before they had reached every node.

Gossip carries only the current version of a key, so each version is sent with the dots that it superseded.
The receiver would otherwise have a gap in its node clock until its next anti-entropy exchange.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

SUPERSEDED_DOTS_MAX = 256
"""Only the latest dots are kept, because a continuously written key would accumulate them without bound."""


class VersionLineage(NamedTuple):
    """The dots of one version of a key, and those of the earlier versions that it overwrote.

    ``own_dots``, ``timestamp`` and ``version_vector`` describe the version itself, so that ``includes`` can
    compare two versions without their entries.
    """

    own_dots: tuple[Dot, ...]
    timestamp: Timestamp
    version_vector: VersionVector | None
    """The writes that this version incorporates. None for an LWW register, where ``timestamp`` decides."""
    superseded: tuple[Dot, ...]
    """The overwritten writes that were still being gossiped, oldest first."""

    def includes(self, other: VersionLineage) -> bool:
        """Return True if this version incorporates ``other``. The caller passes an earlier version."""
        if self.version_vector is not None:
            return all(map(self.version_vector.covers, other.own_dots))
        # A touched register keeps its timestamp and first dot, and gains a second dot, so it incorporates the
        # earlier version although the timestamps are equal.
        is_touch = len(self.own_dots) > 1 and self.own_dots[:1] == other.own_dots[:1]
        return other.version_vector is None and (self._lww_rank > other._lww_rank or is_touch)

    @property
    def _lww_rank(self) -> tuple[Timestamp, int]:
        """The start of an LWW register's order. Two nodes that write in the same millisecond can tie."""
        return self.timestamp, self.own_dots[0].writer if self.own_dots else 0

    def replacing(self, earlier: VersionLineage) -> VersionLineage:
        """Return this version with the dots of ``earlier``, which it replaced, recorded as superseded.

        The dots are omitted if this version does not incorporate ``earlier``, as happens when a node loses a
        row and then writes the key from scratch. Peers would otherwise add writes to their node clocks whose
        effect they never received.
        """
        dots, timestamp, version_vector, superseded = self
        if not self.includes(earlier):
            return self
        oldest_first = (*earlier.superseded, *earlier.own_dots, *superseded)
        return VersionLineage(dots, timestamp, version_vector, oldest_first[-SUPERSEDED_DOTS_MAX:])

    def absorbing(self, other: VersionLineage) -> VersionLineage:
        """Like ``replacing``, but ``other`` may also be this same version, with other superseded dots."""
        if self[:3] != other[:3]:
            return self.replacing(other)
        oldest_first = tuple(dict.fromkeys((*other.superseded, *self.superseded)))
        return self._replace(superseded=oldest_first[-SUPERSEDED_DOTS_MAX:])


NO_LINEAGE = VersionLineage((), TIMESTAMP_ZERO, None, ())
"""Stands for a removed row, or a version about which nothing is known."""


def lineage_of(entry: Entry, superseded: tuple[Dot, ...] = ()) -> VersionLineage:
    """Describe ``entry`` as a version that has overwritten the in-flight writes ``superseded``."""
    if isinstance(entry, LwwRegister):
        dots = (entry.dot,) if entry.touch is None else entry.dots()
        return VersionLineage(dots, entry.timestamp, None, superseded)
    dots = entry.dots()
    if isinstance(entry, MvRegister):
        return VersionLineage(dots, entry.timestamp, entry.version_vector, superseded)
    # This is a counter or the expiry row of a set or map, which has no version vector of its own. Each write
    # builds on its node's entire state for the key, so a dot also stands for that writer's earlier writes.
    version_vector = VersionVector.up_to(dots)
    if isinstance(entry, CounterEntry) and isinstance(entry.register, MvRegister):
        version_vector = version_vector.join(entry.register.version_vector)
    return VersionLineage(dots, entry.timestamp, version_vector, superseded)
