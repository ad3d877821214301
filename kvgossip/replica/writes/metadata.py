"""The metadata that is committed with the rows: the node clock, format markers and GC index progress."""

from collections.abc import Callable, Iterable

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock, encode_clock
from kvgossip.model.ids import Key, ReplicaId
from kvgossip.store.interface import Store

# -- the node clock


META_CLOCK = "clock"
META_CLOCK_BASE = "clock-rest"
REWRITE_FACTOR = 8
"""With N writers, the base is rewritten once later deltas total more than ``REWRITE_FACTOR * N`` entries."""


class ClockRecord:
    """Persists the node clock as a base record and a delta, so that a commit writes only the changes.

    A node clock has an entry for every writer that ever existed. The base is a snapshot of all of them, and
    the delta has the writers that have changed since. The delta wins for a writer that is in both. The base
    is rewritten periodically to keep the delta small.

    Release 0.1.0 wrote the whole node clock to ``clock``, which reads correctly as a delta without a base.
    """

    def __init__(self, store: Store) -> None:
        """Load the node clock. Raises ``EncodingError`` if a record is corrupt."""
        delta = store.get_meta(META_CLOCK)
        self.clock = read_clock(store.get_meta)
        """The node clock that was stored at startup."""
        self._changed: set[ReplicaId] = set() if delta is None else set(decode_clock(delta).ranges)
        # The writer entries in all deltas since the base was written. Each delta repeats all of ``_changed``.
        self._written_count = 0
        self._needs_full_write = store.get_meta(META_CLOCK_BASE) is None

    def force_full_write(self) -> None:
        """Make the next commit write the full clock, as it must after a failed commit or data loss."""
        self._needs_full_write = True

    def records(self, clock: NodeClock, changed: Iterable[ReplicaId]) -> dict[str, bytes]:
        """Return the records that persist ``clock``, given the writers changed since the last call."""
        self._changed.update(changed)
        self._written_count += len(self._changed)
        if self._needs_full_write or self._written_count > REWRITE_FACTOR * len(clock.ranges):
            self._changed.clear()
            self._written_count, self._needs_full_write = 0, False
            return {META_CLOCK: encode_clock(NodeClock()), META_CLOCK_BASE: encode_clock(clock)}
        delta = NodeClock({replica: clock.ranges[replica] for replica in self._changed})
        return {META_CLOCK: encode_clock(delta)}


def read_clock(get_record: Callable[[str], bytes | None]) -> NodeClock:
    """Combine the base and the delta. Raises ``EncodingError`` if either is corrupt."""
    base, delta = get_record(META_CLOCK_BASE), get_record(META_CLOCK)
    return NodeClock(
        {
            **({} if base is None else decode_clock(base).ranges),
            **({} if delta is None else decode_clock(delta).ranges),
        }
    )


# -- format markers


META_TYPES = "types"
"""Present once the store has held an *extended type*.

The extended types are counters, touches, sets and maps.
"""
META_HISTORY = "history"
"""Present once the store has held version history (``history/``)."""


class FormatMarkers:
    """The records that say which kinds of rows a data directory has held.

    A marker is committed together with the first such row, and counts here as soon as it is staged. While it
    is absent, components such as GC and watches skip their lookups for that kind of data.
    """

    def __init__(self, store: Store, stage_meta: Callable[[str, bytes], None]) -> None:
        self._store = store
        self._stage_meta = stage_meta
        self.reload()

    def reload(self) -> None:
        """Read the committed markers, and forget any that were only staged."""
        self.has_extended_types = self._store.get_meta(META_TYPES) is not None
        self.has_history = self._store.get_meta(META_HISTORY) is not None

    def mark_extended_types(self) -> None:
        if not self.has_extended_types:
            self.has_extended_types = True
            self._stage_meta(META_TYPES, b"\1")

    def mark_history(self) -> None:
        """Set ``META_HISTORY``: the store now has a past version, a history policy or a purge marker."""
        if not self.has_history:
            self.has_history = True
            self._stage_meta(META_HISTORY, b"\1")


# -- the GC index


META_UNINDEXED = "unindexed"
"""The first key that may be missing from the index. The record is absent if the index is complete."""


class GcIndex:
    """Tracks whether the store's index of GC deadlines covers all rows.

    Every row is indexed when it is written. But release 0.1.0 wrote no index, and a node that has lost rows
    does not trust its index. The position of the rebuild is persisted here.
    """

    def __init__(
        self, store: Store, stage_meta: Callable[[str, bytes | None], None], is_staged: Callable[[str], bool]
    ) -> None:
        self._store = store
        self._stage_meta = stage_meta
        self._is_staged = is_staged
        self.is_complete = store.get_meta(META_UNINDEXED) is None
        """False while older rows may be missing from the index."""

    @property
    def is_durably_complete(self) -> bool:
        """True if no rebuild is running and the end of the last one has been committed."""
        return self.is_complete and not self._is_staged(META_UNINDEXED)

    @property
    def next_key(self) -> Key | None:
        """The key at which the rebuild continues. None if it is done, or its latest step is uncommitted."""
        start = None if self._is_staged(META_UNINDEXED) else self._store.get_meta(META_UNINDEXED)
        return None if start is None else Key(start)

    def start_rebuild(self) -> None:
        self.is_complete = False
        self._stage_meta(META_UNINDEXED, b"")

    def handle_step(self, last: Key | None) -> None:
        """Record that all rows up to ``last`` are indexed. None means that the scan has finished."""
        self.is_complete = last is None
        # None deletes the record. Appending a zero byte gives the smallest key above ``last``.
        self._stage_meta(META_UNINDEXED, None if last is None else last + b"\0")

    def stage(self) -> None:
        """Restage the start of a rebuild if a failed commit has lost it."""
        if not self.is_complete and self._store.get_meta(META_UNINDEXED) is None:
            self._stage_meta(META_UNINDEXED, b"")
