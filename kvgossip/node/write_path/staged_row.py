"""A staged row: the change for the store, and what the replica needs to know of it once it is durable."""

from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.deadline import NEVER
from kvgossip.model.ids import Address
from kvgossip.model.superseded_dots import NO_TRAIL, SupersededDots, trail_of
from kvgossip.store.interface import RowChange, RowSummary


@dataclass(slots=True)
class StagedRow(RowChange):
    """An entry that waits for the disk, or with None for ``entry``, ``data`` and ``digest`` its removal."""

    entry: Entry | None = None
    source: Address | None = None
    """The peer that it came from; None for a client."""
    becomes_hot: bool = False
    overtaken: tuple[Dot, ...] = ()
    """The writes whose place it took before they had reached everybody."""
    is_renewal: bool = False
    """True if only the time has changed at which the value expires."""

    @property
    def trail(self) -> SupersededDots:
        return NO_TRAIL if self.entry is None else trail_of(self.entry, self.overtaken)


def old_fields(mark: RowSummary | None) -> tuple[int | None, int]:
    """``old_digest`` and ``old_due`` of a row that replaces a committed one with ``mark``, or none."""
    return (None, NEVER) if mark is None else (mark.digest, mark.due)
