"""A recurring comparison of key ranges between a mirror's source and destination.

A *pass* lists the ranges on both sides, and reports the keys that differ. It advances one batch at a time, so
that the mirror can copy live changes in between. A *regular* pass follows the previous one after a pause. The
mirror *requests* an earlier one if it may have missed changes. Both pauses grow with the duration of the
previous pass, which bounds the load on the nodes.

Sets and maps can be watched only by name, so a pass also collects some names for the mirror to watch.
"""

import time
from collections.abc import Iterator, Sequence

from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.mirror.ranges import KeyRange, batched, compare_ranges
from kvgossip.cli.sync.reconcile import Action
from kvgossip.model.ids import Key, collection_of, is_element

STEP_S_MAX = 0.1
"""With large values or a slow link, a batch is cut short after this time."""
PAUSE_FACTOR = 9
"""A regular pause lasts at least this many times the previous pass's reads: at most 10% is spent reading."""
REQUESTED_PAUSE_FACTOR = 99
"""Requested passes get only 1% of the time, because requests can be frequent.

On a busy source, each garbage collection of tombstones invalidates the mirror's position in the changes.
"""
WATCHED_COLLECTIONS_MAX = 64
"""Each watched set or map costs a thread and a connection."""


class Comparison:
    def __init__(self, source: Nodes, destination: Nodes, ranges: Sequence[KeyRange], pause_s: float) -> None:
        self.complete_at_s = 0.0
        """When the last finished pass began, or 0 during the first."""
        self.key_count = 0
        """The keys that the first pass has compared."""
        self.collections_to_watch: set[Key] = set()
        """The first sets and maps that the last finished pass found at the source."""
        self._source = source
        self._destination = destination
        self._ranges = ranges
        self._pause_s = pause_s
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
            self._regular_due_s = time.monotonic() + max(self._pause_s, PAUSE_FACTOR * self._reading_s)
            self._pass, self._reading_s = self._run_pass(), 0.0
        return keys or []

    def _run_pass(self) -> Iterator[list[Key]]:
        started_s = time.monotonic()
        self._is_requested = False
        self._regular_due_s = 0.0  # each further batch of this pass is due at once
        collections: set[Key] = set()
        actions = compare_ranges(self._source, self._destination, self._ranges)
        for batch in batched(actions, duration_s_max=STEP_S_MAX):
            for key, action in batch:
                is_at_source = action is not Action.DELETE
                if is_element(key) and is_at_source and len(collections) < WATCHED_COLLECTIONS_MAX:
                    collections.add(collection_of(key))
            if not self.has_finished_a_pass:
                self.key_count += len(batch)
            yield [key for key, action in batch if action is not Action.KEEP]
        self.complete_at_s, self.collections_to_watch = started_s, collections
