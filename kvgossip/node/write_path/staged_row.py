"""A staged row: the change for the store, and what the replica needs to know of it once it is durable."""

from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.deadline import NEVER
from kvgossip.model.ids import Address
from kvgossip.model.superseded_dots import NO_SUPERSEDED_DOTS, SupersededDots, superseded_dots_of
from kvgossip.store.interface import RowChange, RowSummary


@dataclass(slots=True)
class StagedRow(RowChange):
    """An entry that waits for the disk, or with None for ``entry``, ``data`` and ``digest`` its removal."""

    entry: Entry | None = None
    source: Address | None = None
    """The peer that it came from; None for a client."""
    should_gossip: bool = False
    superseded: tuple[Dot, ...] = ()
    """The writes whose place it took before they had reached everybody."""
    is_renewal: bool = False
    """True if only the time has changed at which the value expires."""

    @property
    def superseded_dots(self) -> SupersededDots:
        return NO_SUPERSEDED_DOTS if self.entry is None else superseded_dots_of(self.entry, self.superseded)


def old_fields(summary: RowSummary | None) -> tuple[int | None, int]:
    """``old_digest`` and ``old_due`` of a row that replaces a committed one with ``mark``, or none."""
    return (None, NEVER) if summary is None else (summary.digest, summary.gc_deadline)
