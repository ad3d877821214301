"""Rewrites and removes the rows that are due for GC, a few at a time.

The collector queues ranges of the GC index and calls ``step``. Each kind of row has a limit::

    row                              action                 up to
    an expired value                 becomes a tombstone    sweep_cutoff_ms, shortly before the present
    a tombstone                      is removed             horizon.stable_stamp
    an expired counter, set or map   loses its data         horizon.expired_ms

When a scan of the index meets the expiry row of a set or map, it starts a second scan, which deletes the
elements. Every node derives the same tombstones from that row, so they need no dot of their own. The
exception is an element that a node wrote while it was out of the cluster. Its peers have removed the expiry
row by the time they receive it, so the node deletes it as a client would. The new dot keeps GC from removing
the tombstone before all members have it.

The index itself is rebuilt by a full scan of the store in two cases: the data directory comes from release
0.1.0, which had no such index, or the node has lost rows. In the second case the node has also reset its node
clock, so the same scan adds the dots of the surviving rows. The rebuild sweeps expired values on the way, and
nothing else is removed until it finishes. ``writes/metadata.py`` persists its position.
"""

from collections import deque
from dataclasses import dataclass
from typing import Protocol

from kvgossip.config import CLOCK_RANGES_MAX
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, sweep_entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.mutations import write_element
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.gc.deadline import (
    NEVER,
    SHARED_EXPIRY_BIT,
    TOMBSTONE_BIT,
    gc_deadline_of,
    shared_expiry_deadline,
    tombstone_deadline,
)
from kvgossip.model.ids import Key, element_bounds
from kvgossip.replica.gc.counter_resets import CounterResets
from kvgossip.replica.gc.horizon_state import GcHorizonState
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.writes.datatypes.key_state import KeyState
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.staging_area import PrefetchedRows
from kvgossip.store.interface import RowSummary, Store

STEP_ROWS = 64
STEP_BYTES = 256 << 10
CHECKED_ROWS = 16
"""How many rows ``check_index_sample`` reads. They are few because it is part of every invariant check."""
_FIRST_VALUE_DEADLINE = NEVER + 1  # ``NEVER`` is 0
"""Where the first of the GC index's three ranges begins (``model/gc/deadline.py``)."""


class Backfill(Protocol):
    """Saves to the history what GC discards (``history/backfill.py``)."""

    def on_replaced(self, key: Key, old: Entry, new: Entry, now: Now) -> None: ...

    def on_collected(self, key: Key, entry: Entry, now: Now) -> None: ...


@dataclass(slots=True)
class _IndexScan:
    """A cursor over a range of deadlines in the GC index."""

    first: int
    last: int
    after: Key | None = None
    """The last key processed at the deadline ``first``, since many rows can share a deadline."""
    finds_collections: bool = False


@dataclass(slots=True)
class _ExpiredElementScan:
    """A cursor over an expired set or map, whose elements written before ``cutoff`` are removed."""

    collection: Key
    cutoff: Timestamp
    start: Key
    """The row key at which the next step resumes."""
    end: Key
    is_cleared_elsewhere: bool
    """True if the peers may have removed the expiry row."""


class GcScanner:
    """A queue of scans, whose changes are staged for the next commit."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        *,
        resets: CounterResets,
        effects: EffectQueue,
        backfill: Backfill,
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._horizon_state = horizon_state
        self._resets = resets
        self._effects = effects
        self._backfill = backfill
        self._index_scans: list[_IndexScan] = []
        self._element_scans: deque[_ExpiredElementScan] = deque()
        self._pass_horizon = horizon_state.effective
        """The horizon when the collection scans began. A later one may cover a returning node's writes."""

    @property
    def has_scans(self) -> bool:
        return bool(self._index_scans or self._element_scans)

    @property
    def has_collection_scans(self) -> bool:
        """True while a queued scan may still find elements of expired sets or maps."""
        return bool(self._element_scans) or any(scan.finds_collections for scan in self._index_scans)

    def has_expired_values(self, until_ms: int) -> bool:
        return bool(self._store.scan_gc_deadlines(_FIRST_VALUE_DEADLINE, until_ms, rows_max=1))

    def has_due_tombstones(self) -> bool:
        """Return True if some stored tombstone is old enough for the horizon in effect."""
        last = tombstone_deadline(self._horizon_state.effective.stable_timestamp)
        return bool(self._store.scan_gc_deadlines(TOMBSTONE_BIT, last, rows_max=1))

    def queue_expired_values(self, until_ms: int) -> None:
        self._index_scans.append(_IndexScan(_FIRST_VALUE_DEADLINE, until_ms))

    def queue_gc_pass(self) -> None:
        """Queue the expired counters and collections, and the tombstones, within the horizon in effect."""
        horizon = self._horizon_state.effective
        if not self.has_collection_scans:
            self._pass_horizon = horizon
        if horizon.expired_ms:
            last = shared_expiry_deadline(horizon.expired_ms)
            self._index_scans.append(_IndexScan(SHARED_EXPIRY_BIT, last, finds_collections=True))
        self._index_scans.append(_IndexScan(TOMBSTONE_BIT, tombstone_deadline(horizon.stable_timestamp)))

    def clear(self) -> None:
        self._index_scans.clear()
        self._element_scans.clear()

    def step(self, sweep_cutoff_ms: int, now: Now) -> None:
        """Process up to ``STEP_ROWS`` rows. Values that expired by ``sweep_cutoff_ms`` become tombstones."""
        if self._element_scans:
            self._step_elements(self._element_scans[0], now)
        else:
            self._step_index(self._index_scans[0], sweep_cutoff_ms, now)

    def check_invariants(self) -> None:
        for scan in self._index_scans:
            assert scan.first <= scan.last, "a GC index scan has passed the end of its range"
            is_mixed = (scan.first < TOMBSTONE_BIT) != (scan.last < TOMBSTONE_BIT)
            assert not is_mixed, "a GC index scan covers both values and tombstones"

    def _step_index(self, scan: _IndexScan, sweep_cutoff_ms: int, now: Now) -> None:
        """Process the next rows of ``scan``, rereading each one in case it has an uncommitted change."""
        group_commit = self._group_commit
        rows = self._store.scan_gc_deadlines(scan.first, scan.last, rows_max=STEP_ROWS, after=scan.after)
        keys = [key for _, key in rows]
        prefetched, summaries = group_commit.prefetch(keys), group_commit.prefetch_summaries(keys)
        for key in keys:
            try:
                data, summary = group_commit.find(key, prefetched), group_commit.find_summary(key, summaries)
                if data is not None and summary is not None:
                    self._collect_row(key, data, summary, sweep_cutoff_ms, now)
            except (CorruptRowError, EncodingError) as error:
                self._effects.log_corrupt_row(error)
        if len(rows) < STEP_ROWS:
            self._index_scans.pop(0)
        else:
            scan.first, scan.after = rows[-1]

    def _collect_row(
        self, key: Key, data: bytes, summary: RowSummary, sweep_cutoff_ms: int, now: Now
    ) -> None:
        """Replace the expired values of a row by tombstones, and remove the row if it is collectable."""
        entry = decode_entry(key, data)
        if isinstance(entry, CollectionExpiry):  # remove its elements first
            cutoff = entry.expiry.gc_cutoff(self._horizon_state.effective.expired_ms)
            start, end = element_bounds(key)
            is_cleared_elsewhere = self._pass_horizon.can_collect(entry)
            self._element_scans.append(_ExpiredElementScan(key, cutoff, start, end, is_cleared_elsewhere))
            return
        swept = self._sweep_row(entry, sweep_cutoff_ms)
        if swept is not entry:
            self._backfill.on_replaced(key, entry, swept, now)
        if self._horizon_state.can_collect(swept):
            self._remove_row(key, swept, summary, now)
        elif swept is not entry:
            self._rewrite_row(key, swept, summary)
            self._effects.count("values_expired")

    def _step_elements(self, scan: _ExpiredElementScan, now: Now) -> None:
        """Sweep the next elements of an expired collection. After the last, try to remove its expiry row."""
        rows = self._store.scan(scan.start, scan.end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
        group_commit = self._group_commit
        keys = [row.key for row in rows]
        prefetched, summaries = group_commit.prefetch(keys), group_commit.prefetch_summaries(keys)
        for key in keys:
            data, summary = group_commit.find(key, prefetched), group_commit.find_summary(key, summaries)
            if data is None or summary is None:
                continue
            entry = decode_entry(key, data)
            assert isinstance(entry, MvRegister | CounterEntry)
            swept = entry.delete_before(scan.cutoff)
            is_emptied = swept is not entry and swept.is_tombstone
            if is_emptied and scan.is_cleared_elsewhere and not self._pass_horizon.can_collect(swept):
                self._delete_element(key, prefetched, now)
            elif self._horizon_state.can_collect(swept):
                self._remove_row(key, swept, summary, now)
            elif swept is not entry:
                self._rewrite_row(key, swept, summary)
        # A short page may be due to ``STEP_BYTES``, so only an empty one ends the scan.
        if rows:
            scan.start = Key(rows[-1].key + b"\0")
        else:
            self._element_scans.popleft()
            self._collect_expiry_row(scan.collection, now)

    def _delete_element(self, key: Key, prefetched: PrefetchedRows, now: Now) -> None:
        """Stage a local write that deletes an element, all of whose writes have expired."""
        state = KeyState(self._group_commit, key, now, prefetched)
        event = state.next_write_event()
        state.stage(write_element(state.entry, None, event), event)

    def _collect_expiry_row(self, collection: Key, now: Now) -> None:
        """Remove the expiry row of an emptied collection, if the horizon says that all nodes have emptied it.

        Until then, the row must stay to hide the elements that a slower node may still send.
        """
        data = self._group_commit.find(collection)
        summary = self._group_commit.find_summary(collection, prefetched={})
        if data is None or summary is None:
            return
        entry = decode_entry(collection, data)
        if self._horizon_state.can_collect(entry):
            self._remove_row(collection, entry, summary, now)

    def _rewrite_row(self, key: Key, swept: Entry, summary: RowSummary) -> None:
        """Store new tombstones. They are not gossiped, because every node derives the same ones."""
        self._group_commit.stage_entry(
            key, swept, encode_entry(swept), replaced=summary, source=None, is_local_write=False
        )

    def _remove_row(self, key: Key, entry: Entry, summary: RowSummary, now: Now) -> None:
        self._horizon_state.record_collected(key, entry)
        self._backfill.on_collected(key, entry, now)
        self._resets.record(key, entry)
        self._group_commit.stage_removal(key, summary)
        self._effects.count("rows_forgotten")

    def _sweep_row(self, entry: Entry, expired_ms: int) -> Entry:
        """Return the entry to store, or ``entry`` itself if no value in it had expired by ``expired_ms``.

        ``sweep_entry`` turns an expired integer into an empty counter with a TTL history.
        """
        swept = sweep_entry(entry, expired_ms)
        has_become_counter = type(swept) is not type(entry)
        if has_become_counter:
            self._group_commit.formats.mark_extended_types()
        return swept

    # -- rebuilding and checking the GC index

    def rebuild_index_step(self, sweep_cutoff_ms: int) -> None:
        """Index the next rows. Values that expired by ``sweep_cutoff_ms`` become tombstones."""
        group_commit = self._group_commit
        start = group_commit.gc_index.next_key
        if start is None:
            return  # the scan position is not committed yet, so the store may lack rows staged with it
        rows = self._store.scan(start, None, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
        prefetched = dict(rows)
        summaries = group_commit.prefetch_summaries([row.key for row in rows])
        for key, committed_data in rows:
            entry = decode_entry(key, committed_data)
            group_commit.stage_dots(entry.known_dots())
            if gc_deadline_of(entry) == NEVER:
                continue
            # Look the row up again, because an uncommitted change may have replaced what the scan read.
            summary, data = group_commit.find_summary(key, summaries), group_commit.find(key, prefetched)
            if summary is not None and data is not None and summary.gc_deadline == NEVER:
                self._index_row(key, data, summary, sweep_cutoff_ms)
        group_commit.gc_index.handle_step(rows[-1].key if rows else None)

    def _index_row(self, key: Key, data: bytes, summary: RowSummary, sweep_cutoff_ms: int) -> None:
        """Add a row that is missing from the GC index, or sweep the row if it has expired."""
        entry = decode_entry(key, data)
        swept = self._sweep_row(entry, sweep_cutoff_ms)
        if swept is not entry:
            self._rewrite_row(key, swept, summary)
            self._effects.count("values_expired")
        elif gc_deadline_of(entry) != NEVER:
            # Staging the unchanged entry indexes it. ``is_deadline_only`` avoids rewriting the value.
            self._group_commit.stage_entry(
                key, entry, data, replaced=summary, source=None, is_local_write=False, is_deadline_only=True
            )

    def check_index_sample(self) -> None:
        """Check the GC deadlines and dots of the first rows. A full scan would take too long."""
        rows = self._store.scan(Key(b""), None, rows_max=CHECKED_ROWS, bytes_max=STEP_BYTES)
        summaries = self._store.get_summaries(
            [(self._group_commit.hash_of(row.key), row.key) for row in rows]
        )
        for (key, data), summary in zip(rows, summaries, strict=True):
            entry = decode_entry(key, data)
            assert summary is not None
            assert summary.gc_deadline == gc_deadline_of(entry), f"{key!r} has the wrong GC deadline"
            clock = self._group_commit.committed_clock
            for dot in entry.known_dots():
                # The skipped versions of a hot key leave gaps, and a clock with too many gaps omits dots.
                is_full = len(clock.ranges.get(dot.writer, ())) >= CLOCK_RANGES_MAX
                assert is_full or clock.covers(dot), f"{key!r} is not covered by the node clock"
