"""Folds: moving the frozen layer of the overlay into the tables, and rebuilding the derived tables.

A fold needs no atomicity. Its rows replace whatever is stored, so a start can replay the journal over any
part of it. Only its last step advances the state's ``sequence``, together with the metadata.

SQLite overwrites the pages that it frees, so a small commit can delete more than a fold could write in
minutes. A fold therefore erases only ``ERASED_BYTES_MAX``, and leaves further free pages to a compaction.

A fold runs beside the event loop, so it sorts, encodes and frees rows in small portions, and releases the GIL
after each.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext, suppress
from itertools import batched, islice
from math import inf
from operator import itemgetter
from threading import Event, Lock, Thread
from typing import Any

from kvgossip.errors import StoreError
from kvgossip.model.ids import Key
from kvgossip.store.directory.progress import ReportStep, Step
from kvgossip.store.interface import StoredRow, count_new_tombstones
from kvgossip.store.merkle_tree import MerkleTree
from kvgossip.store.sqlite import tables
from kvgossip.store.sqlite.database import Database
from kvgossip.store.sqlite.tables import PAGE_BYTES, STATEMENT_ROWS, Row
from kvgossip.store.sqlite.view import Layer, SqliteView

PART_BYTES = 1 << 20
"""A statement writes and erases entries of at most this size in total, or else a single one."""
ERASED_BYTES_MAX = 16 << 20
_PORTION_ROWS = 2_048
_SAMPLE_STEP = 64
_REBUILT_ROWS = 16_384
_POLL_S = 0.002
_STALLED_S = 2.0
"""Commits do not wait for a fold that has completed nothing for this long, but use their headroom."""

type _Change = tuple[Row, int, int]
"""A row, and the sizes of its old and its new entry."""


class Folder:
    def __init__(self, database: Database, folded: int) -> None:
        self.folded = folded
        """The number of the last commit that the tables contain."""
        self.is_pending = False
        """True if the frozen layer has not been folded yet."""
        self.error: StoreError | None = None
        """Why the last attempt failed."""
        self.deadline_s = inf
        """Set by a close. A fold that has steps left at this time is abandoned, and none follows it."""
        self.step_statements_min = 1
        """Longer steps need fewer syncs, but more space for the WAL."""
        self._is_abandoned = False
        self._done_share = 0.0
        self._database = database
        self._running = Lock()

    def freeze(self) -> None:
        """Begin a new active layer. No fold may be pending."""
        view = self._database.view
        with self._database.lock:
            layer = view.active
            if layer.sequence > self.folded or layer.leaves:
                view.frozen, view.active = layer, Layer(layer.sequence, layer.tombstone_count)
                self.is_pending, self._done_share = True, 0.0

    def start(self) -> None:
        """Run the pending fold in the background."""

        def run() -> None:
            with suppress(StoreError):  # the next commit finds it in ``error``
                self.finish()

        with suppress(RuntimeError):  # without another thread, a later commit runs it
            Thread(target=run, name="store-fold").start()

    def wait_for_share(self, share: float) -> None:
        """Wait until the running fold, if there is one, has done this share of its work, or has stalled."""
        while self._done_share < share and self._running.locked():
            if time.monotonic() >= self._database.progressed_s + _STALLED_S:
                return
            pause(_POLL_S)

    def finish(self) -> None:
        """Wait for the pending fold, or run it. Raises ``StoreError``."""
        database = self._database
        with self._running:
            if not self.is_pending:
                return
            layer = database.view.frozen
            try:
                if self._is_abandoned:
                    self._check_deadline()
                count = self.step_statements_min
                database.run_in_steps(
                    islice(self._write(layer), count - 1, None, count), self._check_deadline
                )
            except StoreError as error:
                self.error = error
                raise
            with database.lock:
                database.view.frozen = Layer()
            self.folded, self.error, self.is_pending = layer.sequence, None, False
        while layer.rows:
            for _ in range(min(_PORTION_ROWS, len(layer.rows))):
                layer.rows.popitem()
            pause()

    def _check_deadline(self) -> None:
        if time.monotonic() >= self.deadline_s:
            self._is_abandoned = True
            raise StoreError(f"the database in {self._database.path} is closing")

    def _write(self, layer: Layer) -> Iterator[None]:
        database = self._database
        # A row counts as a page of the entries and one of the hashes, plus the size of its entry.
        work_bytes = 2 * PAGE_BYTES * len(layer.rows) + 1
        for rows in batched(layer.rows.values(), _PORTION_ROWS, strict=False):
            work_bytes += sum([len(row[4] or b"") for row in rows])
            pause()
        self._done_share = 0.0
        database.writer.execute("UPDATE state SET begun = max(begun, ?)", (layer.sequence,))
        for done_bytes in self._write_rows(layer):
            self._done_share += done_bytes / work_bytes
            database.progressed_s = time.monotonic()
            yield
        tables.write_meta(database.writer, layer.meta)
        database.writer.execute(
            "UPDATE state SET sequence = ?, begun = ?, tombstone_count = ?",
            (layer.sequence, layer.sequence, layer.tombstone_count),
        )

    def _write_rows(self, layer: Layer) -> Iterator[int]:
        """Yield the work that each statement has done.

        The pages that are not erased are freed last. Within the same transaction, SQLite would reuse them
        with their content, and their unused parts would keep it where a compaction does not look.
        """
        database = self._database
        size = max(STATEMENT_ROWS // database.divisor, 1)
        part_bytes, erasable_bytes = PART_BYTES // database.divisor, ERASED_BYTES_MAX // database.divisor
        unerased: list[_Change] = []
        for rows in _sorted_parts(layer.rows.values(), itemgetter(0), size):
            old_sizes, changes = tables.read_sizes(database.writer, rows), list[_Change]()
            for row in rows:
                change = (row, old := old_sizes.get(row[0], 0), new := len(row[4] or b""))
                is_erased = old - new < PAGE_BYTES or (erasable_bytes := erasable_bytes - old + new) >= 0
                (changes if is_erased else unerased).append(change)
            yield from self._write_entries(changes, part_bytes)
        for rows in _sorted_parts(layer.rows.values(), itemgetter(1), size):
            tables.write_hashes(database.writer, rows)
            yield PAGE_BYTES * len(rows)
        for leaves in _sorted_parts(layer.leaves.items(), itemgetter(0), size):
            tables.write_leaves(database.writer, leaves)
            yield 0
        for start in range(0, len(unerased), size):
            yield from self._write_entries(unerased[start : start + size], part_bytes, erases=False)

    def _write_entries(self, changes: list[_Change], bytes_max: int, *, erases: bool = True) -> Iterator[int]:
        connection = self._database.writer
        old_bytes, new_bytes = (sum(map(itemgetter(index), changes)) for index in (1, 2))
        if len(changes) > 1 and new_bytes + old_bytes // (1 if erases else 64) > bytes_max:
            yield from self._write_entries(changes[: len(changes) // 2], bytes_max, erases=erases)
            yield from self._write_entries(changes[len(changes) // 2 :], bytes_max, erases=erases)
            return
        with nullcontext() if erases else tables.without_erasing(connection):
            tables.write_entries(connection, [change[0] for change in changes])
        # Whole pages go to the free list, which SQLite counts.
        if slack := sum([old % PAGE_BYTES - new % PAGE_BYTES for _, old, new in changes if old]):
            # Deleted rows count even if their space is reused, so the sum needs a limit.
            [(page_count,)] = connection.execute("PRAGMA page_count")
            update = "UPDATE state SET slack_bytes = min(max(slack_bytes + ?, 0), ?)"
            connection.execute(update, (slack, page_count * PAGE_BYTES))
        yield PAGE_BYTES * len(changes) + new_bytes


def rebuild_indexes(database: Database, seed: int, report: ReportStep) -> tuple[MerkleTree, int]:
    """Recompute the derived data in one transaction. Return the tree and the number of tombstones.

    Everything must have been folded. Raises ``StoreError``.
    """
    with database.transaction() as connection:
        view, tombstone_count = SqliteView(connection), 0
        tree = MerkleTree(seed, view.read_fingerprints)
        connection.execute("DELETE FROM hashes")
        connection.execute("DELETE FROM tree")
        pages = tree.prepare(())
        for rows in all_rows(lambda start: view.scan(start, None, _REBUILT_ROWS, 4 << 20)):
            report(Step(f"rebuilding the indexes: {tree.root.row_count:,} rows done"))
            changes = [tables.insertion(seed, key, data) for key, data in rows]
            pages |= (leaves := tree.prepare(changes))
            tables.write_hashes(connection, sorted(tables.rows_of(changes), key=itemgetter(1)))
            tree.publish(changes, leaves)
            tombstone_count += count_new_tombstones(changes)
        tables.write_leaves(connection, sorted(pages.items()))
        connection.execute("UPDATE state SET tombstone_count = ?", (tombstone_count,))
    return tree, tombstone_count


def all_rows(scan: Callable[[Key], list[StoredRow]]) -> Iterator[list[StoredRow]]:
    start = Key(b"")
    while rows := scan(start):
        yield rows
        start = Key(rows[-1].key + b"\0")


def pause(duration_s: float = 1e-6) -> None:
    """Let other threads run. ``time.sleep`` fails under libfaketime, which would look like a disk error."""
    Event().wait(duration_s)


def _sorted_parts[T](items: Iterable[T], key: Callable[[T], Any], size: int) -> Iterator[list[T]]:
    """Sort without a long call: sort short runs, and then merge the slices between sampled keys."""
    runs, remaining = [], iter(items)
    while run := sorted(islice(remaining, _PORTION_ROWS), key=key):
        runs.append(run)
        pause()
    samples = sorted([key(item) for run in runs for item in run[::_SAMPLE_STEP]])
    ready: list[T] = []
    for bound in [*samples[:: _PORTION_ROWS // _SAMPLE_STEP], None]:
        merged: list[T] = []
        for run in runs:
            end = len(run) if bound is None else bisect_left(run, bound, key=key)
            merged += run[:end]
            del run[:end]
        ready += sorted(merged, key=key)
        while len(ready) >= size or (ready and bound is None):
            yield ready[:size]
            del ready[:size]
