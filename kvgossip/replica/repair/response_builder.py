"""Builds the responses to ``Compare`` and ``Fetch`` from the committed rows.

No state is kept between requests. If only 200 of a range's 500 rows fit, for example, the response gives the
position of the 200th, and the initiator requests the rest from there.

Invariant: a response contains at most one batch of entries and ``DESCRIBED_RANGES_MAX`` range descriptions.
The batch limits are soft: the last entry of a ``Fetched`` may cross the limit on bytes, and the last range of
a ``Compared`` the limit on rows.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from kvgossip.config import Tuning
from kvgossip.errors import RemoteError
from kvgossip.model.ids import Key
from kvgossip.replica.flow_control.repair_batch import exchange_message_limits
from kvgossip.replica.gossip.pushes import bytes_of
from kvgossip.replica.repair.hash_ranges import (
    HashRange,
    RangeComparison,
    RangeView,
    is_newer,
    pack_hashes,
    pack_ranges,
    unpack_bounds,
)
from kvgossip.replica.repair.repair_queue import (
    COMPARED_RANGES_MAX,
    FETCHED_RANGES_MAX,
    INITIAL_READ_COUNT,
    ReadRows,
)
from kvgossip.store.interface import Store, TreePosition
from kvgossip.wire.messages import (
    Compare,
    Compared,
    Fetch,
    Fetched,
    InlineEntry,
    Offer,
)

DESCRIBED_RANGES_MAX = 128
"""The most ranges that one ``Compared`` describes. Further differing ranges are only identified."""
OFFERS_MAX = 4
"""The most offers of large entries in one response."""
SCANNED_ROW_BYTES = 256
"""The assumed row size, which limits how many rows are scanned at once for a small response."""


@dataclass(slots=True)
class _ResponseBatch:
    """Collects the entries of one response, up to the batch limits.

    An item of None stands for a key whose row is gone. It counts as added, so the scan moves past it.
    """

    rows_max: int
    bytes_max: int
    entries: list[InlineEntry] = field(default_factory=list)
    offers: list[Offer] = field(default_factory=list)
    size: int = 0

    def add(self, item: InlineEntry | Offer | None) -> None:
        if isinstance(item, InlineEntry):
            self.entries.append(item)
            self.size += len(item.key) + len(item.data)
        elif item is not None:
            self.offers.append(item)

    def add_until_full(self, items: list[InlineEntry | Offer | None]) -> int:
        """Add items until the batch is full, and return how many were added.

        The batch must not be full yet, and there must be at most ``free_rows`` items.
        """
        inline = [item for item in items if isinstance(item, InlineEntry)]
        size = self.size + bytes_of(inline)
        if len(inline) == len(items) and size < self.bytes_max:  # the common case
            self.entries += inline
            self.size = size
            return len(items)
        for count, item in enumerate(items):
            if self.is_full:
                return count
            self.add(item)
        return len(items)

    def add_all(self, items: list[InlineEntry | Offer | None]) -> bool:
        """Add all items, or add none and return False if they would exceed the limit on bytes or offers."""
        inline = [item for item in items if isinstance(item, InlineEntry)]
        size = bytes_of(inline)
        offers = [item for item in items if isinstance(item, Offer)]
        if self.size + size > self.bytes_max or len(self.offers) + len(offers) > OFFERS_MAX:
            return False
        self.entries += inline
        self.offers += offers
        self.size += size
        return True

    @property
    def free_rows(self) -> int:
        return self.rows_max - len(self.entries)

    @property
    def is_full(self) -> bool:
        return (
            self.size >= self.bytes_max
            or len(self.entries) >= self.rows_max
            or len(self.offers) >= OFFERS_MAX
        )


@dataclass(slots=True)
class _Differences:
    """What a ``Compare`` has revealed, apart from the entries to send."""

    ranges: list[HashRange] = field(default_factory=list)
    """The ranges that differ and need further requests from the initiator."""
    missing: list[int] = field(default_factory=list)
    """The key hashes at which this node lacks a row."""
    outdated: list[int] = field(default_factory=list)
    """The key hashes at which this node has an older row."""


class ResponseBuilder:
    def __init__(self, store: Store, load: ReadRows, tuning: Tuning) -> None:
        self._store = store
        self._load = load
        self._tuning = tuning

    def compare(self, view: RangeView, request: Compare) -> Compared:
        """Compare the initiator's ranges with the local ones.

        The response describes the children that differ. For a listed range, it carries the entries that the
        initiator needs, and the hashes of the rows that this node needs.
        """
        if len(request.children) + len(request.rows) > COMPARED_RANGES_MAX:
            raise RemoteError(f"more than {COMPARED_RANGES_MAX} ranges to compare")
        found = _Differences([child for child, _ in view.differing_children(request.children)])
        batch = self._new_batch(request, rows_max=self._tuning.batch_rows_max)
        for comparison in view.compare_listings(request.rows):
            self._diff_rows(comparison, batch, found)
        descriptions = view.describe(found.ranges[:DESCRIBED_RANGES_MAX])
        return Compared(
            session=request.session,
            sequence=request.sequence,
            children=descriptions.children,
            rows=descriptions.rows,
            entries=tuple(batch.entries),
            offers=tuple(batch.offers),
            wanted=pack_hashes(found.missing + found.outdated),
            undescribed=pack_ranges(found.ranges[DESCRIBED_RANGES_MAX:]),
            # Tells the initiator how many hashes at the end of ``wanted`` are outdated rather than missing.
            outdated_count=len(found.outdated),
        )

    def fetch(self, request: Fetch) -> Fetched:
        """Return one batch of the requested ranges, and the position at which the initiator resumes.

        A position is a hash and the last key sent at that hash (``after``), since keys may share a hash.
        """
        # The row limit keeps each response short, so that clients are served between responses.
        batch = self._new_batch(request, rows_max=exchange_message_limits(self._tuning).rows_max)
        after: Key | None = Key(request.after) if request.after else None
        ranges = unpack_bounds(request.ranges)
        if len(ranges) > FETCHED_RANGES_MAX:
            raise RemoteError(f"more than {FETCHED_RANGES_MAX} ranges to fetch")
        done_count = self._add_single_rows(batch, ranges) if after is None else 0
        for index, (first, last) in enumerate(ranges[done_count:], start=done_count):
            resume_at = self._add_range(batch, first, last, after)
            if resume_at is not None:
                next_hash, after = resume_at
                return self._build_fetched(request, batch, index, next_hash, after)
            after = None  # only the first range can resume after a key
            if batch.is_full and index + 1 < len(ranges):
                next_range_start, _ = ranges[index + 1]
                return self._build_fetched(request, batch, index + 1, next_range_start, after=None)
        return self._build_fetched(request, batch, done_count=len(ranges), next_hash=0, after=None)

    def _add_single_rows(self, batch: _ResponseBatch, ranges: list[tuple[int, int]]) -> int:
        """Add the leading ranges that are a single hash with one row, in few reads. Return how many fit."""
        singles = list(takewhile(lambda bounds: bounds[0] == bounds[1], ranges))
        done_count, read_count = 0, INITIAL_READ_COUNT
        while done_count < len(singles) and not batch.is_full:
            bounds = singles[done_count : done_count + min(read_count, batch.free_rows)]
            found = takewhile(lambda rows: len(rows) == 1, self._store.scan_ranges(bounds, rows_max=2))
            added_count = batch.add_until_full(self._load([row.key for [row] in found]))
            done_count, read_count = done_count + added_count, 2 * read_count
            if added_count < len(bounds):
                break
        return done_count

    def _add_range(
        self, batch: _ResponseBatch, first: int, last: int, after: Key | None
    ) -> tuple[int, Key | None] | None:
        """Add the rows of one range. Return the position at which to resume, or None if they all fit.

        The batch alone decides what fits. The counts here and in ``_fill`` only limit how far to read ahead.
        """
        likely_to_fit = batch.bytes_max // SCANNED_ROW_BYTES + 1  # the last row may cross the byte limit
        next_hash = first
        while True:
            scan_count = min(batch.free_rows, likely_to_fit) + 1  # the extra row shows whether more remain
            rows = self._store.scan_positions(next_hash, last, rows_max=scan_count, after=after)
            added_count = self._fill(batch, rows)
            if added_count:
                next_hash, after = rows[added_count - 1]
            if added_count < len(rows):  # the batch is full
                return next_hash, after
            if len(rows) < scan_count:  # the range is exhausted
                return None

    def _new_batch(self, request: Compare | Fetch, *, rows_max: int) -> _ResponseBatch:
        bytes_max = self._tuning.batch_bytes_max
        if request.bytes_max:  # 0 leaves the size to this node
            bytes_max = min(request.bytes_max, bytes_max)
        return _ResponseBatch(rows_max, bytes_max)

    def _diff_rows(self, comparison: RangeComparison, batch: _ResponseBatch, found: _Differences) -> None:
        """Compare a listed range, and add the local entries that are newer, different or extra to ``batch``.

        If the range has too many local rows, or its entries do not fit, it is left for further requests.
        """
        if batch.is_full or comparison.is_too_large:
            found.ranges.append(comparison.range)
            return
        remote, local = comparison.remote, comparison.local
        # Send the local rows that the initiator did not list, except where its own row is newer.
        newer_at_initiator = {
            key_hash for key_hash, rows in local.items() if is_newer(remote.get(key_hash, {}), rows)
        }
        items = self._load(
            [row.key for row in comparison.unmatched_rows if row.hash not in newer_at_initiator]
        )
        if not batch.add_all(items):
            found.ranges.append(comparison.range)
            return
        found.outdated += sorted(newer_at_initiator)
        # Keys can share a hash, so a row is missing wherever the initiator lists more rows than this node.
        found.missing += sorted(
            key_hash
            for key_hash, remote_rows in remote.items()
            if len(local.get(key_hash, {})) < len(remote_rows)
        )

    def _fill(self, batch: _ResponseBatch, rows: Sequence[TreePosition]) -> int:
        """Add the entries of ``rows`` until the batch is full, and return how many were added."""
        added_count, read_count = 0, INITIAL_READ_COUNT
        while added_count < len(rows) and not batch.is_full:
            end = added_count + min(read_count, batch.free_rows)
            added_count += batch.add_until_full(self._load([key for _, key in rows[added_count:end]]))
            read_count *= 2
        return added_count

    def _build_fetched(
        self, request: Fetch, batch: _ResponseBatch, done_count: int, next_hash: int, after: Key | None
    ) -> Fetched:
        return Fetched(
            request.session,
            request.sequence,
            tuple(batch.entries),
            tuple(batch.offers),
            done_count,
            next_hash,
            b"" if after is None else after,
        )
