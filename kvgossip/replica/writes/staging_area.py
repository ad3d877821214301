"""The write path's view of the store: committed rows, overlaid with the staged changes.

A lookup tries the open batch, then the batch in flight, then the store. A second increment of a counter thus
finds the first one's row before that is durable. The subclass ``GroupCommit`` commits the batches.

Staging a row requires the ``RowSummary`` of the row that it replaces, so that the store can update its Merkle
tree and its GC index.
"""

from collections.abc import Iterator, Mapping, Sequence

from kvgossip.errors import CorruptRowError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.digest import entry_digest, key_hash
from kvgossip.model.encoding.entries import decode_entry, peek_timestamp
from kvgossip.model.encoding.registers import peek_persistent_timestamp, peek_renewed_expiry
from kvgossip.model.gc.deadline import NEVER, TOMBSTONE_BIT, gc_deadline_of
from kvgossip.model.ids import COLLECTIONS, Address, Key, Kind
from kvgossip.named_tuples import new_tuple
from kvgossip.replica.writes.collection_filter import CollectionFilter
from kvgossip.replica.writes.deletions import Deletions
from kvgossip.replica.writes.metadata import GcIndex
from kvgossip.replica.writes.pending_batch import PendingBatch, StagedRow, digest_and_gc_deadline
from kvgossip.replica.writes.savepoints import Savepoints
from kvgossip.store.interface import RowSummary, Store
from kvgossip.wire.messages import InlineEntry

type PrefetchedRows = Mapping[Key, bytes | None]
"""Committed rows that were read in one batch. None means that the key has no row."""
NO_PREFETCH: PrefetchedRows = frozendict()
type RowSummaries = Mapping[Key, RowSummary | None]
"""The summaries of committed rows that were read in one batch."""
SCAN_ROWS_FIRST = 4
"""The size of a scan's first page. Most scans end early, so pages start small and grow to ``SCAN_ROWS``."""
SCAN_ROWS = 256
SCAN_BYTES = 1 << 20
PREFETCH_ROWS = 64

_KV = int(Kind.KV)
_COLLECTIONS = frozenset(map(int, COLLECTIONS))

POSITIONS_MAX = 1_024


class StagingArea:
    def __init__(self, store: Store, open_batch: PendingBatch, savepoints: Savepoints) -> None:
        self._store = store
        self.digest_seed = store.digest_seed
        self._open_batch = open_batch
        self._in_flight: PendingBatch | None = None
        self.savepoints = savepoints
        self.deletions = Deletions()
        self.scan_hints = ScanHints()
        self.gc_index = GcIndex(store, self.stage_meta, self.is_meta_staged)
        self.collection_filter = CollectionFilter(store, self.staged_keys)
        self._last_read: dict[Key, tuple[bytes | None, Entry | None]] = {}
        """The committed row that ``find_entry`` decoded last. It is forgotten when a commit ends."""

    @property
    def disk_full_reason(self) -> str | None:
        """Why the disk has no space for values, or None if it has."""
        return self._store.full_reason

    @property
    def bytes_staged(self) -> int:
        return self._open_batch.bytes_count + (self._in_flight.bytes_count if self._in_flight else 0)

    # -- reading rows

    def find(self, key: Key, prefetched: PrefetchedRows = NO_PREFETCH) -> bytes | None:
        """Return the encoded entry of ``key``: the staged row, or else the prefetched or stored one.

        Raises ``CorruptRowError``.
        """
        if (row := self._staged_row(key)) is not None:
            return row.data
        if key in prefetched:
            return prefetched[key]
        return self._last_read[key][0] if key in self._last_read else self._store.get(key)

    def find_entry(
        self, key: Key, prefetched: PrefetchedRows = NO_PREFETCH
    ) -> tuple[bytes | None, Entry | None]:
        """Like ``find``, but also decode the row. Reading a key and then changing it does that only once."""
        row = self._staged_row(key)
        if row is not None:
            return row.data, row.entry
        if key not in self._last_read:
            data = prefetched[key] if key in prefetched else self._store.get(key)
            self._last_read = {key: (data, None if data is None else decode_entry(key, data))}
        return self._last_read[key]

    def find_summary(self, key: Key, prefetched: RowSummaries) -> RowSummary | None:
        """Like ``find``, but return only the row summary. Raises ``CorruptRowError``."""
        row = self._staged_row(key)
        if row is not None:
            if row.data is None or row.digest is None:
                return None
            return RowSummary(row.digest, peek_timestamp(key, row.data), row.gc_deadline)
        if key in prefetched:
            return prefetched[key]
        (summary,) = self._store.get_summaries([(self.hash_of(key), key)])
        return summary

    def derive_summary(self, key: Key, prefetched: PrefetchedRows) -> RowSummary | None:
        """Like ``find_summary``, but compute it from the row, which the next ``find`` need not read again."""
        data, entry = self.find_entry(key, prefetched)
        if data is None or entry is None:
            return None
        digest, _, gc_deadline = self.summary_of(key, entry, self.digest_of(key, data))
        return RowSummary(digest, peek_timestamp(key, data), gc_deadline)

    def summary_of(self, key: Key, entry: Entry, digest: int) -> RowSummary:
        """Build the summary of an entry that has already been read. Cheaper than ``find_summary``."""
        if not self.gc_index.is_complete:
            # The row may not be indexed yet, so its stored deadline cannot be derived from the entry.
            return self.find_summary(key, {}) or RowSummary(digest, entry.timestamp)
        return new_tuple(RowSummary, (digest, entry.timestamp, gc_deadline_of(entry)))

    def prefetch(self, keys: Sequence[Key]) -> PrefetchedRows:
        """Read the committed rows of all unstaged ``keys`` in one batch, which is cheaper than ``find``.

        The result is valid until the next commit is published. It is empty if any row is corrupt, and
        ``find`` then raises the error for that key.
        """
        unstaged = self._unstaged(keys)
        try:
            return dict(zip(unstaged, self._store.get_many(unstaged), strict=True))
        except CorruptRowError:
            return NO_PREFETCH

    def prefetch_while_small(self, keys: Sequence[Key]) -> PrefetchedRows:
        """Like ``prefetch``, but leave out the remaining keys once the rows exceed ``SCAN_BYTES``."""
        rows: dict[Key, bytes | None] = {}
        bytes_left = SCAN_BYTES
        for start in range(0, len(keys), PREFETCH_ROWS):
            part = self.prefetch(keys[start : start + PREFETCH_ROWS])
            rows.update(part)
            bytes_left -= sum(map(len, filter(None, part.values())))
            if bytes_left < 0:
                break
        return rows

    def prefetch_summaries(self, keys: Sequence[Key]) -> RowSummaries:
        """Like ``prefetch``, but read only the row summaries, which is cheaper still."""
        unstaged, seed = self._unstaged(keys), self.digest_seed
        try:
            summaries = self._store.get_summaries([(key_hash(seed, key), key) for key in unstaged])
        except CorruptRowError:
            return {}
        return dict(zip(unstaged, summaries, strict=True))

    def prefetch_ordered_summaries(self, keys: Sequence[Key]) -> RowSummaries:
        """Like ``prefetch_summaries``, for keys that are close together, as in a delta transfer.

        Their rows share blocks, while their summaries are scattered by hash. The summary of a plain value is
        therefore computed from its row, unless the rows turn out to be large.
        """
        unstaged, seed = self._unstaged(keys), self.digest_seed
        summaries: dict[Key, RowSummary | None] = {}
        for key, data in self.prefetch_while_small(unstaged).items():
            if data is None:
                summaries[key] = None
            elif key[0] == _KV and (timestamp := peek_persistent_timestamp(data)):
                summaries[key] = new_tuple(RowSummary, (entry_digest(seed, key, data), timestamp, NEVER))
        if len(summaries) < len(unstaged):
            summaries.update(self.prefetch_summaries([key for key in unstaged if key not in summaries]))
        return summaries

    def scan(self, start: Key, end: Key) -> Iterator[tuple[Key, bytes]]:
        """Yield the rows with ``start <= key < end``, including staged ones, unordered and with duplicates.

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
        # Add the staged rows, whose keys the store may not have yet. The open batch hides an in-flight row of
        # the same key.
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
        """Yield the keys of all staged rows, unordered and possibly with duplicates."""
        yield from self._open_batch.rows
        if self._in_flight is not None:
            yield from self._in_flight.rows

    def digest_of(self, key: Key, data: bytes) -> int:
        return entry_digest(self.digest_seed, key, data)

    def hash_of(self, key: Key) -> int:
        return key_hash(self.digest_seed, key)

    # -- staging rows

    def stage_entry(
        self,
        key: Key,
        entry: Entry,
        data: bytes,
        *,
        # For the store:
        replaced: RowSummary | None,
        is_deadline_only: bool = False,  # the entry is unchanged, and only needs a place in the GC index
        old_size: int = 0,  # the bytes of the replaced entry, if known
        # For gossip:
        source: Address | None,  # the peer that sent the entry
        is_local_write: bool,  # this node must push the entry to its peers
        superseded: tuple[Dot, ...] = (),  # overwritten writes that some peers may never receive
        # For watches:
        is_ttl_only: bool = False,
        deleted_expiry_ms: int | None = None,  # when a deleted set or map had expired
    ) -> int:
        """Stage ``entry``, which must subsume the key's current entry, and return its digest.

        ``data`` is the encoded entry, and ``replaced`` summarizes the row that ``find`` returned. The other
        keywords are only kept for use during and after the commit. The caller adds the entry's dots to the
        node clock.
        """
        digest = entry_digest(self.digest_seed, key, data)
        old_digest = None if replaced is None else replaced.digest
        old_gc_deadline = NEVER if replaced is None else replaced.gc_deadline
        gc_deadline = gc_deadline_of(entry)
        row = StagedRow(  # each argument sets the field of its name; keywords would slow down every write
            key,
            key_hash(self.digest_seed, key),
            digest,
            data,
            old_digest,
            gc_deadline,
            old_gc_deadline,
            is_deadline_only,
            old_size,
            entry,
            source,
            is_local_write,
            superseded,
            is_ttl_only,
            deleted_expiry_ms,
        )
        pending = self._open_batch
        previous = pending.rows.get(key)
        if previous is not None:
            # The store gets one change per key.
            row.coalesce(previous)
            self._record_overwritten(previous)
        # A local write has read the row that it replaces, so the filter has that name or will find it.
        if (replaced is None or not is_local_write) and key[0] in _COLLECTIONS:
            self.collection_filter.add(key)
        # The bit is a cheap first test, but is also set for a counter that has expired for good.
        is_kv_delete = gc_deadline & TOMBSTONE_BIT and key[0] == _KV and entry.is_tombstone
        if is_kv_delete:  # watches need to know whether it has removed a live value
            self.deletions.record(row, replaced, previous)
        pending.rows[key] = row
        pending.bytes_count += len(data)
        return digest

    def try_stage_newer_value(
        self, inline: InlineEntry, entry: LwwRegister, summaries: RowSummaries, source: Address
    ) -> int | None:
        """The fast path of ``stage_entry``, for a peer's ``kv`` value that is newer than the stored row.

        The timestamp in the row's summary shows that the peer's value wins, so the stored entry is never
        read. ``inline`` is the key and encoding of ``entry``. Return the entry's digest.

        Stage nothing and return None if the caller must do a full merge: the entry is a tombstone, has a
        touch or is not newer, or its key is already staged or missing from ``summaries``. A key of the
        in-flight batch is missing, as ``prefetch_summaries`` skips staged keys.
        """
        key, data = inline.key, inline.data
        value = entry.value
        pending = self._open_batch
        if value is None or entry.touch is not None or key[0] != _KV:
            return None
        if key in pending.rows or key not in summaries:
            return None
        summary = summaries[key]
        if summary is None:
            old_digest, old_gc_deadline = None, NEVER
        # A timestamp of 0 means unknown, as for a counter. Only a full merge can then tell which entry wins.
        elif 0 < summary.timestamp < entry.timestamp:
            old_digest, old_gc_deadline = summary.digest, summary.gc_deadline
        else:
            return None
        hash_ = key_hash(self.digest_seed, key)
        digest = entry_digest(self.digest_seed, key, data)
        # A plain value needs GC only when it expires. Without a TTL this is 0, which equals ``NEVER``.
        gc_deadline = value.expires_ms
        row = StagedRow(key, hash_, digest, data, old_digest, gc_deadline, old_gc_deadline)
        row.entry, row.source = entry, source
        pending.rows[key] = row
        pending.bytes_count += len(data)
        return digest

    def try_stage_renewal(
        self,
        key: Key,
        entry: LwwRegister,
        data: bytes,
        old_data: bytes | None,
        source: Address | None,
        wall_ms: int,
    ) -> int | None:
        """The fast path for a later touch of a value that already has one. Return the digest, or None.

        ``old_data`` must come from ``find``. The old summary is computed from it, which saves a read.
        The value must have an unexpired TTL before and after the touch, so that readers see no change.
        """
        if entry.value is None or entry.value.expires_ms <= wall_ms or not self.gc_index.is_complete:
            return None
        if old_data is None or (old_expires_ms := peek_renewed_expiry(old_data, data)) <= wall_ms:
            return None
        old_digest = entry_digest(self.digest_seed, key, old_data)
        summary = new_tuple(RowSummary, (old_digest, entry.timestamp, old_expires_ms))
        return self.stage_entry(
            key, entry, data, replaced=summary, source=source, is_local_write=source is None, is_ttl_only=True
        )

    def stage_removal(self, key: Key, replaced: RowSummary, *, source: Address | None = None) -> None:
        """Remove a row without leaving a tombstone. ``replaced`` must come from ``find_summary``.

        GC removes rows that have no live value. It passes no ``source``, and watches are not notified.
        Anti-entropy removes a row that the cluster deleted and garbage-collected while this node was away.
        ``source`` is then the peer that reported this, and watches see a delete.
        """
        pending = self._open_batch
        previous = pending.rows.get(key)
        old_digest, old_gc_deadline = digest_and_gc_deadline(replaced)
        if previous is not None:
            old_digest, old_gc_deadline = previous.old_digest, previous.old_gc_deadline
            self._record_overwritten(previous)
        hash_ = self.hash_of(key)
        pending.rows[key] = StagedRow(
            key,
            hash_,
            digest=None,
            data=None,
            old_digest=old_digest,
            old_gc_deadline=old_gc_deadline,
            source=source,
        )

    # -- metadata records

    def find_meta(self, name: str) -> bytes | None:
        """Return a metadata record, including staged changes."""
        for pending in (self._open_batch, self._in_flight):
            if pending is not None and name in pending.meta:
                return pending.meta[name]
        return self._store.get_meta(name)

    def stage_meta(self, name: str, data: bytes | None) -> None:
        """Stage a named metadata record, or its deletion if ``data`` is None."""
        self._open_batch.meta[name] = data

    def is_meta_staged(self, name: str) -> bool:
        return name in self._open_batch.meta or (self._in_flight is not None and name in self._in_flight.meta)

    # -- private

    def _record_overwritten(self, row: StagedRow) -> None:
        self._open_batch.bytes_count -= len(row.data or b"")
        if self.savepoints.innermost is not None:
            self.savepoints.innermost.overwritten.setdefault(row.key, row)

    def _staged_row(self, key: Key) -> StagedRow | None:
        row = self._open_batch.rows.get(key)
        if row is None and self._in_flight is not None:
            row = self._in_flight.rows.get(key)
        return row

    def _unstaged(self, keys: Sequence[Key]) -> list[Key]:
        open_rows = self._open_batch.rows
        in_flight = () if self._in_flight is None else self._in_flight.rows
        return [key for key in keys if key not in open_rows and key not in in_flight]


class ScanHints:
    """Where recent searches for a live element ended, so that emptying a set takes linear time.

    Removing the last element of a collection clears its TTL, so each removal from one with a TTL searches for
    a remaining element (``datatypes/key_state.py``). Starting at the beginning would reread all earlier
    tombstones. The positions are only hints, and every search reads the rows again.
    """

    def __init__(self) -> None:
        self._positions: dict[Key, Key] = {}
        self._spent_at_ms = 0
        self._spent = 0

    def find_position(self, collection: Key) -> Key | None:
        return self._positions.get(collection)

    def record_position(self, collection: Key, element: Key) -> None:
        self._positions[collection] = element
        if len(self._positions) > POSITIONS_MAX:
            del self._positions[next(iter(self._positions))]

    def spend(self, cost: int, now_ms: int) -> int:
        """Add ``cost``, in rows read, to the total for ``now_ms`` and return that total.

        A request uses a single ``now_ms``, so the total approximates the work of one request.
        """
        self._spent = cost + (self._spent if now_ms == self._spent_at_ms else 0)
        self._spent_at_ms = now_ms
        return self._spent
