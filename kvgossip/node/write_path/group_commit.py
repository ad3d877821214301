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
from kvgossip.model.superseded_dots import trail_of
from kvgossip.node.interface.results import Result, Ticket
from kvgossip.node.write_path.clock_record import ClockRecord
from kvgossip.node.write_path.gc_index import GcIndex
from kvgossip.node.write_path.hlc_source import Stamps
from kvgossip.node.write_path.merge_job import MergeJob
from kvgossip.node.write_path.scan_hints import ScanHints
from kvgossip.node.write_path.staged_row import StagedRow, old_fields
from kvgossip.node.write_path.writer_id import META_WRITER, Writer
from kvgossip.store.interface import Batch, RowChange, RowSummary, Store, TreePlace
from kvgossip.store.merkle_tree import LeafCorrection
from kvgossip.wire.messages import Carried

META_STAMP = "stamp"
META_TYPES = "types"
"""There once this directory has held an entry that release 0.2.0 does not know: a number that was added to, a
touch, a set or a map."""

META_HISTORY = "history"
"""There once this directory has held a row of the history, which release 0.3.0 does not know."""

Ahead = Mapping[Key, bytes | None]
"""Committed rows that were read together; None where there is none."""
NOTHING_AHEAD: Ahead = {}
Marks = Mapping[Key, RowSummary | None]
"""Their marks."""
_UNREAD = RowSummary(0, STAMP_ZERO)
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
    changed: set[ReplicaId] = field(default_factory=set)
    """The replicas whose part of the clock has grown."""
    rows: dict[Key, StagedRow] = field(default_factory=dict)
    meta: dict[str, bytes | None] = field(default_factory=dict)
    mends: list[LeafCorrection] = field(default_factory=list)
    results: list[tuple[Ticket, Result]] = field(default_factory=list)
    jobs: list[MergeJob] = field(default_factory=list)
    bytes_count: int = 0

    @property
    def has_answers(self) -> bool:
        return bool(self.results or self.jobs)


class GroupCommit:
    """The committed state of a store with up to two batches on top: one in flight, one gathering."""

    def __init__(self, store: Store, make_writer: Callable[[NodeClock], Writer], *, tuning: Tuning) -> None:
        """``make_writer``: from the clock that the store holds."""
        self._store = store
        self.seed = store.digest_seed
        stamp = store.get_meta(META_STAMP)
        self._clock_record = ClockRecord(store)
        self.committed_clock = self._clock_record.clock
        self._hashed: tuple[NodeClock, int] | None = None
        """The committed clock for which the hash was computed last, and that hash."""
        self._is_clock_anew = False
        self.has_types = store.get_meta(META_TYPES) is not None
        """True if the record ``META_TYPES`` is there or staged."""
        self.has_history = store.get_meta(META_HISTORY) is not None
        self.stamps = Stamps(
            STAMP_ZERO if stamp is None else Stamp(int.from_bytes(stamp, "big")),
            drift_ms_max=tuning.clock_drift_ms_max,
        )
        self._in_flight: PendingBatch | None = None
        self._gathering = PendingBatch(self.committed_clock)
        self.writer = make_writer(self.committed_clock)
        self.stage_writer()
        self.lookout = ScanHints()
        self.dues = GcIndex(store, self.stage_meta, self.is_staged)

    # -- what a writing path sees

    @property
    def clock(self) -> NodeClock:
        """The clock with all dots staged so far; see ``holds`` for the cheap question."""
        staged = self._gathering
        if staged.dots:
            staged.changed.update([writer for writer, _ in staged.dots])
            staged.clock = staged.clock.with_dots(staged.dots)
            staged.dots = set()
        return staged.clock

    @property
    def committed_clock_hash(self) -> int:
        """Computed when it is asked for, because a clock may name thousands of replicas."""
        if self._hashed is None or self._hashed[0] is not self.committed_clock:
            self._hashed = self.committed_clock, bytes_digest(self.seed, encode_clock(self.committed_clock))
        return self._hashed[1]

    def begin_clock_anew(self) -> None:
        """The clock may speak for rows that are lost. Whoever calls this stages the dots of all that are
        left."""
        self.committed_clock = self._gathering.clock = NodeClock()
        self._clock_record.handle_lost()
        self._is_clock_anew = True

    def holds(self, dots: Iterable[Dot]) -> bool:
        """True if the effect of every dot is staged or committed."""
        staged = self._gathering
        return staged.dots.issuperset(staged.clock.uncovered(dots))

    def lacked(self, dots: Iterable[Dot]) -> set[Dot]:
        """Those of ``dots`` whose effect is neither staged nor committed."""
        staged = self._gathering
        return set(staged.clock.uncovered(dots)) - staged.dots

    @property
    def why_full(self) -> str | None:
        """Why the disk has no room for values; None if it has."""
        return self._store.why_full

    @property
    def bytes_staged(self) -> int:
        return self._gathering.bytes_count + (self._in_flight.bytes_count if self._in_flight else 0)

    def find(self, key: Key, ahead: Ahead = NOTHING_AHEAD) -> bytes | None:
        """The entry as the staged rows leave it; it may have been read ``ahead``.

        Raises ``CorruptRowError``.
        """
        row = self._staged_row(key)
        if row is not None:
            return row.data
        return ahead[key] if key in ahead else self._store.get(key)

    def find_mark(self, key: Key, ahead: Marks) -> RowSummary | None:
        """Digest and stamp of the entry, as the staged rows leave it. Raises ``CorruptRowError``."""
        row = self._staged_row(key)
        if row is not None:
            if row.data is None or row.digest is None:
                return None
            return RowSummary(row.digest, peek_stamp(key, row.data), row.due)
        return ahead[key] if key in ahead else self._store.get_marks([self._place(key)])[0]

    def mark_of(self, key: Key, entry: Entry, digest: int) -> RowSummary:
        """The mark of an entry that was read. Cheaper than ``find_mark``."""
        if not self.dues.are_complete:
            return self.find_mark(key, {}) or RowSummary(digest, entry.stamp)
        return RowSummary(digest, entry.stamp, gc_deadline_of(entry))

    def read_ahead(self, keys: Sequence[Key]) -> Ahead:
        """The committed rows of those ``keys`` that nothing staged replaces: cheaper than one by one.

        They hold until the next batch is published. Empty if one of them cannot be read: ``find`` says why.
        """
        unstaged = self._unstaged(keys)
        try:
            return dict(zip(unstaged, self._store.get_many(unstaged), strict=True))
        except CorruptRowError:
            return NOTHING_AHEAD

    def read_marks(self, keys: Sequence[Key]) -> Marks:
        """The marks of the same rows: cheaper still."""
        unstaged, seed = self._unstaged(keys), self.seed
        try:
            marks = self._store.get_marks([(key_hash(seed, key), key) for key in unstaged])
        except CorruptRowError:
            return {}
        return dict(zip(unstaged, marks, strict=True))

    def scan(self, start: Key, end: Key) -> Iterator[tuple[Key, bytes]]:
        """Rows with ``start <= key < end`` as the staged rows leave them, in no order, some twice.

        Raises ``CorruptRowError``.
        """
        position, rows_max = start, SCAN_ROWS_FIRST
        while True:
            rows = self._store.scan(position, end, rows_max=rows_max, bytes_max=SCAN_BYTES)
            for key, data in rows:
                staged = self._staged_row(key)
                found = data if staged is None else staged.data
                if found is not None:
                    yield key, found
            if not rows:
                break
            position, rows_max = Key(rows[-1].key + b"\0"), min(4 * rows_max, SCAN_ROWS)
        for waiting in (self._gathering, self._in_flight):
            staged_rows = {} if waiting is None else waiting.rows
            for key in [key for key in staged_rows if start <= key < end]:
                row = staged_rows[key]
                if row.data is not None and self._staged_row(key) is row:
                    yield key, row.data

    def has_staged(self, key: Key) -> bool:
        """True if a change of this row, or its removal, waits for the disk."""
        return self._staged_row(key) is not None

    def staged_keys(self) -> Iterator[Key]:
        """The keys of all staged rows, in no order, some twice."""
        yield from self._gathering.rows
        if self._in_flight is not None:
            yield from self._in_flight.rows

    def digest_of(self, key: Key, data: bytes) -> int:
        return entry_digest(self.seed, key, data)

    def hash_of(self, key: Key) -> int:
        return key_hash(self.seed, key)

    # -- staging

    def stage_entry(
        self,
        key: Key,
        entry: Entry,
        data: bytes,
        *,
        replaced: RowSummary | None,
        source: Address | None,
        becomes_hot: bool,
        keeps_data: bool = False,
        overtaken: tuple[Dot, ...] = (),
        is_renewal: bool = False,
        old_size: int = 0,
    ) -> int:
        """Replace the entry of ``key`` by one that includes it. Its dots are staged by ``stage_dots``.

        ``replaced`` is the mark of what ``find`` answered. ``keeps_data``: it is the same entry, which lacks
        its due. ``overtaken``: writes that its sender said it has overtaken. ``old_size``: the bytes of the
        replaced one, if they are known. Returns the digest of the new entry.
        """
        staged = self._gathering
        before = staged.rows.get(key)
        old_digest, old_due = old_fields(replaced)
        if before is not None:
            old_digest, old_due, old_size = before.old_digest, before.old_due, before.old_size
            becomes_hot = becomes_hot or before.becomes_hot
            keeps_data = False
            is_renewal = is_renewal and before.is_renewal
            overtaken = trail_of(entry, overtaken).after(before.trail).overtaken
            staged.bytes_count -= len(before.data or b"")
        digest = entry_digest(self.seed, key, data)
        staged.rows[key] = StagedRow(
            key,
            key_hash(self.seed, key),
            digest,
            data,
            old_digest,
            gc_deadline_of(entry),
            old_due,
            keeps_data,
            old_size,
            entry,
            source,
            becomes_hot,
            overtaken,
            is_renewal,
        )
        staged.bytes_count += len(data)
        return digest

    def stage_value(self, carried: Carried, entry: LwwRegister, marks: Marks, source: Address) -> int | None:
        """``stage_entry`` for the usual entry of a peer: a ``kv`` value without a touch, whose stamp is later
        than that of the committed row. Returns its digest.

        None, and nothing is staged, for any other entry, and if its key is staged or not among the ``marks``.
        """
        (key, data), value, staged = carried, entry.value, self._gathering
        if value is None or entry.touch is not None or key[0] != _KV or key in staged.rows:
            return None
        mark = marks.get(key, _UNREAD)
        if mark is None:
            old_digest, old_due = None, NEVER
        elif 0 < mark.stamp < entry.stamp:
            old_digest, old_due = mark.digest, mark.due
        else:
            return None
        hash_, digest = key_hash(self.seed, key), entry_digest(self.seed, key, data)
        staged.rows[key] = StagedRow(
            key, hash_, digest, data, old_digest, value.expires_ms, old_due, False, 0, entry, source
        )
        staged.bytes_count += len(data)
        return digest

    def stage_removal(self, key: Key, replaced: RowSummary, *, source: Address | None = None) -> None:
        """Remove the row of ``key``, whose mark ``find_mark`` has answered, without a trace.

        ``source``: the peer that has found its values dead. None if it shows no value, so nobody need know.
        """
        staged = self._gathering
        before = staged.rows.get(key)
        old_digest, old_due = old_fields(replaced)
        if before is not None:
            old_digest, old_due = before.old_digest, before.old_due
            staged.bytes_count -= len(before.data or b"")
        hash_ = self.hash_of(key)
        staged.rows[key] = StagedRow(key, hash_, None, None, old_digest, old_due=old_due, source=source)

    def promise_stamp(self, stamp: Stamp) -> None:
        """Have it durable soon that no later write gets a stamp up to this one."""
        self.stamps.raise_to(stamp)
        self.stage_meta(META_STAMP, self.stamps.last.to_bytes(8, "big"))

    def stage_own_dot(self, dot: Dot) -> None:
        """A dot of the writer was used."""
        self._gathering.dots.add(dot)
        self.writer.note_issued(dot)

    def stage_dots(self, dots: Iterable[Dot]) -> None:
        """The effect of ``dots``, which came from elsewhere, is held once this batch is durable."""
        staged = self._gathering
        for dot in staged.clock.uncovered(dots):
            if self.writer.is_own(dot.writer) and dot not in staged.dots:
                self.renew_writer(f"another node has issued {dot} under this ID")
            staged.dots.add(dot)

    def stage_many_dots(self, dots: list[Dot]) -> None:
        """``stage_dots``, at a lower cost if the clock has no room for most of them."""
        self.stage_dots(self._gathering.clock.with_room_for(dots))

    def stage_clock(self, clock: NodeClock) -> None:
        """Take over a peer's clock as a whole: the exchange with it is complete."""
        self.look_for_strangers(clock.greatest)
        before, staged = self.clock, self._gathering
        staged.clock = before.join(clock)
        staged.changed.update(
            replica
            for replica in clock.ranges
            if staged.clock.ranges[replica] is not before.ranges.get(replica)
        )

    def look_for_strangers(self, greatest: Callable[[ReplicaId], int]) -> None:
        """Somebody has seen dots of each replica up to ``greatest``: more of this node than it has issued?"""
        if self.writer.is_beyond(greatest):
            self.renew_writer("a client or peer has seen later writes under this ID")

    def renew_writer(self, why: str) -> None:
        """Somebody else issues dots under an id of this node."""
        self.writer.renew(why)
        self.stage_writer()

    def stage_writer(self) -> None:
        """Write the record of the kept id with the next batch."""
        self.stage_meta(META_WRITER, self.writer.record())

    def stage_meta(self, name: str, data: bytes | None) -> None:
        self._gathering.meta[name] = data

    def note_types(self) -> None:
        """An entry is staged that release 0.2.0 does not know."""
        if not self.has_types:
            self.has_types = True
            self.stage_meta(META_TYPES, b"\1")

    def note_history(self) -> None:
        """A record, a policy or a purge marker is staged."""
        if not self.has_history:
            self.has_history = True
            self.stage_meta(META_HISTORY, b"\1")

    def is_staged(self, name: str) -> bool:
        """True if another version of a record is on its way to the disk."""
        return name in self._gathering.meta or (self._in_flight is not None and name in self._in_flight.meta)

    def find_meta(self, name: str) -> bytes | None:
        """A record as the staged batches leave it."""
        for staged in (self._gathering, self._in_flight):
            if staged is not None and name in staged.meta:
                return staged.meta[name]
        return self._store.get_meta(name)

    def handle_reseeded(self) -> None:
        """The store has computed its digests anew, of another seed; no batch was in flight."""
        self.seed, self._hashed = self._store.digest_seed, None
        for key, row in self._gathering.rows.items():
            row.hash = self.hash_of(key)
            row.digest = None if row.data is None else entry_digest(self.seed, key, row.data)
            row.old_digest, row.old_due = old_fields(*self._store.get_marks([self._place(key)]))

    def stage_mend(self, mend: LeafCorrection) -> None:
        """Correct the tree, which differs from the rows."""
        self._gathering.mends.append(mend)

    @property
    def is_writing(self) -> bool:
        """True while a batch is in flight."""
        return self._in_flight is not None

    @property
    def is_mending(self) -> bool:
        """True while a correction of the tree waits for the disk."""
        return bool(self._gathering.mends or (self._in_flight is not None and self._in_flight.mends))

    def answer(self, ticket: Ticket, result: Result) -> None:
        """Answer with the gathering batch: the result was decided on what is staged."""
        self._gathering.results.append((ticket, result))

    def stage_job(self, job: MergeJob) -> None:
        """``job`` ends when everything staged so far is durable."""
        self._gathering.jobs.append(job)

    # -- the commit

    def begin_commit(self) -> Batch | None:
        """The next batch for the disk, if one has gathered and none is in flight."""
        staged = self._gathering
        if self._in_flight is not None or not self._is_write(staged):
            return None
        clock = self.clock
        changes: list[RowChange] = [  # a row that was made and removed again is no change
            row for row in staged.rows.values() if row.data is not None or row.old_digest is not None
        ]
        batch = Batch(changes, staged.meta, staged.mends)
        if clock is not self.committed_clock or self._is_clock_anew:
            batch.meta.update(self._clock_record.records(clock, staged.changed))
        staged.stamp = self.stamps.last
        if staged.stamp != self.stamps.committed:
            batch.meta[META_STAMP] = staged.stamp.to_bytes(8, "big")
        self._store.prepare(batch)
        self._in_flight = staged
        self._gathering = PendingBatch(clock)
        return batch

    def finish_commit(self, batch: Batch) -> PendingBatch:
        """The batch in flight is durable: show it to readers. Returns what it held."""
        staged = self._in_flight
        assert staged is not None
        self._store.publish(batch)
        self._in_flight, self._is_clock_anew = None, False
        self.committed_clock = staged.clock
        self.stamps.handle_committed(staged.stamp)
        return staged

    @property
    def has_answers(self) -> bool:
        """True if there are answers that need no commit: all that they were decided on is durable already."""
        staged = self._gathering
        return self._in_flight is None and staged.has_answers and not self._is_write(staged)

    def take_answers(self) -> PendingBatch:
        """What waits for these answers. Only if there are any."""
        staged = self._gathering
        self._gathering = PendingBatch(staged.clock)
        return staged

    def discard(self) -> list[PendingBatch]:
        """Forget everything staged; the clock goes back to the committed one. Returns what was dropped."""
        dropped = [staged for staged in (self._in_flight, self._gathering) if staged is not None]
        self._in_flight = None
        self._clock_record.handle_lost()
        self.has_types = self._store.get_meta(META_TYPES) is not None
        self.has_history = self._store.get_meta(META_HISTORY) is not None
        self._gathering = PendingBatch(self.committed_clock)
        self.stamps.go_back()
        self.writer.go_back(self.committed_clock)
        return dropped

    def check_invariants(self) -> None:
        self.committed_clock.check_invariants()
        self.clock.check_invariants()
        writer = self.writer
        writer.check_invariants()
        assert writer.counter == self.clock.greatest(writer.id)
        if not writer.is_proven:
            is_alone = self.clock.greatest(writer.kept_id) == writer.kept_counter
            assert is_alone, "somebody else writes under the kept id, and this node does not mind"
        assert self.seed == self._store.digest_seed, "digests of another seed are staged"
        for staged in (self._in_flight, self._gathering):
            if staged is not None:
                size = sum(len(row.data or b"") for row in staged.rows.values())
                assert staged.bytes_count == size, "the limit of staged bytes goes by a wrong count"

    # -- private

    def _is_write(self, staged: PendingBatch) -> bool:
        return bool(
            staged.rows
            or staged.meta
            or staged.mends
            or staged.dots
            or staged.clock is not self.committed_clock
        )

    def _staged_row(self, key: Key) -> StagedRow | None:
        row = self._gathering.rows.get(key)
        if row is None and self._in_flight is not None:
            row = self._in_flight.rows.get(key)
        return row

    def _unstaged(self, keys: Sequence[Key]) -> list[Key]:
        gathering, in_flight = self._gathering.rows, () if self._in_flight is None else self._in_flight.rows
        return [key for key in keys if key not in gathering and key not in in_flight]

    def _place(self, key: Key) -> TreePlace:
        return key_hash(self.seed, key), key
