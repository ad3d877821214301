"""Queues the rows that the initiator of an anti-entropy exchange must push, and packs them into messages.

Work is queued as keys or as inclusive ranges of key hashes. A range is scanned for its keys only when they
are needed, so pushing the whole store to an empty peer takes one queue item and little memory. Entries are
read last, when their message (a ``Give``) is built.

A small entry travels inline. A large one is pushed as an *offer*, an announcement that the peer follows up by
fetching the entry in chunks. The peer responds only after that fetch, so a message holds at most one offer.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import islice

from kvgossip.config import Tuning
from kvgossip.model.ids import Key
from kvgossip.protocol.flow_control.repair_batch import exchange_message_limits
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Give, InlineEntry, Offer

INITIAL_READ_COUNT = 4
"""The number of entries in the first read for a message, when their sizes are unknown.

Each further read doubles it, so little work is wasted if only a few entries fit.
"""
_PUSH_SCAN_ROWS = 256

ReadRows = Callable[[Sequence[Key]], list[InlineEntry | Offer | None]]
"""Reads committed entries in their wire form. Raises ``CorruptRowError``."""


@dataclass(slots=True)
class _PushRange:
    """A range to push, skipping the hashes in ``excluded`` and resuming after the key ``after``."""

    first: int
    last: int
    excluded: set[int] = field(default_factory=set)
    after: Key | None = None


class PushQueue:
    """The keys and ranges that one session has yet to push."""

    def __init__(self, session: int, *, store: Store, load: ReadRows, tuning: Tuning) -> None:
        self._session = session
        self._store = store
        self._load = load
        self._tuning = tuning
        self._ranges: deque[_PushRange] = deque()
        """Ranges that are expanded into ``_keys`` one scan at a time."""
        self._keys: deque[Key] = deque()
        self._newer_keys: deque[Key] = deque()
        """The keys from ``add_newer``, which the peer must check for hash collisions.

        A ``Give`` has no flag per entry, so it lists these keys first and says how many there are.
        """

    def __len__(self) -> int:
        return len(self._newer_keys) + len(self._keys) + len(self._ranges)

    def add_range(self, first: int, last: int, *, excluded: set[int] | None = None) -> None:
        """Queue a push of the rows in a range, except those at the ``excluded`` hashes."""
        self._ranges.append(_PushRange(first, last, excluded or set()))

    def add_keys(self, keys: list[Key]) -> None:
        """Queue a push of entries whose keys are known, so that no range has to be scanned."""
        self._keys.extend(keys)

    def add_newer(self, key: Key) -> None:
        """Queue a push of an entry whose timestamp is later than the peer's at the same hash.

        The two rows were compared by hash alone, so the peer checks that its row has the same key.
        """
        self._newer_keys.append(key)

    def build_give(self, sequence: int, bytes_max: int) -> Give | None:
        """Fill a push up to the batch limits or its first offer. Return None if no queued row exists."""
        entries: list[InlineEntry] = []
        offers: list[Offer] = []
        size = newer_count = 0
        rows_max = exchange_message_limits(self._tuning).rows_max
        read_count, is_full = INITIAL_READ_COUNT, False
        while not is_full:
            keys = self._next_key_queue()
            if not keys:
                break
            are_newer_keys = keys is self._newer_keys
            keys_to_read = list(islice(keys, min(read_count, rows_max - len(entries))))
            for item in self._load(keys_to_read):
                key = keys.popleft()
                # ``item`` is None if the row was removed after it was queued.
                if isinstance(item, InlineEntry):
                    entries.append(item)
                    size += len(key) + len(item.data)
                elif item is not None:
                    offers.append(item)
                if are_newer_keys and item is not None:
                    newer_count += 1
                is_full = size >= bytes_max or len(entries) >= rows_max or bool(offers)
                if is_full:
                    break
            read_count *= 2
        if not entries and not offers:
            return None
        return Give(self._session, sequence, tuple(entries), tuple(offers), newer_count)

    def _next_key_queue(self) -> deque[Key]:
        """Return the key queue to drain next, newer keys first. It is empty if nothing is left to push."""
        if self._newer_keys:
            return self._newer_keys
        while self._ranges and not self._keys:
            push_range = self._ranges[0]
            rows = self._store.scan_positions(
                push_range.first, push_range.last, rows_max=_PUSH_SCAN_ROWS, after=push_range.after
            )
            self._keys += [key for key_hash, key in rows if key_hash not in push_range.excluded]
            if len(rows) < _PUSH_SCAN_ROWS:
                self._ranges.popleft()
            else:
                last_hash, last_key = rows[-1]
                push_range.first, push_range.after = last_hash, last_key
        return self._keys
