"""The sending side of a transfer: offers large entries, and serves their chunks (``fetcher.py``).

The sender does not push chunks, because it cannot know which other nodes are sending the same entry.

A key may be rewritten faster than a peer can fetch it, or even ask for it. Three rules keep it advancing:

* Recently offered versions stay in memory, so a peer that asks promptly gets the version that it was offered.
* A version stays in memory while a peer is fetching it, however long that takes.
* A request for a version that has gone is answered with an offer of the current one, its *successor*, which
  is kept for that peer.

Serving an overwritten version is safe, because it was durable here and merges like any other version.

Invariant: the versions in memory take at most ``transfer_bytes_max``, or else they all belong to one cache.

Receivers rely on the chunk size, ``CHUNK_BYTES``, so it cannot be lowered while older releases are members.
"""

from collections import OrderedDict
from collections.abc import Sequence

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Address, Key
from kvgossip.replica.chunks.fetcher import DigestOf, VersionId
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Chunk, ChunkAsk, InlineEntry, Offer

OFFERED_BYTES_MAX = 16 << 20
"""The memory for versions that were offered, but that no peer may have requested yet."""
FETCHED_BYTES_MAX = 2 << 20
"""The memory for the versions that one peer has requested last: a full window, which it may request again."""
VERSIONS_MIN = 4
"""A cache keeps this many versions whatever their size, because a peer fetches up to that many at once."""
VERSION_OVERHEAD_BYTES = 512
IDLE_MS = 75_000
"""A cache is dropped after one to two times this long without use.

At the lowest bandwidth limit, a peer requests a chunk every 66 seconds.
"""

type _CacheId = tuple[Address, bool] | None
"""A peer and whether its entries have several chunks, or None for the offered versions.

Entries of one chunk have their own cache, so that many of them cannot evict a large one in mid-transfer.
"""


class ChunkServer(Component):
    """Reads committed entries for peers. Its methods raise ``CorruptRowError`` for an unreadable row."""

    def __init__(
        self, store: Store, digest_of: DigestOf, tuning: Tuning, outbox: Outbox, now_ms: int
    ) -> None:
        self._store = store
        self._digest_of = digest_of
        self._bytes_max = tuning.transfer_bytes_max
        self._outbox = outbox
        self._caches: OrderedDict[_CacheId, _VersionCache] = OrderedDict()
        """The least recently used first."""
        self._sweep_at_ms = now_ms + IDLE_MS
        self._last_successor: tuple[tuple[Address, VersionId], Offer | None] | None = None
        """A peer requests many chunks at once, and all of those requests must get the same successor."""

    def load(self, key: Key, inline_bytes_max: int) -> InlineEntry | Offer | None:
        """Return an entry for sending: inline, or as an ``Offer`` if it exceeds ``inline_bytes_max``."""
        return self._pack(key, self._store.get(key), inline_bytes_max)

    def digest(self, key: Key) -> int | None:
        data = self._store.get(key)
        return None if data is None else self._digest_of(key, data)

    def load_many(self, keys: Sequence[Key], inline_bytes_max: int) -> list[InlineEntry | Offer | None]:
        """Like ``load``, for several keys in one batch. One corrupt row fails the whole call."""
        return [
            InlineEntry(key, data)
            if data is not None and len(data) <= inline_bytes_max
            else self._pack(key, data, inline_bytes_max)
            for key, data in zip(keys, self._store.get_many(keys), strict=True)
        ]

    def handle_request(self, sender: Address, request: ChunkAsk) -> None:
        """Send the requested chunk or, if that version has gone, an empty one with its successor."""
        key, offset = request.key, request.offset
        version = (key, request.digest)
        data = self._find(version, sender)
        if data is None and (self._last_successor is None or self._last_successor[0] != (sender, version)):
            current = self._store.get(key)
            if current is not None and self._digest_of(key, current) == request.digest:
                data = current
            else:
                offer = None if current is None else self._offer(key, current, _cache_of(sender, current))
                self._last_successor = ((sender, version), offer)
        if data is None:
            assert self._last_successor is not None
            self._outbox.send(sender, Chunk(key, request.digest, offset, b"", self._last_successor[1]))
            return
        self._keep(_cache_of(sender, data), version, data)
        self._outbox.send(sender, Chunk(key, request.digest, offset, data[offset : offset + CHUNK_BYTES]))

    def handle_timer(self, now: Now) -> None:
        """Drop the caches that have not been used since the previous sweep."""
        if now.monotonic_ms < self._sweep_at_ms:
            return
        self._sweep_at_ms = now.monotonic_ms + IDLE_MS
        self._last_successor = None
        for cache_id, cache in list(self._caches.items()):
            if not cache.was_used:
                del self._caches[cache_id]
            cache.was_used = False

    def next_deadline_ms(self) -> int:
        return self._sweep_at_ms

    @property
    def kept_bytes(self) -> int:
        """An upper bound on the memory in use. A version counts once for each cache that has it."""
        return sum(cache.size for cache in self._caches.values())

    def check_invariants(self) -> None:
        assert self.kept_bytes <= self._bytes_max or len(self._caches) == 1
        for cache in self._caches.values():
            cache.check_invariants()
            (key, digest), data = next(reversed(cache.versions.items()))
            assert self._digest_of(key, data) == digest, "chunks of another version are served"

    def _pack(self, key: Key, data: bytes | None, inline_bytes_max: int) -> InlineEntry | Offer | None:
        if data is None:
            return None
        return InlineEntry(key, data) if len(data) <= inline_bytes_max else self._offer(key, data, None)

    def _offer(self, key: Key, data: bytes, cache_id: _CacheId) -> Offer:
        offer = Offer(key, self._digest_of(key, data), len(data), decode_entry(key, data).dots())
        self._keep(cache_id, (key, offer.digest), data)
        return offer

    def _find(self, version: VersionId, peer: Address) -> bytes | None:
        for cache_id in ((peer, True), (peer, False), None):
            cache = self._caches.get(cache_id)
            if cache is not None and version in cache.versions:
                return cache.versions[version]
        return None

    def _keep(self, cache_id: _CacheId, version: VersionId, data: bytes) -> None:
        cache = self._caches.pop(cache_id, None)
        if cache is None:
            cache = _VersionCache(OFFERED_BYTES_MAX if cache_id is None else FETCHED_BYTES_MAX)
        self._caches[cache_id] = cache
        if cache.use(version, data):
            while len(self._caches) > 1 and self.kept_bytes > self._bytes_max:
                self._caches.popitem(last=False)


class _VersionCache:
    """The most recently used versions: as many as fit in ``bytes_max``, but at least ``VERSIONS_MIN``."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.versions: OrderedDict[VersionId, bytes] = OrderedDict()
        self.size = 0
        self.was_used = True

    def use(self, version: VersionId, data: bytes) -> bool:
        """Make a version the last to be evicted. Return True if it is new here."""
        self.was_used = True
        if version in self.versions:
            self.versions.move_to_end(version)
            return False
        self.versions[version] = data
        self.size += len(data) + VERSION_OVERHEAD_BYTES
        while self.size > self._bytes_max and len(self.versions) > VERSIONS_MIN:
            self.size -= len(self.versions.popitem(last=False)[1]) + VERSION_OVERHEAD_BYTES
        return True

    def check_invariants(self) -> None:
        assert self.size == sum(len(data) + VERSION_OVERHEAD_BYTES for data in self.versions.values())
        assert self.size <= self._bytes_max or len(self.versions) <= VERSIONS_MIN


def _cache_of(peer: Address, data: bytes) -> _CacheId:
    return peer, len(data) > CHUNK_BYTES
