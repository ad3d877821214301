"""Folds: moving the frozen layer of the overlay into the tables, and rebuilding the derived tables.

A fold needs no atomicity. Its rows replace whatever is stored, so a start can replay the journal over any
part of it. Only its last step advances the state's ``sequence``, together with the metadata.

A fold runs beside the event loop, so it sorts, encodes and frees rows in small portions, and releases the GIL
after each.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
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
from kvgossip.store.sqlite.view import Layer, View

PART_BYTES = 1 << 20
"""A statement writes and frees entries of at most this size in total, or else a single one."""
_PORTION_ROWS = 2_048
_SAMPLE_STEP = 64
_REBUILT_ROWS = 16_384
_POLL_S = 0.002
_SHARE_WAIT_S = 0.1
"""Limits each wait for a share, so that commits can still use their headroom while a fold is stalled."""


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
        """Wait briefly until the running fold, if there is one, has written this share of its rows."""
        end_s = time.monotonic() + _SHARE_WAIT_S
        while self._done_share < share and self._running.locked() and time.monotonic() < end_s:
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
                database.run_in_steps(self._write(layer), self._check_deadline)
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
        size = max(STATEMENT_ROWS // database.divisor, 1)
        self._done_share, write_count = 0.0, 2 * len(layer.rows)  # each row has an entry and a hash
        database.writer.execute("UPDATE state SET begun = max(begun, ?)", (layer.sequence,))
        for rows in _sorted_parts(layer.rows.values(), itemgetter(0), size):
            yield from self._write_entries(rows, tables.read_sizes(database.writer, rows))
            self._done_share += len(rows) / write_count
        for rows in _sorted_parts(layer.rows.values(), itemgetter(1), size):
            tables.write_hashes(database.writer, rows)
            self._done_share += len(rows) / write_count
            yield
        for leaves in _sorted_parts(layer.leaves.items(), itemgetter(0), size):
            tables.write_leaves(database.writer, leaves)
            yield
        tables.write_meta(database.writer, layer.meta)
        database.writer.execute(
            "UPDATE state SET sequence = ?, begun = ?, tombstone_count = ?",
            (layer.sequence, layer.sequence, layer.tombstone_count),
        )

    def _write_entries(self, rows: Sequence[Row], old_sizes: dict[Key, int]) -> Iterator[None]:
        """The old sizes count too, because SQLite overwrites the pages that it frees."""
        database = self._database
        sizes = [(old_sizes[row[0]], len(row[4] or b"")) for row in rows if row[0] in old_sizes]
        total_bytes = sum([len(row[4] or b"") for row in rows]) + sum([old for old, _ in sizes])
        if len(rows) > 1 and total_bytes > PART_BYTES // database.divisor:
            yield from self._write_entries(rows[: len(rows) // 2], old_sizes)
            yield from self._write_entries(rows[len(rows) // 2 :], old_sizes)
            return
        tables.write_entries(database.writer, rows)
        # Whole pages go to the free list, which SQLite counts.
        if slack := sum([old % PAGE_BYTES - new % PAGE_BYTES for old, new in sizes]):
            # Deleted rows count even if their space is reused, so the sum needs a limit.
            [(page_count,)] = database.writer.execute("PRAGMA page_count")
            update = "UPDATE state SET slack_bytes = min(max(slack_bytes + ?, 0), ?)"
            database.writer.execute(update, (slack, page_count * PAGE_BYTES))
        yield


def rebuild_indexes(database: Database, seed: int, report: ReportStep) -> tuple[MerkleTree, int]:
    """Recompute the derived data in one transaction. Return the tree and the number of tombstones.

    Everything must have been folded. Raises ``StoreError``.
    """
    with database.transaction() as connection:
        view, tombstone_count = View(connection), 0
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
