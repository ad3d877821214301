"""An uncommitted row change, with the metadata that gossip and watches need after the commit."""

from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.deadline import NEVER
from kvgossip.model.ids import Address
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage, lineage_of
from kvgossip.store.interface import RowChange, RowSummary


@dataclass(slots=True)
class StagedRow(RowChange):
    """An uncommitted entry, or a row removal if ``entry``, ``data`` and ``digest`` are None.

    The inherited fields are what the store needs. Those named ``old_*`` describe the row being replaced.
    """

    entry: Entry | None = None
    source: Address | None = None
    """The peer that sent the entry, or None for a local change."""
    is_local_write: bool = False
    """True if this node must push the entry to its peers after the commit."""
    superseded: tuple[Dot, ...] = ()
    """The dots (write IDs) of the writes that this entry replaced before they had reached all nodes.

    They travel with the entry, so that a peer that never receives those writes has no gaps in its node clock.
    """
    is_ttl_only: bool = False
    """True for a touch: a change of the TTL without rewriting the value."""
    deleted_expiry_ms: int | None = None
    """For a delete, the expiry time of the deleted value, if known.

    A watch that has already reported that expiry need not report the delete too.
    """

    @property
    def lineage(self) -> VersionLineage:
        """The dots of this entry and of the writes that it superseded, as gossip tracks them."""
        return NO_LINEAGE if self.entry is None else lineage_of(self.entry, self.superseded)

    def coalesce(self, earlier: "StagedRow") -> None:
        """Absorb an earlier change of the same key in the same batch, so that the store sees one change."""
        assert self.entry is not None
        self.old_digest = earlier.old_digest
        self.old_gc_deadline = earlier.old_gc_deadline
        self.old_size = earlier.old_size
        self.is_deadline_only = False  # the store must write the value, which ``earlier`` may have changed
        self.is_local_write = self.is_local_write or earlier.is_local_write
        self.is_ttl_only = self.is_ttl_only and earlier.is_ttl_only
        self.deleted_expiry_ms = None  # no watch has seen the earlier value, let alone its expiry
        # The earlier entry will never be sent, so this one takes over its dots. If ``earlier`` is write 7,
        # which replaced write 6, ``superseded`` becomes (6, 7). Nothing is added unless this entry
        # incorporates the earlier one.
        self.superseded = lineage_of(self.entry, self.superseded).replacing(earlier.lineage).superseded


def digest_and_gc_deadline(summary: RowSummary | None) -> tuple[int | None, int]:
    """Return the digest and GC deadline of the committed row that is being replaced, if there is one."""
    return (None, NEVER) if summary is None else (summary.digest, summary.gc_deadline)
