"""The sender's side of a delta transfer: finds the rows whose dots a peer's node clock lacks, in key order.

Scanning a row costs about a hundredth of finding a difference in the Merkle tree, so a scan of the whole
store pays off once a few percent of the rows differ. Dots alone cannot show that, because they may all be
writes to one key. ``plan_scan`` therefore also examines the rows with the lowest hashes, a random sample.

A scan may skip any row, and leaves it to the Merkle comparison. It skips large entries, the writes since the
session opened, which gossip delivers, and everything after an unreadable row.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.intervals import difference
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_entry, peek_dot_bytes
from kvgossip.model.ids import Key
from kvgossip.replica.flow_control.repair_batch import exchange_message_limits
from kvgossip.store.interface import HASH_MAX, Store
from kvgossip.wire.messages import DELTA_END, InlineEntry

ROWS_PER_DOT_MAX = 50
"""The peer must also lack one dot per this many local rows."""
NEARLY_EMPTY_DIVISOR = 64
"""A peer with fewer rows than this fraction has mostly empty ranges, which are streamed without comparing."""

SAMPLE_ROWS = 512
SAMPLE_READ_ROWS = 8
SAMPLE_BYTES_MAX = 2 << 20
# Costs in units of scanning one small row.
BYTES_PER_COST = 1_024
DECODING_COST = 8
COMPARISON_COST = 100

STEP_ROWS_MIN = 16
STEP_ROWS_MAX = 2_048
STEP_DECODED_ROWS = 512
STEP_BYTES_MAX = 1 << 20
"""The limits on what one message scans, which keep it to a few milliseconds."""


class DeltaStep(NamedTuple):
    """The contents of one message. ``messages.Fetched`` describes the last two fields."""

    entries: tuple[InlineEntry, ...]
    after: bytes
    remaining_count: int


FINAL_STEP = DeltaStep((), DELTA_END, 0)


class DeltaScan:
    def __init__(self, store: Store, wanted: NodeClock, after: bytes, tuning: Tuning) -> None:
        """Prepare to find the rows above the key ``after`` that have a dot in ``wanted``."""
        self._store = store
        self._wanted = wanted
        self._after = after
        self._inline_bytes_max = tuning.inline_bytes_max
        self._rows_max = exchange_message_limits(tuning).rows_max
        self._step_rows = self._rows_max
        """How many rows to read next. It follows the density of wanted rows, so that few are read twice."""
        self._decoded_count = 0
        self.remaining_count = 0
        """An estimate of the entries still to send."""
        # The dot before each range and its last one. A wanted dot sorts to an odd position among them.
        self._bounds = [
            writer.to_bytes(8) + counter.to_bytes(8)
            for writer in sorted(wanted.ranges)
            for first, last in wanted.ranges[writer]
            for counter in (first - 1, last)
        ]

    @property
    def is_done(self) -> bool:
        return self._after == DELTA_END

    def take(self, bytes_max: int) -> DeltaStep:
        """Scan the next rows, and return at most a message of entries. The last may cross ``bytes_max``."""
        if self.is_done:
            return FINAL_STEP
        start = Key(self._after + b"\0")
        try:
            rows = self._store.scan(start, None, rows_max=self._step_rows, bytes_max=STEP_BYTES_MAX)
        except CorruptRowError:
            rows = []
        self._after = rows[-1].key if rows else DELTA_END
        self._decoded_count = 0
        found = self._select(rows)
        sizes = [len(key) + len(data) for key, data in found]
        load = max(
            len(found) / self._rows_max, sum(sizes) / bytes_max, self._decoded_count / STEP_DECODED_ROWS
        )
        self._step_rows = min(max(int(0.9 * len(rows) / max(load, 0.25)), STEP_ROWS_MIN), STEP_ROWS_MAX)
        count = size = 0
        while count < min(len(found), self._rows_max) and size < bytes_max:
            size += sizes[count]
            count += 1
        if count < len(found):
            self._after, _ = found[count - 1]
        self.remaining_count = 0 if self.is_done else max(self.remaining_count - count, 0)
        entries = tuple([InlineEntry(key, data) for key, data in found[:count]])
        return DeltaStep(entries, self._after, self.remaining_count)

    def estimate_share(self) -> float:
        """Return the share of all rows that the scan would send, or 0 if comparing them is cheaper."""
        keys = [key for _, key in self._store.scan_positions(0, HASH_MAX, rows_max=SAMPLE_ROWS, after=None)]
        sampled_count = size = 0
        rows: list[tuple[Key, bytes]] = []
        while sampled_count < len(keys) and size < SAMPLE_BYTES_MAX:
            part = keys[sampled_count : sampled_count + SAMPLE_READ_ROWS]
            sampled_count += len(part)
            ahead = [key for key in part if key > self._after]
            for key, data in zip(ahead, self._store.get_many(ahead), strict=True):
                if data is not None:
                    rows.append((key, data))
                    size += len(data)
        found_count = len(self._select(rows))
        cost = len(rows) + size // BYTES_PER_COST + self._decoded_count * DECODING_COST
        return found_count / sampled_count if found_count * COMPARISON_COST > cost else 0.0

    def _select(self, rows: Sequence[tuple[Key, bytes]]) -> list[tuple[Key, bytes]]:
        bounds, size_max = self._bounds, self._inline_bytes_max
        return [
            row
            for row in rows
            if len(row[1]) <= size_max
            and (
                bisect_left(bounds, dot) & 1 if (dot := peek_dot_bytes(*row)) else self._has_wanted_dot(*row)
            )
        ]

    def _has_wanted_dot(self, key: Key, data: bytes) -> bool:
        self._decoded_count += 1
        try:
            return any(map(self._wanted.covers, decode_entry(key, data).dots()))
        except EncodingError:
            return False


def plan_scan(
    store: Store,
    clock: NodeClock,
    *,
    peer_clock: NodeClock,
    peer_row_count: int,
    after: bytes,
    dots_min: int,
    tuning: Tuning,
) -> DeltaScan | None:
    """Return a scan for what ``clock`` has beyond ``peer_clock``, or None if that is not worth a scan."""
    row_count = store.tree.root.row_count
    wanted = {
        writer: beyond
        for writer, ranges in clock.ranges.items()
        if (beyond := difference(ranges, peer_clock.ranges.get(writer, ())))
    }
    dot_count = sum(last - first + 1 for ranges in wanted.values() for first, last in ranges)
    is_far_behind = dot_count >= max(dots_min, row_count // ROWS_PER_DOT_MAX)
    if not is_far_behind or peer_row_count <= row_count // NEARLY_EMPTY_DIVISOR:
        return None
    scan = DeltaScan(store, NodeClock(wanted), after, tuning)
    try:
        estimate = round(scan.estimate_share() * row_count)
    except CorruptRowError:
        return None
    # If the sample roughly agrees, each dot is a row of its own, and their number is the better estimate.
    scan.remaining_count = dot_count if 4 * estimate >= 3 * dot_count and not after else estimate
    return scan if estimate else None
