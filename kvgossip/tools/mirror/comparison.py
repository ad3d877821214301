"""Comparisons between a mirror's source and destination: of whole key ranges, and of single sets and maps.

A *pass* lists the ranges on both sides, and reports the keys that differ. It advances one batch at a time, so
that the mirror can copy live changes in between. The mirror *requests* another pass if it may have missed
changes. The pause before it grows with the duration of the previous pass, which bounds the load on the nodes.
"""

import os
import time
from collections.abc import Iterable, Iterator, Sequence
from math import inf
from typing import NamedTuple

from kvgossip.client import listings
from kvgossip.client.http.urls import climbs_out_of_path
from kvgossip.model.ids import CLIENT_KINDS, Key, Kind, kind_of, make_element_key, name_of
from kvgossip.tools.data.key_writer import BATCH_KEYS_MAX
from kvgossip.tools.data.reconcile import Action, compare
from kvgossip.tools.remote.client import Client, raw
from kvgossip.tools.remote.current_values import read_range
from kvgossip.tools.remote.databases import stored_prefixes
from kvgossip.tools.remote.nodes import Nodes

STEP_S_MAX = 0.1
"""With large values or a slow link, a batch is cut short after this time."""
REQUESTED_PAUSE_FACTOR = 99
"""Requested passes get only 1% of the time, because requests can be frequent.

On a busy source, each garbage collection of tombstones invalidates the mirror's position in the changes.
"""


class KeyRange(NamedTuple):
    kind: Kind
    prefix: str


class Comparison:
    def __init__(self, source: Nodes, destination: Nodes, ranges: Sequence[KeyRange]) -> None:
        self.complete_at_s = 0.0
        """When the last finished pass began, or 0 during the first."""
        self.key_count = 0
        """The keys that the first pass has compared."""
        self._source = source
        self._destination = destination
        self._ranges = ranges
        self._pass = self._run_pass()
        self._reading_s = 0.0
        self._is_requested = False
        self._regular_due_s = 0.0
        self._requested_due_s = 0.0

    @property
    def has_finished_a_pass(self) -> bool:
        return bool(self.complete_at_s)

    @property
    def due_s(self) -> float:
        """The monotonic time from which ``take_differences`` should be called."""
        return min(self._regular_due_s, self._requested_due_s) if self._is_requested else self._regular_due_s

    def request_pass(self) -> None:
        """Start the next pass early. One that is running is finished first."""
        self._is_requested = True

    def take_differences(self) -> list[Key]:
        """Compare the next batch, and return the keys that differ. Raises ``CommandError``."""
        started_s = time.monotonic()
        keys = next(self._pass, None)
        self._reading_s += time.monotonic() - started_s
        if keys is None:  # the pass has finished
            self._requested_due_s = time.monotonic() + REQUESTED_PAUSE_FACTOR * self._reading_s
            self._regular_due_s = inf
            self._pass, self._reading_s = self._run_pass(), 0.0
        return keys or []

    def _run_pass(self) -> Iterator[list[Key]]:
        started_s = time.monotonic()
        self._is_requested = False
        self._regular_due_s = 0.0  # each further batch of this pass is due at once
        actions = compare_ranges(self._source, self._destination, self._ranges)
        for batch in batched(actions, duration_s_max=STEP_S_MAX):
            if not self.has_finished_a_pass:
                self.key_count += len(batch)
            yield [key for key, action in batch if action is not Action.KEEP]
        self.complete_at_s = started_s


class ChangedCollections:
    """Finds the elements to copy after an event of a whole set or map, which names none of them.

    A delete or an expiry needs a comparison of the collection. A new TTL is copied with any one element.
    """

    def __init__(self, source: Nodes, destination: Nodes) -> None:
        self._source = source
        self._destination = destination
        self._renewed: dict[Key, float] = {}
        self._uncompared: dict[Key, float] = {}
        """These two queues map each collection to the time of its oldest waiting event."""
        self._batches: Iterator[list[tuple[Key, Action]]] = iter(())
        self._comparing_since_s = inf

    @property
    def due_s(self) -> float:
        """The monotonic time of the oldest event whose differences have not been taken, or infinity."""
        oldest = (next(iter(queue.values()), inf) for queue in (self._renewed, self._uncompared))
        return min(self._comparing_since_s, *oldest)

    def add(self, collection: Key, *, is_ttl_only: bool) -> None:
        (self._renewed if is_ttl_only else self._uncompared).setdefault(collection, time.monotonic())

    def take_differences(self) -> list[Key]:
        """Return the next batch of elements to copy. Raises ``CommandError``."""
        keys: list[Key] = []
        deadline_s = time.monotonic() + STEP_S_MAX
        while self.due_s < inf and len(keys) < BATCH_KEYS_MAX and time.monotonic() < deadline_s:
            if self._renewed:
                keys += self._find_one_element(next(iter(self._renewed)))
            if (batch := next(self._batches, None)) is not None:
                keys += [key for key, action in batch if action is not Action.KEEP]
            else:
                self._start_comparison()
        return keys

    def _find_one_element(self, collection: Key) -> list[Key]:
        since_s = self._renewed.pop(collection)
        names: list[str] = []
        if not climbs_out_of_path(os.fsdecode(name_of(collection))):
            kind = kind_of(collection).name.lower()
            page = Client(self._source).call(next(listings.elements(kind, raw(name_of(collection)), limit=1)))
            names = page if kind == "set" else [name for name, _ in page]
        if not names:
            self._uncompared.setdefault(collection, since_s)
        return [make_element_key(collection, name.encode()) for name in names]

    def _start_comparison(self) -> None:
        self._comparing_since_s = inf
        if (collection := next(iter(self._uncompared), None)) is not None:
            self._comparing_since_s = self._uncompared.pop(collection)
            elements = KeyRange(kind_of(collection), os.fsdecode(name_of(collection) + b"\0"))
            actions = compare_ranges(self._source, self._destination, [elements])
            self._batches = batched(actions, duration_s_max=STEP_S_MAX)


def find_ranges(source: Nodes, destination: Nodes, prefixes: Sequence[str]) -> list[KeyRange]:
    """Return the ranges, ``kv`` first. They include binary Redis keys if both sides support those."""
    stored: list[str] = []
    for prefix in prefixes:
        supported = stored_prefixes(destination, prefix)
        stored += [candidate for candidate in stored_prefixes(source, prefix) if candidate in supported]
    return [KeyRange(kind, prefix) for kind in CLIENT_KINDS for prefix in stored]


def compare_ranges(
    source: Nodes, destination: Nodes, ranges: Iterable[KeyRange]
) -> Iterator[tuple[Key, Action]]:
    """Yield each key of either side, with the action that would make it equal."""
    for kind, prefix in ranges:
        for pair in compare(read_range(source, kind, prefix), read_range(destination, kind, prefix)):
            yield pair.key, pair.action


def batched[T](items: Iterable[T], *, duration_s_max: float = inf) -> Iterator[list[T]]:
    """Group items. A batch ends when it is full, or when reading it has taken ``duration_s_max``."""
    batch: list[T] = []
    started_s = time.monotonic()
    for item in items:
        batch.append(item)
        if len(batch) == BATCH_KEYS_MAX or time.monotonic() - started_s >= duration_s_max:
            yield batch
            batch, started_s = [], time.monotonic()
    if batch:
        yield batch
