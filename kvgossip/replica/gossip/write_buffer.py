"""The entries that an origin sends, and the pacing that lets them accumulate into larger pushes."""

from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate
from statistics import median_low

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.replica.gossip.pushes import SUPERSEDED_DOT_BYTES, bytes_of
from kvgossip.wire.messages import InlineEntry

COALESCED_BYTES_MAX = 256 << 10
"""Writes wait to share a push until they reach this size, at which the cost per message is negligible."""


class WriteBuffer:
    """The entries from position ``first`` up to ``end``. Dropping older entries changes no position."""

    def __init__(self, tuning: Tuning, first_position: int) -> None:
        self._tuning = tuning
        self.first = self.end = first_position
        self._entries: list[InlineEntry] = []
        self._superseded: dict[int, tuple[Dot, ...]] = {}
        """By position, the dots that an entry has superseded within its own commit. Few entries have any.

        If one commit writes a key twice, only the second write is appended.
        """
        self._byte_offsets = [0]
        """For each position from ``first`` to ``end``, the total size of the entries before it."""
        self._latest_positions: dict[Key, int] = {}
        """Where each key was last appended, before ``_indexed_end``. Built on demand, while a peer lags."""
        self._indexed_end = first_position

    def append(self, entries: Sequence[InlineEntry], superseded: Mapping[int, tuple[Dot, ...]]) -> None:
        """Append committed entries. ``superseded`` is keyed by the index in ``entries``."""
        for index, dots in superseded.items():
            self._superseded[self.end + index] = dots
        self._entries += entries
        self.end += len(entries)
        sizes = [len(entry.key) + len(entry.data) for entry in entries]
        start_offset = self._byte_offsets.pop()  # ``accumulate`` yields it again as its first item
        self._byte_offsets += accumulate(sizes, initial=start_offset)

    def bytes_from(self, position: int) -> int:
        """Return the size of the entries from ``position`` to the end."""
        return self._byte_offsets[-1] - self._byte_offsets[position - self.first]

    def has_full_batch(self, start: int) -> bool:
        """Return True if so much follows ``start`` that a push gains nothing by waiting for more writes."""
        return (
            self.end - start >= self._tuning.batch_rows_max or self.bytes_from(start) >= COALESCED_BYTES_MAX
        )

    def has_key_from(self, position: int, key: Key) -> bool:
        """Return True if a version of ``key`` is at ``position`` or later."""
        if self._indexed_end < self.end:
            start = max(self._indexed_end, self.first)
            keys = [entry.key for entry in self.entries_from(start)]
            self._latest_positions.update(zip(keys, range(start, self.end), strict=True))
            self._indexed_end = self.end
        return self._latest_positions.get(key, -1) >= position

    def entries_from(self, position: int) -> list[InlineEntry]:
        return self._entries[position - self.first :]

    def batch_at(
        self, start: int, *, end: int | None = None, bytes_max: int | None = None
    ) -> tuple[tuple[InlineEntry, ...], list[tuple[int, tuple[Dot, ...]]]]:
        """Return the entries of one push, and their superseded dots by index.

        The last entry may take the push beyond its size limit, so even a large entry can be sent.
        """
        tuning, index = self._tuning, start - self.first
        bytes_max = min(bytes_max or tuning.batch_bytes_max, tuning.batch_bytes_max)
        entries = self._entries[index : index + min(tuning.batch_rows_max, (end or self.end) - start)]
        if not self._superseded and self.bytes_from(start) < bytes_max:  # the common case
            return tuple(entries), []
        superseded: list[tuple[int, tuple[Dot, ...]]] = []
        size = 0
        for offset, entry in enumerate(entries):
            if size >= bytes_max:
                return tuple(entries[:offset]), superseded
            size += len(entry.key) + len(entry.data)
            if dots := self._superseded.get(start + offset):
                superseded.append((offset, dots))
                size += SUPERSEDED_DOT_BYTES * len(dots)
        return tuple(entries), superseded

    def drop_before(self, position: int) -> None:
        first = self.first
        if position <= first:
            return
        del self._byte_offsets[: position - first]
        del self._entries[: position - first]
        self.first = position
        if len(self._latest_positions) > 2 * len(self._entries):  # most of the index is obsolete
            self._latest_positions, self._indexed_end = {}, position
        if self._superseded:
            for dropped in range(first, position):
                self._superseded.pop(dropped, None)

    def check_invariants(self) -> None:
        assert self.end - self.first == len(self._entries)
        assert bytes_of(self._entries) == self.bytes_from(self.first)
        assert all(self.first <= position < self.end for position in self._superseded)


# -- pacing


BUSY_WRITES = 8
"""A node is busy if it accepts this many writes within ``rumor_interval_ms``."""
SLOW_CLUSTER_MS = 20
"""A cluster is slow if more than half of the peers take this long to acknowledge."""
PAUSE_ROUND_TRIPS = 2
"""The length of a pause, in multiples of the peers' median round-trip time."""
PAUSE_PERCENT_MAX = 80
"""The longest pause, as a percentage of ``rumor_interval_ms``.

After a whole interval without a push, the peers would assume that this node may have crashed, and get its
writes from each other.
"""


class WritePacer:
    """Decides when the next round may start: if peers respond slowly, a busy node sends fewer, larger pushes.

    A frame and its acknowledgment cost both nodes about as much as ten entries. Slow acknowledgments mean
    that the peers are short of CPU, are waiting for their disks, or are far away. The node then pauses
    between rounds, which delays its writes by up to that pause. It never pauses at a low write rate, or while
    a client waits for replica acknowledgments.
    """

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._window_ends_ms = 0
        self._window_count = 0
        """The writes in the current counting window, which is ``rumor_interval_ms`` long."""
        self._busy_until_ms = 0
        self._suspended_until_ms = 0
        self._waiting_count = self._waiting_bytes = 0
        """The number and size of the writes since the last round."""
        self.pause_ends_ms = 0
        """The earliest time for the next round. A time in the past, such as 0, means no pause."""

    def record_writes(self, count: int, *, size: int, now_ms: int) -> None:
        """Count writes that are queued for the next round. A full batch ends the pause."""
        interval_ms = self._tuning.rumor_interval_ms
        if now_ms >= self._window_ends_ms:
            self._window_ends_ms, self._window_count = now_ms + interval_ms, 0
        self._window_count += count
        if self._window_count >= BUSY_WRITES:
            self._busy_until_ms = self._window_ends_ms + interval_ms
        self._waiting_count += count
        self._waiting_bytes += size
        if self._waiting_count >= self._tuning.batch_rows_max or self._waiting_bytes >= COALESCED_BYTES_MAX:
            self.pause_ends_ms = 0

    def record_round(self, round_trips_ms: Collection[int], now_ms: int) -> None:
        """Set the pause that follows a round of pushes, given the peers' round-trip times."""
        self._waiting_count = self._waiting_bytes = 0
        is_busy = now_ms < self._busy_until_ms
        if not is_busy or self.is_suspended(now_ms):
            return
        round_trip_ms = median_low(round_trips_ms)
        if round_trip_ms >= SLOW_CLUSTER_MS:
            pause_ms_max = self._tuning.rumor_interval_ms * PAUSE_PERCENT_MAX // 100
            self.pause_ends_ms = now_ms + min(PAUSE_ROUND_TRIPS * round_trip_ms, pause_ms_max)

    def is_suspended(self, now_ms: int) -> bool:
        return now_ms < self._suspended_until_ms

    def suspend(self, now_ms: int) -> None:
        """Disable pacing for a while, because a client is waiting for replica acknowledgments."""
        self.pause_ends_ms = 0
        self._suspended_until_ms = now_ms + self._tuning.rumor_interval_ms
