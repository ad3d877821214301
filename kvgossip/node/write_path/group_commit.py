"""Staging: group commit, and the state that a writing path sees.

Writes gather while a batch is in flight; then one batch goes out with all of them, the node clock and the
last stamp in it. A path that writes sees the rows staged before it; readers see committed rows only. What was
decided on staged rows is answered when their batch is durable, even if it was a refusal.

If a commit fails for certain, everything staged is discarded, because later rows were built on it, and the
clock goes back to the committed one. If its outcome is unknown, the node takes no more writes.

Invariants: at most one batch is in flight. ``committed_clock`` speaks for committed rows only; ``clock`` for
the staged ones as well.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.digest import bytes_digest, entry_digest, key_hash
from kvgossip.model.encoding.entries import encode_clock, peek_stamp
from kvgossip.model.gc.deadline import NEVER, gc_deadline_of
from kvgossip.model.ids import Address, Key, Kind, ReplicaId
from kvgossip.model.superseded_dots import superseded_dots_of
from kvgossip.node.interface.results import Result, Ticket
from kvgossip.node.write_path.clock_record import ClockRecord
from kvgossip.node.write_path.gc_index import GcIndex
from kvgossip.node.write_path.hlc_source import HlcSource
from kvgossip.node.write_path.merge_job import MergeJob
from kvgossip.node.write_path.scan_hints import ScanHints
from kvgossip.node.write_path.staged_row import StagedRow, old_fields
from kvgossip.node.write_path.writer_id import META_WRITER, DotIssuer
from kvgossip.store.interface import Batch, RowChange, RowSummary, Store, TreePosition
from kvgossip.store.merkle_tree import LeafCorrection
from kvgossip.wire.messages import InlineEntry

META_STAMP = "stamp"
META_TYPES = "types"
"""There once this directory has held an entry that release 0.2.0 does not know: a number that was added to, a
touch, a set or a map."""

META_HISTORY = "history"
"""There once this directory has held a row of the history, which release 0.3.0 does not know."""

PrefetchedRows = Mapping[Key, bytes | None]
"""Committed rows that were read together; None where there is none."""
NO_PREFETCH: PrefetchedRows = {}
RowSummaries = Mapping[Key, RowSummary | None]
"""Their marks."""
_UNKNOWN_SUMMARY = RowSummary(0, STAMP_ZERO)
"""Decides nothing, like the mark of a number that was added to."""
SCAN_ROWS_FIRST = 4
"""Most scans end at one of their first rows."""
SCAN_ROWS = 256
SCAN_BYTES = 1 << 20

_KV = int(Kind.KV)


@dataclass(slots=True)
class PendingBatch:
    """What becomes durable together, and the answers that wait for it."""

    clock: NodeClock
    stamp: Stamp = STAMP_ZERO
    """The last one that was used when the batch went out."""
    dots: set[Dot] = field(default_factory=set)
    """Dots that are to enter the clock: all at once when the batch goes out, which is much cheaper."""
    changed_writers: set[ReplicaId] = field(default_factory=set)
    """The replicas whose part of the clock has grown."""
    rows: dict[Key, StagedRow] = field(default_factory=dict)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    leaf_corrections: list[LeafCorrection] = field(default_factory=list)
    results: list[tuple[Ticket, Result]] = field(default_factory=list)
    jobs: list[MergeJob] = field(default_factory=list)
    bytes_count: int = 0

    @property
    def has_waiters(self) -> bool:
        return bool(self.results or self.jobs)


class GroupCommit:
    """The committed state of a store with up to two batches on top: one in flight, one gathering."""

    def __init__(
        self, store: Store, make_writer: Callable[[NodeClock], DotIssuer], *, tuning: Tuning
    ) -> None:
        """``make_writer``: from the clock that the store holds."""
        self._store = store
        self.digest_seed = store.digest_seed
        stamp = store.get_meta(META_STAMP)
        self._clock_record = ClockRecord(store)
        self.committed_clock = self._clock_record.clock
        self._clock_hash_cache: tuple[NodeClock, int] | None = None
        """The committed clock for which the hash was computed last, and that hash."""
        self._is_clock_reset = False
        self.has_extended_types = store.get_meta(META_TYPES) is not None
        """True if the record ``META_TYPES`` is there or staged."""
        self.has_history = store.get_meta(META_HISTORY) is not None
        self.hlc = HlcSource(
            STAMP_ZERO if stamp is None else Stamp(int.from_bytes(stamp, "big")),
            drift_ms_max=tuning.clock_drift_ms_max,
        )
        self._in_flight: PendingBatch | None = None
        self._open_batch = PendingBatch(self.committed_clock)
        self.writer = make_writer(self.committed_clock)
        self.stage_writer()
        self.scan_hints = ScanHints()
        self.gc_index = GcIndex(store, self.stage_meta, self.is_meta_staged)

    # -- what a writing path sees

    @property
    def clock(self) -> NodeClock:
        """The clock with all dots staged so far; see ``holds`` for the cheap question."""
        pending = self._open_batch
        if pending.dots:
            pending.changed_writers.update([writer for writer, _ in pending.dots])
            pending.clock = pending.clock.with_dots(pending.dots)
            pending.dots = set()
        return pending.clock

    @property
    def committed_clock_hash(self) -> int:
        """Computed when it is asked for, because a clock may name thousands of replicas."""
        if self._clock_hash_cache is None or self._clock_hash_cache[0] is not self.committed_clock:
            self._clock_hash_cache = (
                self.committed_clock,
                bytes_digest(self.digest_seed, encode_clock(self.committed_clock)),
            )
        return self._clock_hash_cache[1]

    def reset_node_clock(self) -> None:
        """The clock may speak for rows that are lost. Whoever calls this stages the dots of all that are
        left."""
        self.committed_clock = self._open_batch.clock = NodeClock()
        self._clock_record.force_full_write()
        self._is_clock_reset = True

    def has_applied(self, dots: Iterable[Dot]) -> bool:
        """True if the effect of every dot is staged or committed."""
        pending = self._open_batch
        return pending.dots.issuperset(pending.clock.uncovered(dots))

    def missing_dots(self, dots: Iterable[Dot]) -> set[Dot]:
        """Those of ``dots`` whose effect is neither staged nor committed."""
        pending = self._open_batch
        return set(pending.clock.uncovered(dots)) - pending.dots

    @property
    def disk_full_reason(self) -> str | None:
        """Why the disk has no room for values; None if it has."""
        return self._store.full_reason

    @property
    def bytes_staged(self) -> int:
        return self._open_batch.bytes_count + (self._in_flight.bytes_count if self._in_flight else 0)

    def find(self, key: Key, prefetched: PrefetchedRows = NO_PREFETCH) -> bytes | None:
        """The entry as the staged rows leave it; it may have been read ``ahead``.

        Raises ``CorruptRowError``.
        """
        row = self._staged_row(key)
        if row is not None:
            return row.data
        return prefetched[key] if key in prefetched else self._store.get(key)

    def find_summary(self, key: Key, prefetched: RowSummaries) -> RowSummary | None:
        """Digest and stamp of the entry, as the staged rows leave it. Raises ``CorruptRowError``."""
        row = self._staged_row(key)
        if row is not None:
            if row.data is None or row.digest is None:
                return None
            return RowSummary(row.digest, peek_stamp(key, row.data), row.gc_deadline)
        return (
            prefetched[key] if key in prefetched else self._store.get_summaries([self._tree_position(key)])[0]
        )

    def summary_of(self, key: Key, entry: Entry, digest: int) -> RowSummary:
        """The mark of an entry that was read. Cheaper than ``find_mark``."""
        if not self.gc_index.is_complete:
            return self.find_summary(key, {}) or RowSummary(digest, entry.stamp)
        return RowSummary(digest, entry.stamp, gc_deadline_of(entry))

    def prefetch(self, keys: Sequence[Key]) -> PrefetchedRows:
        """The committed rows of those ``keys`` that nothing staged replaces: cheaper than one by one.

        They hold until the next batch is published. Empty if one of them cannot be read: ``find`` says why.
        """
        unstaged = self._unstaged(keys)
        try:
            return dict(zip(unstaged, self._store.get_many(unstaged), strict=True))
        except CorruptRowError:
            return NO_PREFETCH

    def prefetch_summaries(self, keys: Sequence[Key]) -> RowSummaries:
        """The marks of the same rows: cheaper still."""
        unstaged, seed = self._unstaged(keys), self.digest_seed
        try:
            summaries = self._store.get_summaries([(key_hash(seed, key), key) for key in unstaged])
        except CorruptRowError:
            return {}
        return dict(zip(unstaged, summaries, strict=True))

    def scan(self, start: Key, end: Key) -> Iterator[tuple[Key, bytes]]:
        """Rows with ``start <= key < end`` as the staged rows leave them, in no order, some twice.

        Raises ``CorruptRowError``.
        """
        position, rows_max = start, SCAN_ROWS_FIRST
        while True:
            rows = self._store.scan(position, end, rows_max=rows_max, bytes_max=SCAN_BYTES)
            for key, data in rows:
                staged_row = self._staged_row(key)
                found = data if staged_row is None else staged_row.data
                if found is not None:
                    yield key, found
            if not rows:
                break
            position, rows_max = Key(rows[-1].key + b"\0"), min(4 * rows_max, SCAN_ROWS)
        for pending in (self._open_batch, self._in_flight):
            staged_rows = {} if pending is None else pending.rows
            for key in [key for key in staged_rows if start <= key < end]:
                row = staged_rows[key]
                if row.data is not None and self._staged_row(key) is row:
                    yield key, row.data

    def has_staged(self, key: Key) -> bool:
        """True if a change of this row, or its removal, waits for the disk."""
        return self._staged_row(key) is not None

    def staged_keys(self) -> Iterator[Key]:
        """The keys of all staged rows, in no order, some twice."""
        yield from self._open_batch.rows
        if self._in_flight is not None:
            yield from self._in_flight.rows

    def digest_of(self, key: Key, data: bytes) -> int:
        return entry_digest(self.digest_seed, key, data)

    def hash_of(self, key: Key) -> int:
        return key_hash(self.digest_seed, key)

    # -- staging

    def stage_entry(
        self,
        key: Key,
        entry: Entry,
        data: bytes,
        *,
        replaced: RowSummary | None,
        source: Address | None,
        should_gossip: bool,
        keeps_data: bool = False,
        superseded: tuple[Dot, ...] = (),
        is_renewal: bool = False,
        old_size: int = 0,
    ) -> int:
        """Replace the entry of ``key`` by one that includes it. Its dots are staged by ``stage_dots``.

        ``replaced`` is the mark of what ``find`` answered. ``keeps_data``: it is the same entry, which lacks
        its due. ``overtaken``: writes that its sender said it has overtaken. ``old_size``: the bytes of the
        replaced one, if they are known. Returns the digest of the new entry.
        """
        pending = self._open_batch
        previous = pending.rows.get(key)
        old_digest, old_gc_deadline = old_fields(replaced)
        if previous is not None:
            old_digest, old_gc_deadline, old_size = (
                previous.old_digest,
                previous.old_gc_deadline,
                previous.old_size,
            )
            should_gossip = should_gossip or previous.should_gossip
            keeps_data = False
            is_renewal = is_renewal and previous.is_renewal
            superseded = (
                superseded_dots_of(entry, superseded).superseding(previous.superseded_dots).superseded
            )
            pending.bytes_count -= len(previous.data or b"")
        digest = entry_digest(self.digest_seed, key, data)
        pending.rows[key] = StagedRow(
            key,
            key_hash(self.digest_seed, key),
            digest,
            data,
            old_digest,
            gc_deadline_of(entry),
            old_gc_deadline,
            keeps_data,
            old_size,
            entry,
            source,
            should_gossip,
            superseded,
            is_renewal,
        )
        pending.bytes_count += len(data)
        return digest

    def stage_value(
        self, inline: InlineEntry, entry: LwwRegister, summaries: RowSummaries, source: Address
    ) -> int | None:
        """``stage_entry`` for the usual entry of a peer: a ``kv`` value without a touch, whose stamp is later
        than that of the committed row. Returns its digest.

        None, and nothing is staged, for any other entry, and if its key is staged or not among the ``marks``.
        """
        (key, data), value, pending = inline, entry.value, self._open_batch
        if value is None or entry.touch is not None or key[0] != _KV or key in pending.rows:
            return None
        summary = summaries.get(key, _UNKNOWN_SUMMARY)
        if summary is None:
            old_digest, old_gc_deadline = None, NEVER
        elif 0 < summary.stamp < entry.stamp:
            old_digest, old_gc_deadline = summary.digest, summary.gc_deadline
        else:
            return None
        hash_, digest = key_hash(self.digest_seed, key), entry_digest(self.digest_seed, key, data)
        pending.rows[key] = StagedRow(
            key, hash_, digest, data, old_digest, value.expires_ms, old_gc_deadline, False, 0, entry, source
        )
        pending.bytes_count += len(data)
        return digest

    def stage_removal(self, key: Key, replaced: RowSummary, *, source: Address | None = None) -> None:
        """Remove the row of ``key``, whose mark ``find_mark`` has answered, without a trace.

        ``source``: the peer that has found its values dead. None if it shows no value, so nobody need know.
        """
        pending = self._open_batch
        previous = pending.rows.get(key)
        old_digest, old_gc_deadline = old_fields(replaced)
        if previous is not None:
            old_digest, old_gc_deadline = previous.old_digest, previous.old_gc_deadline
            pending.bytes_count -= len(previous.data or b"")
        hash_ = self.hash_of(key)
        pending.rows[key] = StagedRow(
            key, hash_, None, None, old_digest, old_gc_deadline=old_gc_deadline, source=source
        )

    def advance_hlc(self, stamp: Stamp) -> None:
        """Have it durable soon that no later write gets a stamp up to this one."""
        self.hlc.raise_to(stamp)
        self.stage_meta(META_STAMP, self.hlc.last.to_bytes(8, "big"))

    def stage_own_dot(self, dot: Dot) -> None:
        """A dot of the writer was used."""
        self._open_batch.dots.add(dot)
        self.writer.record_issued(dot)

    def stage_dots(self, dots: Iterable[Dot]) -> None:
        """The effect of ``dots``, which came from elsewhere, is held once this batch is durable."""
        pending = self._open_batch
        for dot in pending.clock.uncovered(dots):
            if self.writer.is_own(dot.writer) and dot not in pending.dots:
                self.renew_writer(f"another node has issued {dot} under this ID")
            pending.dots.add(dot)

    def stage_many_dots(self, dots: list[Dot]) -> None:
        """``stage_dots``, at a lower cost if the clock has no room for most of them."""
        self.stage_dots(self._open_batch.clock.recordable_dots(dots))

    def stage_clock(self, clock: NodeClock) -> None:
        """Take over a peer's clock as a whole: the exchange with it is complete."""
        self.detect_writer_conflict(clock.max_counter)
        previous, pending = self.clock, self._open_batch
        pending.clock = previous.join(clock)
        pending.changed_writers.update(
            replica
            for replica in clock.ranges
            if pending.clock.ranges[replica] is not previous.ranges.get(replica)
        )

    def detect_writer_conflict(self, greatest: Callable[[ReplicaId], int]) -> None:
        """Somebody has seen dots of each replica up to ``greatest``: more of this node than it has issued?"""
        if self.writer.has_conflict(greatest):
            self.renew_writer("a client or peer has seen later writes under this ID")

    def renew_writer(self, reason: str) -> None:
        """Somebody else issues dots under an id of this node."""
        self.writer.renew(reason)
        self.stage_writer()

    def stage_writer(self) -> None:
        """Write the record of the kept id with the next batch."""
        self.stage_meta(META_WRITER, self.writer.record())

    def stage_meta(self, name: str, data: bytes | None) -> None:
        self._open_batch.meta[name] = data

    def mark_extended_types(self) -> None:
        """An entry is staged that release 0.2.0 does not know."""
        if not self.has_extended_types:
            self.has_extended_types = True
            self.stage_meta(META_TYPES, b"\1")

    def mark_history(self) -> None:
        """A record, a policy or a purge marker is staged."""
        if not self.has_history:
            self.has_history = True
            self.stage_meta(META_HISTORY, b"\1")

    def is_meta_staged(self, name: str) -> bool:
        """True if another version of a record is on its way to the disk."""
        return name in self._open_batch.meta or (self._in_flight is not None and name in self._in_flight.meta)

    def find_meta(self, name: str) -> bytes | None:
        """A record as the staged batches leave it."""
        for pending in (self._open_batch, self._in_flight):
            if pending is not None and name in pending.meta:
                return pending.meta[name]
        return self._store.get_meta(name)

    def handle_reseeded(self) -> None:
        """The store has computed its digests anew, of another seed; no batch was in flight."""
        self.digest_seed, self._clock_hash_cache = self._store.digest_seed, None
        for key, row in self._open_batch.rows.items():
            row.hash = self.hash_of(key)
            row.digest = None if row.data is None else entry_digest(self.digest_seed, key, row.data)
            row.old_digest, row.old_gc_deadline = old_fields(
                *self._store.get_summaries([self._tree_position(key)])
            )

    def stage_leaf_correction(self, correction: LeafCorrection) -> None:
        """Correct the tree, which differs from the rows."""
        self._open_batch.leaf_corrections.append(correction)

    @property
    def is_writing(self) -> bool:
        """True while a batch is in flight."""
        return self._in_flight is not None

    @property
    def has_leaf_corrections(self) -> bool:
        """True while a correction of the tree waits for the disk."""
        return bool(
            self._open_batch.leaf_corrections
            or (self._in_flight is not None and self._in_flight.leaf_corrections)
        )

    def stage_result(self, ticket: Ticket, result: Result) -> None:
        """Answer with the gathering batch: the result was decided on what is staged."""
        self._open_batch.results.append((ticket, result))

    def stage_job(self, job: MergeJob) -> None:
        """``job`` ends when everything staged so far is durable."""
        self._open_batch.jobs.append(job)

    # -- the commit

    def begin_commit(self) -> Batch | None:
        """The next batch for the disk, if one has gathered and none is in flight."""
        pending = self._open_batch
        if self._in_flight is not None or not self._has_changes(pending):
            return None
        clock = self.clock
        changes: list[RowChange] = [  # a row that was made and removed again is no change
            row for row in pending.rows.values() if row.data is not None or row.old_digest is not None
        ]
        batch = Batch(changes, pending.meta, pending.leaf_corrections)
        if clock is not self.committed_clock or self._is_clock_reset:
            batch.meta.update(self._clock_record.records(clock, pending.changed_writers))
        pending.stamp = self.hlc.last
        if pending.stamp != self.hlc.committed:
            batch.meta[META_STAMP] = pending.stamp.to_bytes(8, "big")
        self._store.prepare(batch)
        self._in_flight = pending
        self._open_batch = PendingBatch(clock)
        return batch

    def finish_commit(self, batch: Batch) -> PendingBatch:
        """The batch in flight is durable: show it to readers. Returns what it held."""
        pending = self._in_flight
        assert pending is not None
        self._store.publish(batch)
        self._in_flight, self._is_clock_reset = None, False
        self.committed_clock = pending.clock
        self.hlc.handle_committed(pending.stamp)
        return pending

    @property
    def has_ready_responses(self) -> bool:
        """True if there are answers that need no commit: all that they were decided on is durable already."""
        pending = self._open_batch
        return self._in_flight is None and pending.has_waiters and not self._has_changes(pending)

    def take_ready_responses(self) -> PendingBatch:
        """What waits for these answers. Only if there are any."""
        pending = self._open_batch
        self._open_batch = PendingBatch(pending.clock)
        return pending

    def discard(self) -> list[PendingBatch]:
        """Forget everything staged; the clock goes back to the committed one. Returns what was dropped."""
        dropped = [pending for pending in (self._in_flight, self._open_batch) if pending is not None]
        self._in_flight = None
        self._clock_record.force_full_write()
        self.has_extended_types = self._store.get_meta(META_TYPES) is not None
        self.has_history = self._store.get_meta(META_HISTORY) is not None
        self._open_batch = PendingBatch(self.committed_clock)
        self.hlc.rollback()
        self.writer.rollback(self.committed_clock)
        return dropped

    def check_invariants(self) -> None:
        self.committed_clock.check_invariants()
        self.clock.check_invariants()
        writer = self.writer
        writer.check_invariants()
        assert writer.counter == self.clock.max_counter(writer.id)
        if not writer.is_verified:
            is_sole_writer = self.clock.max_counter(writer.persistent_id) == writer.persistent_counter
            assert is_sole_writer, "somebody else writes under the kept id, and this node does not mind"
        assert self.digest_seed == self._store.digest_seed, "digests of another seed are staged"
        for pending in (self._in_flight, self._open_batch):
            if pending is not None:
                size = sum(len(row.data or b"") for row in pending.rows.values())
                assert pending.bytes_count == size, "the limit of staged bytes goes by a wrong count"

    # -- private

    def _has_changes(self, pending: PendingBatch) -> bool:
        return bool(
            pending.rows
            or pending.meta
            or pending.leaf_corrections
            or pending.dots
            or pending.clock is not self.committed_clock
        )

    def _staged_row(self, key: Key) -> StagedRow | None:
        row = self._open_batch.rows.get(key)
        if row is None and self._in_flight is not None:
            row = self._in_flight.rows.get(key)
        return row

    def _unstaged(self, keys: Sequence[Key]) -> list[Key]:
        open_rows, in_flight = self._open_batch.rows, () if self._in_flight is None else self._in_flight.rows
        return [key for key in keys if key not in open_rows and key not in in_flight]

    def _tree_position(self, key: Key) -> TreePosition:
        return key_hash(self.digest_seed, key), key
