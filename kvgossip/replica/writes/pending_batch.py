"""The contents of a batch, held in memory until its commit is durable.

Besides rows and client responses, a batch holds merge jobs. A job records the outcome of each *item* of its
message, an inline entry or an offer.

A job's *origin* says what kind of message it was, and holds what the response to it needs. In each
origin, ``sequence`` identifies the message, and ``session`` its anti-entropy exchange.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.gc.deadline import NEVER
from kvgossip.model.gc.horizon import NO_HORIZON
from kvgossip.model.gc.resurrection import ROW_VALID
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage, lineage_of
from kvgossip.replica.interface.results import Result, Ticket
from kvgossip.replica.writes.clock_omissions import NO_OMISSIONS, with_omitted
from kvgossip.store.interface import RowChange, RowSummary
from kvgossip.store.merkle_tree import LeafCorrection
from kvgossip.wire.messages import InlineEntry, RumorPush
from kvgossip.wire.push_kinds import PushKind, push_kind


@dataclass(slots=True)
class PendingBatch:
    """The changes of one commit, and the responses that wait for it."""

    clock: NodeClock
    """The node clock as it will be after this commit, apart from ``dots``."""
    omissions: NodeClock = NO_OMISSIONS
    """The dots of stored writes that ``clock`` may lack (``clock_omissions.py``)."""
    timestamp: Timestamp = TIMESTAMP_ZERO
    """The last HLC timestamp at the time when the commit began."""
    dots: set[Dot] = field(default_factory=set)
    """Dots not yet added to ``clock``, which is immutable and too costly to rebuild for each write."""
    changed_writers: set[ReplicaId] = field(default_factory=set)
    """The writers that have gained dots, so that the commit need not store the whole clock."""
    rows: dict[Key, StagedRow] = field(default_factory=dict)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    """This node's own metadata records, by name. None deletes a record."""
    leaf_corrections: list[LeafCorrection] = field(default_factory=list)
    """Repairs of Merkle tree leaves that were found not to match their rows."""
    results: list[tuple[Ticket, Result]] = field(default_factory=list)
    jobs: list[MergeJob] = field(default_factory=list)
    bytes_count: int = 0
    """The encoded size of ``rows``."""
    has_long_transaction: bool = False
    """True if a long transaction may have made this batch very large."""

    @property
    def has_waiters(self) -> bool:
        return bool(self.results or self.jobs)

    def merge_dots(self) -> NodeClock:
        """Move ``dots`` into ``clock``, and return that clock."""
        if self.dots:
            self.changed_writers.update([writer for writer, _ in self.dots])
            self.clock = self.clock.with_dots(self.dots, self.record_omitted)
            self.dots = set()
        return self.clock

    def join_clock(self, other: NodeClock) -> None:
        previous = self.merge_dots()
        self.clock = previous.join(other, self.record_omitted)
        self.changed_writers.update(
            writer for writer in other.ranges if self.clock.ranges[writer] != previous.ranges.get(writer)
        )

    def record_omitted(self, writer: ReplicaId, dropped: Sequence[tuple[int, int]]) -> None:
        self.omissions = with_omitted(self.omissions, writer, dropped)

    def revert_clock(self, earlier: NodeClock) -> None:
        """Forget the dots that were added since the node clock was ``earlier``."""
        self.clock, self.dots = earlier, set()
        # The commit looks up each changed writer in the clock, so drop those that are no longer in it.
        self.changed_writers.intersection_update(earlier.ranges)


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
    """The dots of the superseded writes, which travel with the entry."""
    is_ttl_only: bool = False
    """True for a touch."""
    deleted_expiry_ms: int | None = None
    """For a delete, the expiry time of the deleted value, if known.

    A watch that has already reported that expiry need not report the delete too.
    """

    @property
    def lineage(self) -> VersionLineage:
        """The dots of this entry and of the writes that it superseded, as gossip tracks them."""
        return NO_LINEAGE if self.entry is None else lineage_of(self.entry, self.superseded)

    def coalesce(self, earlier: StagedRow) -> None:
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


# -- merge jobs


@dataclass(slots=True)
class MergeJob:
    """The merge state of one message. ``origin`` determines the response after the commit."""

    sender: Address
    origin: Origin

    # The outcome, for the response to the sender.
    was_new: bytearray
    """One byte per item, in message order: 1 if the item changed the local state."""
    stale_results: dict[int, int] = field(default_factory=dict)
    """For each stale item, by index, what has become of its key: ``ROW_DELETED`` or ``ROW_REPLACED``.

    The sender drops the item, and after ``ROW_REPLACED`` fetches this node's entry.
    """
    rejected_count: int = 0
    """The items that could not be fetched or merged. An exchange with any such item is incomplete."""
    lost: list[int] = field(default_factory=list)
    """The indexes of the items that this node had not seen, but which its own rows supersede."""
    duplicates: list[int] = field(default_factory=list)
    """The indexes of the inline entries that this node had already applied."""
    has_contested: bool = False
    """True if a ``kv`` value has changed a row without replacing all of it."""
    fetched_bytes: int = 0
    """The size of the large entries that were fetched for it. Only one job counts a shared transfer."""
    has_skipped_entry: bool = False
    """True if the stale filter has left nothing of an entry."""
    is_disk_full: bool = False
    """True if a value was rejected because the disk is full."""

    # What this node passes on after the commit.
    outdated_at_sender: list[Key] = field(default_factory=list)
    """Keys whose merged entry differs from the sender's. After a fetch, this node pushes them back."""
    updates: list[tuple[Key, int]] = field(default_factory=list)
    """The key and digest of each entry that the merge changed."""
    absorbed: list[tuple[Key, VersionLineage]] = field(default_factory=list)
    """In a ring, the pushed versions that changed no row, but added dots to the node clock."""

    # What the merge needs while it is in progress.
    superseded: dict[int, NodeClock] = field(default_factory=dict)
    """For each item, by index, the dots of the earlier writes that it overwrote."""
    fetching: dict[tuple[Key, int], int] = field(default_factory=dict)
    """Large entries that were offered and are being fetched: (key, digest) to the item's index."""
    successors_left: int = 0
    """How often the job may still fetch a later version instead of one that its sender has overwritten."""
    staged_ms: int = 0
    """Since when the job has been waiting only for the disk."""
    is_acked_early: bool = False

    @property
    def update_count(self) -> int:
        return sum(self.was_new)

    @property
    def stale_decisions(self) -> bytes:
        """``stale_results`` as the response carries them: one byte per item, or empty if none is stale."""
        if not self.stale_results:
            return b""
        return bytes(self.stale_results.get(index, ROW_VALID) for index in range(len(self.was_new)))


@dataclass(frozen=True, slots=True)
class RumorOrigin:
    """The entries came in a gossip push, whose sender is waiting for an acknowledgment."""

    sequence: int
    relay_to: tuple[str, ...] = ()
    """The zones to which the sender asks this node to forward the entries."""
    relayed_keys: tuple[Key, ...] = ()
    """The keys of the push in the order of its items, if they are to be forwarded to ``relay_to``."""
    entries: tuple[InlineEntry, ...] = ()
    batch: RumorPush | None = None
    """The push itself, if it is a batch, which is passed on unchanged."""

    @classmethod
    def of(cls, push: RumorPush) -> RumorOrigin:
        keys: tuple[Key, ...] = ()
        if push.relay_to:
            keys = (*(entry.key for entry in push.entries), *(offer.key for offer in push.offers))
        batch = push if push_kind(push.sequence) is PushKind.BATCH and push.entries else None
        return cls(push.sequence, push.relay_to, keys, push.entries, batch)


@dataclass(frozen=True, slots=True)
class FetchOrigin:
    """The entries were fetched in an anti-entropy exchange that this node initiated."""

    session: int
    sequence: int
    horizon_id: int = NO_HORIZON
    """The latest GC horizon that this node knew of when the message arrived.

    If it hears of another before the merge, as it can while a large entry is being fetched, the entries
    are checked for stale rows.
    """
    is_sender_behind: bool = False
    """True if the sender had missed that round, so that its entries must be checked for stale rows."""
    delta_after: bytes = b""
    delta_remaining: int = 0
    """The progress of a delta transfer, if the message is part of one (``messages.Fetched``)."""


@dataclass(frozen=True, slots=True)
class GiveOrigin:
    """The entries were pushed in a ``Give`` message, in an exchange that the sender initiated.

    ``newer_keys`` lists the keys to check for hash collisions (``messages.Give``).

    The fields after it are as in ``FetchOrigin``.
    """

    session: int
    sequence: int
    newer_keys: tuple[Key, ...] = ()
    horizon_id: int = NO_HORIZON
    is_sender_behind: bool = False
    delta_after: bytes = b""
    delta_remaining: int = 0


@dataclass(frozen=True, slots=True)
class RowOrigin:
    """The entries are the response of ``replica`` to the row poll ``number``."""

    number: int
    replica: ReplicaId


ExchangeOrigin = FetchOrigin | GiveOrigin
Origin = RumorOrigin | ExchangeOrigin | RowOrigin
