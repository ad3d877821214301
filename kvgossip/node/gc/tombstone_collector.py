"""Removes expired values and collectable tombstones in the background.

Data leaves the disk in two stages:

* A periodic *sweep* replaces each expired value by a tombstone with the same dot and timestamp. That
  tombstone wins a merge with the value, so each node can sweep independently, even during a partition, and no
  peer brings the value back.
* A *GC pass* removes the tombstones within the *GC horizon*, the agreed set of writes that every node has
  seen (``model/gc/horizon.py``). A pass starts when a new horizon becomes *effective* here, which means that
  this node has committed all writes in that horizon (``node/gc/horizon_state.py``).

A counter or a *collection* (a set or map) cannot be swept by the clock alone, because another node may have
extended its TTL. The GC pass handles these types, using two times in the horizon. Take a set that expires at
noon. Once the horizon's ``expired_ms`` reaches noon, no node can extend the TTL any more, so the pass deletes
the set's elements. (An expired counter is removed at this point.) Once a later horizon's ``cleared_ms``
reaches noon, every node has deleted the elements, so the pass removes the set's *expiry row*, which held its
TTL.

Neither stage scans all data. The store's *GC index* sorts rows by the time at which they need attention
(``model/gc/deadline.py``). It has three consecutive ranges: expiring values (from 1, since 0 means never),
expiring counters and collections (from ``SHARED_EXPIRY_BIT``), and tombstones (from ``TOMBSTONE_BIT``). Due
rows are processed in small steps, between which the node does its other work.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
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
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.ids import Key, element_bounds
from kvgossip.node.clocks.cluster_time import ClusterTime
from kvgossip.node.gc.counter_resets import CounterResets
from kvgossip.node.gc.horizon_state import META_GC_HORIZON, GcHorizonState
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.write_path.admission import Admission
from kvgossip.node.write_path.group_commit import GroupCommit, PendingBatch, PrefetchedRows, RowSummaries
from kvgossip.store.interface import RowSummary, Store

META_EXPIRED = "expired"
"""The metadata key for the expiry time up to which this node sweeps values."""
STEP_ROWS = 64
STEP_MS = 10
"""The pause between two steps. A step takes about 2 ms, so it never delays other work for long."""
CORRUPT_ROW_PAUSE_MS = 60_000
"""The pause after a step has failed on an unreadable row."""
LATE_ROW_DELAY_MS = 2_000
"""The delay before an extra GC pass removes a *late row*: one that was already collectable when stored.

For example, node B missed a delete, and sends the old value to node A, which has collected the tombstone. A
recreates the tombstone, and must keep it long enough for the same anti-entropy exchange to send it to B. It
must not stay much longer: the other nodes refuse to store it, so their Merkle roots differ from A's until it
is gone.
"""
MISSED_SWEEP_CHECK_MS = 1_000
"""How long after the time of a sweep a node checks whether it has missed it."""
STEP_BYTES = 256 << 10
CHECKED_ROWS = 16
"""How many rows ``check_invariants`` samples. It is called often."""
EXCHANGE_PAUSE_MS_MAX = 30_000
"""How long a GC pass or sweep that makes no progress may keep anti-entropy paused."""


class _IndexScan:
    """A cursor over a range of deadlines in the GC index."""

    def __init__(self, first: int, last: int) -> None:
        self.first = first
        self.last = last
        self.after: Key | None = None
        """The last key processed at the deadline ``first``, since many rows can share a deadline."""


@dataclass(slots=True)
class _CollectionSweep:
    """A cursor over an expired set or map, whose elements written before ``cutoff`` are removed."""

    collection: Key
    cutoff: Stamp
    start: Key
    """The row key at which the next step resumes."""


def expiry_grace_ms(tuning: Tuning) -> int:
    """Return how long an expired value stays on disk before a sweep may remove it."""
    return max(tuning.expired_kept_ms, 2 * tuning.clock_drift_ms_max)


class TombstoneCollector:
    """Scans the GC index in bounded steps, one range at a time."""

    def __init__(
        self,
        store: Store,
        group_commit: GroupCommit,
        horizon_state: GcHorizonState,
        cluster_time: ClusterTime,
        *,
        resets: CounterResets,
        admission: Admission,
        effects: EffectQueue,
        tuning: Tuning,
        request_exchange: Callable[[int], None],
        on_collected: Callable[[Key, Entry, Now], None],
        expired_ms: int,
        now_ms: int,
    ) -> None:
        """Create the collector. Values that expired up to ``expired_ms`` have already been swept.

        ``request_exchange`` takes the monotonic time and schedules anti-entropy with any peer.
        ``on_collected`` is called for a row that is being removed, so that the key's history can record it.
        Its ``Now`` has the system time, not corrected for clock skew. ``resets`` remembers the deleted totals
        of removed counters. ``admission`` says whether the node can accept changes at present.
        """
        self._on_collected = on_collected
        self._request_exchange = request_exchange
        self._store = store
        self._group_commit = group_commit
        self._gc_index = group_commit.gc_index
        self._horizon_state = horizon_state
        self._cluster_time = cluster_time
        self._resets = resets
        self._admission = admission
        self._effects = effects
        self._expiry_grace_ms = expiry_grace_ms(tuning)
        self._drift_ms_max = tuning.clock_drift_ms_max
        self._expired_ms = expired_ms
        """The cutoff of the local sweep. Unlike the horizon's ``expired_ms``, it needs no agreement."""
        self._scans: list[_IndexScan] = []
        self._collection_sweeps: deque[_CollectionSweep] = deque()
        self._scanned_horizon_id = INITIAL_HORIZON.id
        """The horizon for which the last GC pass was started. The pass may still be running.

        ``INITIAL_HORIZON.id`` means "none", since that horizon collects nothing. Assigning it makes the
        effective horizon look new, which forces another pass.
        """
        self._pause_horizon_id = INITIAL_HORIZON.id
        """The horizon for which ``_pauses_exchanges`` was last computed."""
        self._pause_until_ms = 0
        """When anti-entropy resumes even if scans remain. Each step that runs postpones this time."""
        self._pauses_exchanges = False
        self._was_discarded = False
        """True from a failed commit until the metadata is restaged.

        GC stops meanwhile. The failed commit may have contained the horizon, and a restarted node must know
        under which horizon its tombstones were removed.
        """
        self._next_sweep_ms = now_ms + self._expiry_grace_ms
        self._next_step_ms = now_ms
        self._next_check_ms = now_ms + MISSED_SWEEP_CHECK_MS
        self.has_late_rows = False
        """True if late rows were committed, and ``react`` has not scheduled their removal yet."""
        self._late_scan_ms: int | None = None
        """When to scan for late rows."""

    @property
    def is_collecting(self) -> bool:
        """True while anti-entropy should wait, because all nodes are removing the same rows.

        An exchange would report all those rows as differences.

        If the horizon allows expiry rows to be removed (its ``cleared_ms`` is set), the pause starts even
        before ``handle_timer`` has queued the pass. Suppose that a set expired while this node was excluded
        from the cluster (``kvgossip forget``). The peers have removed both its elements and its expiry row.
        If this node synchronized before deleting its own copy, they would mistake the elements for rows that
        they had lost, and store them again.
        """
        is_about_to_collect = self._pause_horizon_id != self._horizon_state.effective_id and bool(
            self._horizon_state.effective.cleared_ms
        )
        return (
            self._pauses_exchanges or (is_about_to_collect and not self._was_discarded)
        ) and not self._admission.is_closed

    def swept_until_ms(self, wall_ms: int) -> int:
        """Return the latest expiry time of a value that may already have been swept.

        The sweep may have run here, or on a peer with a fast clock that then replicated its tombstone. Merges
        use this bound to recognize a peer's value that may have been collected here. Watches use it to detect
        that a client may have missed an expiry.
        """
        last_ms = self._sweep_cutoff_ms(wall_ms + self._drift_ms_max)
        return max(self._expired_ms, last_ms, self._horizon_state.effective.expired_ms)

    @property
    def cleared_ms(self) -> int:
        """The expiry time up to which this node has deleted the elements of expired sets and maps.

        The minimum over all nodes becomes the next horizon's ``cleared_ms``. Until its GC pass has finished,
        this node can only repeat the current horizon's value.
        """
        gc_horizon = self._horizon_state.effective
        is_done = not self._has_work and not self.has_new_horizon and not self._was_discarded
        return gc_horizon.expired_ms if is_done else gc_horizon.cleared_ms

    @property
    def has_new_horizon(self) -> bool:
        """True if the GC pass for the effective GC horizon has not started yet."""
        return self._horizon_state.effective_id != self._scanned_horizon_id

    # -- inputs

    def handle_timer(self, now: Now) -> None:
        """Queue the scans that are due, run one step, and decide whether anti-entropy stays paused."""
        if self._admission.is_closed or self._was_discarded:
            return
        now_ms = now.monotonic_ms
        if self._late_scan_ms is not None and now_ms >= self._late_scan_ms:
            # Force another GC pass, which removes the late rows.
            self._late_scan_ms, self._scanned_horizon_id = None, INITIAL_HORIZON.id
        if self.has_new_horizon and not self._group_commit.is_meta_staged(META_GC_HORIZON):
            # Start a GC pass. The horizon is on disk, and so are all rows that were staged before it. This
            # matters because index scans see only committed rows.
            self._scanned_horizon_id = self._horizon_state.effective_id
            if self._horizon_state.effective.expired_ms:
                self._scans.append(
                    _IndexScan(
                        SHARED_EXPIRY_BIT, shared_expiry_deadline(self._horizon_state.effective.expired_ms)
                    )
                )
            self._scans.append(_IndexScan(TOMBSTONE_BIT, tombstone_deadline(self._horizon_state.until)))
        if now_ms >= self._next_sweep_ms:
            self._start_expiry_sweep(now)
        if now_ms >= self._next_check_ms:
            self._check_for_missed_sweep(now)
        if now_ms >= self._next_step_ms:
            self._next_step_ms = now_ms + STEP_MS
            try:
                if self._has_work and self._admission.can_merge():
                    if not self._gc_index.is_complete:
                        self._step_index()
                    else:
                        self._pause_until_ms = now_ms + EXCHANGE_PAUSE_MS_MAX
                        if self._collection_sweeps:
                            self._step_collection(self._collection_sweeps[0])
                        else:
                            self._step_scan(self._scans[0], now)
            except (CorruptRowError, EncodingError) as error:  # anti-entropy or a repair will fix the row
                self._effects.log_corrupt_row(CorruptRowError(str(error)))
                self._next_step_ms = now_ms + CORRUPT_ROW_PAUSE_MS
        has_scan = bool(self._scans or self._collection_sweeps) or self.has_new_horizon
        self._pause_horizon_id = self._horizon_state.effective_id
        # Pause anti-entropy while scans are pending, unless they are stalled or must wait for the index.
        if not has_scan or not self._gc_index.is_complete:
            self._pause_until_ms = now_ms + EXCHANGE_PAUSE_MS_MAX
            self._pauses_exchanges = False
        else:
            self._pauses_exchanges = now_ms < self._pause_until_ms

    def handle_committed(self, committed: PendingBatch) -> None:
        """Note whether the commit has stored a row that is already collectable (``LATE_ROW_DELAY_MS``)."""
        can_collect = self._horizon_state.can_collect
        self.has_late_rows = self.has_late_rows or any(
            row.gc_deadline >= SHARED_EXPIRY_BIT and row.entry is not None and can_collect(row.entry)
            for row in committed.rows.values()
        )

    def react(self, now: Now) -> None:
        """Schedule the removal of late rows. The node calls this after an input has set ``has_late_rows``.

        Each call postpones the removal. If late rows keep coming, the next sweep forces a GC pass instead.
        """
        if self.has_late_rows:
            self.has_late_rows, self._late_scan_ms = False, now.monotonic_ms + LATE_ROW_DELAY_MS

    def handle_discarded(self) -> None:
        """Pause after a failed commit, which may have lost the horizon record, and rescan afterward."""
        self._was_discarded, self._pauses_exchanges = True, False
        self._scans.clear()
        self._collection_sweeps.clear()
        self._scanned_horizon_id = INITIAL_HORIZON.id

    def stage(self) -> None:
        """Resume GC. The node calls this hook when it restages the metadata that a failed commit lost."""
        self._was_discarded = False
        self._stage_expired()

    def next_deadline_ms(self) -> int | None:
        if self._admission.is_closed or self._was_discarded:
            return None
        deadline_ms = min(self._next_sweep_ms, self._next_check_ms)
        if self._late_scan_ms is not None:
            deadline_ms = min(deadline_ms, self._late_scan_ms)
        if self._has_work or self.has_new_horizon:
            return min(deadline_ms, self._next_step_ms)
        return deadline_ms

    def check_invariants(self) -> None:
        for scan in self._scans:
            assert scan.first <= scan.last, "a GC index scan has passed the end of its range"
            is_mixed = (scan.first < TOMBSTONE_BIT) != (scan.last < TOMBSTONE_BIT)
            assert not is_mixed, "a GC index scan covers both values and tombstones"
        record = self._group_commit.find_meta(META_GC_HORIZON)
        is_written = self._was_discarded or record == self._horizon_state.effective.encode()
        assert is_written, "the effective GC horizon is not persisted"
        has_scan = bool(self._scans or self._collection_sweeps) or self.has_new_horizon
        assert has_scan or not self._pauses_exchanges, "anti-entropy is paused without a running GC scan"
        if self._gc_index.is_durably_complete:
            self._check_rows()

    def _check_rows(self) -> None:
        """Check the GC deadlines and dots of the first rows. A full scan would take too long."""
        rows = self._store.scan(Key(b""), None, rows_max=CHECKED_ROWS, bytes_max=STEP_BYTES)
        summaries = self._store.get_summaries(
            [(self._group_commit.hash_of(row.key), row.key) for row in rows]
        )
        for (key, data), summary in zip(rows, summaries, strict=True):
            entry = decode_entry(key, data)
            assert summary is not None
            assert summary.gc_deadline == gc_deadline_of(entry), f"{key!r} has the wrong GC deadline"
            is_covered = self._group_commit.committed_clock.covers_all(entry.known_dots())
            assert is_covered, f"{key!r} is not covered by the node clock"

    # -- details

    def _sweep_cutoff_ms(self, at_ms: int) -> int:
        """Return the expiry time up to which the last sweep before ``at_ms`` removes values.

        All nodes sweep at the same times, so that their data differs as briefly as possible. Those times are
        the multiples of twice the grace period, and each sweep spares the values that expired within the last
        grace period.
        """
        return at_ms - at_ms % (2 * self._expiry_grace_ms) - self._expiry_grace_ms

    @property
    def _has_work(self) -> bool:
        return bool(self._scans or self._collection_sweeps) or not self._gc_index.is_complete

    def _start_expiry_sweep(self, now: Now) -> None:
        """Queue a scan for the values that have expired by cluster time, and schedule the next sweep.

        *Cluster time* is the median of the nodes' wall clocks (``node/clocks/cluster_time.py``), so one fast
        clock cannot destroy live values. It is None while a forward jump awaits confirmation.
        """
        cluster_ms, interval_ms = self._cluster_time.read(now), 2 * self._expiry_grace_ms
        if cluster_ms is None:
            self._next_sweep_ms = now.monotonic_ms + self._expiry_grace_ms
            return
        self._next_sweep_ms = now.monotonic_ms + interval_ms - cluster_ms % interval_ms
        if self._store.scan_gc_deadlines(
            TOMBSTONE_BIT, tombstone_deadline(self._horizon_state.until), rows_max=1
        ):
            self._scanned_horizon_id = INITIAL_HORIZON.id  # rescan for late rows, such as repaired ones
        until_ms = max(self._sweep_cutoff_ms(cluster_ms), 0)
        was_ahead = self._expired_ms > cluster_ms  # an earlier sweep used a fast clock
        if until_ms <= self._expired_ms and not was_ahead:
            return
        has_expired_rows = bool(self._store.scan_gc_deadlines(1, until_ms, rows_max=1))
        # Persist the cutoff only if it will be used or must move back, so that an idle node writes nothing.
        if has_expired_rows or was_ahead or not self._gc_index.is_complete:
            self._expired_ms = until_ms
            self._stage_expired()
        if has_expired_rows and self._gc_index.is_complete:
            self._scans.append(_IndexScan(1, until_ms))

    def _check_for_missed_sweep(self, now: Now) -> None:
        """Request anti-entropy if the local clock says that some stored value should have been swept.

        Cluster time can lag or be unavailable, for example after a restart. This node then misses a sweep
        that its peers have run, and fetches their tombstones instead. A wrong local clock costs only one
        extra exchange.
        """
        wall_ms = self._cluster_time.estimate(now) - MISSED_SWEEP_CHECK_MS
        interval_ms = 2 * self._expiry_grace_ms
        self._next_check_ms = now.monotonic_ms + interval_ms - wall_ms % interval_ms
        until_ms = self._sweep_cutoff_ms(wall_ms)
        if until_ms > max(self._expired_ms, 0) and self._store.scan_gc_deadlines(1, until_ms, rows_max=1):
            self._request_exchange(now.monotonic_ms)

    def _stage_expired(self) -> None:
        self._group_commit.stage_meta(META_EXPIRED, self._expired_ms.to_bytes(8, "big"))

    def _step_scan(self, scan: _IndexScan, now: Now) -> None:
        """Process the next rows of ``scan``, rereading each one in case it has an uncommitted change."""
        group_commit = self._group_commit
        rows = self._store.scan_gc_deadlines(scan.first, scan.last, rows_max=STEP_ROWS, after=scan.after)
        keys = [key for _, key in rows]
        prefetched, summaries = group_commit.prefetch(keys), group_commit.prefetch_summaries(keys)
        for key in keys:
            try:
                data, summary = group_commit.find(key, prefetched), group_commit.find_summary(key, summaries)
                if data is not None and summary is not None:
                    self._collect_row(key, data, summary, now)
            except (CorruptRowError, EncodingError) as error:
                self._effects.log_corrupt_row(CorruptRowError(str(error)))
        if len(rows) < STEP_ROWS:
            self._scans.pop(0)
        else:
            scan.first, scan.after = rows[-1]

    def _collect_row(self, key: Key, data: bytes, summary: RowSummary, now: Now) -> None:
        """Replace the expired values of a row by tombstones, and remove the row if it is collectable.

        New tombstones are not gossiped, because every node derives the same ones. ``summary`` is the stored
        row's digest and index metadata, which the commit needs in order to replace or remove the row.
        """
        group_commit, entry = self._group_commit, decode_entry(key, data)
        if isinstance(entry, CollectionExpiry):  # remove its elements first
            cutoff = entry.expiry.cutoff(self._horizon_state.effective.expired_ms)
            first = element_bounds(key)[0]
            self._collection_sweeps.append(_CollectionSweep(key, cutoff, first))
            return
        swept = entry.after_expiry(self._expired_ms)
        is_collectable = self._horizon_state.can_collect(swept)
        if swept is entry and not is_collectable:
            return
        if is_collectable:
            self._on_collected(key, swept, now)
            self._resets.record(key, swept)
            group_commit.stage_removal(key, summary)
            self._effects.count("rows_forgotten")
        else:
            group_commit.stage_entry(
                key, swept, encode_entry(swept), replaced=summary, source=None, should_gossip=False
            )
            self._effects.count("values_expired")

    def _step_collection(self, sweep: _CollectionSweep) -> None:
        """Sweep the next elements of an expired collection. After the last, try to remove its expiry row."""
        end = element_bounds(sweep.collection)[1]
        rows = self._store.scan(sweep.start, end, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
        group_commit, keys = self._group_commit, [row.key for row in rows]
        prefetched, summaries = group_commit.prefetch(keys), group_commit.prefetch_summaries(keys)
        for key in keys:
            data, summary = group_commit.find(key, prefetched), group_commit.find_summary(key, summaries)
            if data is None or summary is None:
                continue
            entry = decode_entry(key, data)
            assert isinstance(entry, MvRegister | CounterEntry)
            swept = entry.delete_before(sweep.cutoff)
            if self._horizon_state.can_collect(swept):
                self._resets.record(key, swept)
                group_commit.stage_removal(key, summary)
                self._effects.count("rows_forgotten")
            elif swept is not entry:
                group_commit.stage_entry(
                    key, swept, encode_entry(swept), replaced=summary, source=None, should_gossip=False
                )
        if rows:
            sweep.start = Key(rows[-1].key + b"\0")
            return
        self._collection_sweeps.popleft()
        collection = sweep.collection
        data, summary = group_commit.find(collection), group_commit.find_summary(collection, {})
        if (
            data is None
            or summary is None
            or not self._horizon_state.can_collect(decode_entry(collection, data))
        ):
            return
        group_commit.stage_removal(collection, summary)
        self._effects.count("rows_forgotten")

    def _step_index(self) -> None:
        """Add the next rows to the GC index, and their dots to the node clock in case it was reset.

        The index is rebuilt by a full scan in two cases: the data directory comes from release 0.1.0, which
        had no GC index, or the node has lost rows and must rebuild its node clock. The scan sweeps expired
        values on the way. Nothing else is removed until it finishes.
        """
        start = self._gc_index.next_key
        if start is None:
            return  # wait for the pending commit, so that the scan sees its rows
        rows = self._store.scan(start, None, rows_max=STEP_ROWS, bytes_max=STEP_BYTES)
        prefetched, summaries = dict(rows), self._group_commit.prefetch_summaries([row.key for row in rows])
        for key, data in rows:
            entry = decode_entry(key, data)
            self._group_commit.stage_dots(entry.known_dots())
            if gc_deadline_of(entry) != NEVER:
                self._index_row(key, prefetched, summaries)
        self._gc_index.handle_step(rows[-1].key if rows else None)

    def _index_row(self, key: Key, prefetched: PrefetchedRows, summaries: RowSummaries) -> None:
        """Add a row to the GC index if it is missing there, or sweep the row if it has expired."""
        group_commit = self._group_commit
        summary, data = group_commit.find_summary(key, summaries), group_commit.find(key, prefetched)
        if summary is None or data is None or summary.gc_deadline != NEVER:
            return
        entry = decode_entry(key, data)
        swept = entry.after_expiry(self._expired_ms)
        if swept is not entry:
            group_commit.stage_entry(
                key, swept, encode_entry(swept), replaced=summary, source=None, should_gossip=False
            )
            self._effects.count("values_expired")
        elif gc_deadline_of(entry) != NEVER:
            group_commit.stage_entry(
                key, entry, data, replaced=summary, source=None, should_gossip=False, keeps_data=True
            )
