"""A durable, node-local log of the names that Redis clients have most recently replaced, as by SET.

If SET replaces a hash or set, older fields or members may still arrive from other nodes.
``runtime/writes/replaced_collections.py`` uses this log to recognize and remove them. After
``append(key, timestamp, transaction)``, ``find(key)`` returns ``timestamp``, even across a restart.

The log is a ring buffer of *pages*, each of which is a metadata record of the store. An entry is committed
with its write, and the entries of one commit share pages, which is much cheaper than a row per name. Lookups
use an index in memory.
"""

from collections import OrderedDict
from hashlib import blake2s
from struct import Struct

from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.ids import Key
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.store.interface import Store

META_REPLACEMENTS = "replacements/"
"""The prefix of the pages' names. The page number follows."""
ENTRIES_MAX = 32_768
PAGE_ENTRIES = 16
_ENTRY = Struct(">8sQ")
"""The hash of a key, so that long keys need no more space, and the timestamp of its write."""
_PAGE_BYTES = PAGE_ENTRIES * _ENTRY.size


class ReplacementLog:
    def __init__(self, store: Store) -> None:
        self._timestamps: OrderedDict[bytes, Timestamp] = OrderedDict()
        """Timestamps by key hash, oldest first."""
        self._page_name = f"{META_REPLACEMENTS}0"
        self._page = b""
        """The newest page, to which entries are appended."""
        pages = dict(store.scan_meta(META_REPLACEMENTS))
        for name in sorted(pages, key=lambda name: _first_timestamp(pages[name])):
            self._page_name, self._page = name, pages[name]
            for key_hash, timestamp in _ENTRY.iter_unpack(self._page):
                self._timestamps[key_hash] = timestamp
                self._timestamps.move_to_end(key_hash)

    @property
    def is_empty(self) -> bool:
        return not self._timestamps

    def find(self, key: Key) -> Timestamp | None:
        """Return when ``key`` was last replaced, if that is known. The write may have failed to commit."""
        return self._timestamps.get(_hash_of(key))

    def append(self, key: Key, timestamp: Timestamp, transaction: Transaction) -> None:
        """Log a write that ``transaction`` has just staged."""
        key_hash = _hash_of(key)
        self._timestamps[key_hash] = timestamp
        self._timestamps.move_to_end(key_hash)
        if len(self._timestamps) > ENTRIES_MAX:
            self._timestamps.popitem(last=False)
        if len(self._page) >= _PAGE_BYTES:
            self._start_next_page()
        self._page += _ENTRY.pack(key_hash, timestamp)
        transaction.stage_meta(self._page_name, self._page)

    def _start_next_page(self) -> None:
        number = int(self._page_name.removeprefix(META_REPLACEMENTS))
        page_count = ENTRIES_MAX // PAGE_ENTRIES
        self._page_name = f"{META_REPLACEMENTS}{(number + 1) % page_count}"
        self._page = b""


def _hash_of(key: Key) -> bytes:
    """The hash is cryptographic, because a forged collision could remove another account's elements."""
    return blake2s(key).digest()[:8]


def _first_timestamp(page: bytes) -> Timestamp:
    _, timestamp = _ENTRY.unpack_from(page)
    return Timestamp(timestamp)
