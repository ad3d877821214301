"""A cache of the responses to frequent reads, shared by all front ends.

A response is stored under the bytes that identify its request, along with the keys and prefixes that it
depends on (``service/read_recorder.py``). The engine invalidates a response in the same step that makes a
change of such a key visible, before any client learns of that change. It clears the cache when anything else
that responses depend on changes.

A listing with an index (``runtime/listing_index.py``) is not dropped by such a change. It gets a validity
period that no time is in, so that a hit must update it first, as after an expiry.

A request is admitted on its second miss within the last ``RECENT_MAX`` misses, so a scan of cold keys stores
nothing. Eviction is CLOCK: a response that was used since the last pass gets a second chance.

Invariant: ``size_bytes`` is the total size of all responses, and at most ``bytes_max``.
"""

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Sequence
from weakref import WeakSet

from msgspec import Struct

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key
from kvgossip.model.tokens.session_token import DotSpans
from kvgossip.runtime.listing_index import DOT_BYTES, ROW_BYTES, ListingIndex
from kvgossip.store.interface import RowChange

VALUE_BYTES_MAX = 32 << 10
"""Larger values are not cached, because sending them costs much more than looking them up."""
LISTING_BYTES_MAX = 256 << 10
"""The limit for HTTP responses with many keys or elements, which are expensive to compute."""
OVERHEAD_BYTES = 500
KEY_OVERHEAD_BYTES = 300
"""The approximate memory use of the Python objects for a response, and for each of its keys."""
RESPONSES_PER_KEY_MAX = 4_096
"""Limits the time that it takes to invalidate one key, such as a set with many cached membership tests."""
RECENT_MAX = 32_768
"""Remembering this many requests takes 2 MB."""
EVICTION_STEPS_MAX = 16
"""If this many responses in a row are still in use, the new one is not stored."""
OUTDATED = range(-1, 0)
"""The validity period of a listing with changed rows. It is not empty, so that it is true."""


class Dependencies:
    """What a read in progress has seen so far. A scan depends on a prefix, which covers future keys too."""

    def __init__(self) -> None:
        self.keys: set[Key] = set()
        self.prefixes: tuple[bytes, ...] = ()
        self.listing: ListingIndex | None = None
        """If set, it notes the changes under ``prefixes``, and the read stays cacheable."""
        self.is_cacheable = True


class CachedResponse(Struct, gc=False):
    """An encoded Redis reply or HTTP response, or a ``result`` of the service layer."""

    names: tuple[bytes, ...]
    """The names that a client must have the permission to read."""
    encoded: bytes = b""
    """A Redis reply, the body of a listing, or an HTTP response up to the value of its ``Date`` header."""
    after_date: bytes = b""
    """The rest of an HTTP response."""
    metric_labels: tuple[str, str, int] = ("", "", 0)
    """The path, method and status under which an HTTP hit is counted."""
    session_offset: int = 0
    """Where in ``encoded`` an HTTP hit inserts its session token."""
    command_name: str = ""
    """The command under which a Redis hit is counted."""
    result: object = None
    """Decoded rows, which ``service/cached_reads.py`` caches instead of an encoded response."""
    keys: tuple[Key, ...] = ()
    prefixes: tuple[bytes, ...] = ()
    """A change to one of these keys, or to a key with one of these prefixes, invalidates the response."""
    dots: tuple[Dot, ...] = ()
    """The writes that the response shows. A hit adds them to the client's session token."""
    dot_spans: DotSpans | None = None
    """More dots, as a range per writer, if the read covered many rows."""
    valid_period_ms: range | None = None
    """The wall times at which the response is valid, or None if it depends on no TTL."""
    listing: ListingIndex | None = None
    """Set if a hit outside of that period can update the response. It has further dots."""
    size: int = 0
    """Initially the size of ``result``. The cache adds the rest."""
    is_used: bool = False
    """The CLOCK reference bit: set by a hit, and cleared when eviction passes over the response."""


class PrefixTree:
    """A set of non-empty prefixes. Ruling out a key takes one binary search, however many there are.

    The parent of a prefix is the longest other one that it starts with, or else the empty root. No sibling
    starts with another, so a key can only match the last sibling that sorts at or before it.
    """

    def __init__(self) -> None:
        self._children: dict[bytes, list[bytes]] = {b"": []}

    def add(self, prefix: bytes) -> None:
        """Add a prefix that is not in the set."""
        siblings = self._siblings_of(prefix)
        first = bisect_left(siblings, prefix)
        end = bisect_right(siblings, prefix, first, key=lambda sibling: sibling[: len(prefix)])
        self._children[prefix], siblings[first:end] = siblings[first:end], [prefix]

    def remove(self, prefix: bytes) -> None:
        siblings = self._siblings_of(prefix)
        index = bisect_left(siblings, prefix)
        siblings[index : index + 1] = self._children.pop(prefix)

    def prefixes_of(self, keys: Iterable[bytes]) -> set[bytes]:
        """Return the prefixes with which any of ``keys`` starts."""
        return set(self.group_by_prefix(map(Key, keys)))

    def group_by_prefix(self, keys: Iterable[Key]) -> dict[bytes, list[Key]]:
        """Return each of those prefixes with its keys."""
        found: dict[bytes, list[Key]] = {}
        top_level = self._children[b""]
        for key in keys:
            siblings = top_level
            while (index := bisect_right(siblings, key)) and key.startswith(prefix := siblings[index - 1]):
                found.setdefault(prefix, []).append(key)
                siblings = self._children[prefix]
        return found

    def _siblings_of(self, prefix: bytes) -> list[bytes]:
        return self._children[max(self.prefixes_of([prefix[:-1]]), default=b"")]


class ReadCache:
    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.size_bytes = 0
        self.hit_count = 0
        """Front ends count their hits here, and set ``is_used``."""
        self._by_request: OrderedDict[bytes, CachedResponse] = OrderedDict()
        self.find = self._by_request.get
        """Returns the response to a request, or None. Binding ``get`` saves a Python call per read."""
        self._requests_by_key: dict[bytes, dict[bytes, None]] = {}
        self._requests_by_prefix: dict[bytes, dict[bytes, None]] = {}
        self._prefixes = PrefixTree()
        """The keys of ``_requests_by_prefix``."""
        self._reads_in_progress: WeakSet[Dependencies] = WeakSet()
        self._recent_misses: set[int] = set()
        """The hashes of recently missed requests. A collision merely admits a request early."""

    def record_misses(self, requests: Sequence[bytes]) -> Collection[bytes]:
        """Record a miss for each request, and return the requests that are hot enough to cache."""
        hashes, recent = [*map(hash, requests)], self._recent_misses
        hot = (
            () if recent.isdisjoint(hashes) else {request for request in requests if hash(request) in recent}
        )
        if len(recent) >= RECENT_MAX:
            recent.clear()
        recent.update(hashes)
        return hot

    def record_miss(self, request: bytes) -> bool:
        """Record a miss, and return True if the request is hot enough to cache."""
        recent = self._recent_misses
        if hash(request) in recent:
            return True
        if len(recent) >= RECENT_MAX:
            recent.clear()
        recent.add(hash(request))
        return False

    def track(self, read: Dependencies) -> None:
        """Clear ``read.is_cacheable`` as soon as one of its keys changes."""
        self._reads_in_progress.add(read)

    def store(self, request: bytes, cached: CachedResponse) -> None:
        """Cache a response if it fits.

        The response must come from committed rows that have not changed since the read. Otherwise nothing
        would invalidate it.
        """
        if request in self._by_request:
            self._remove(request)
        size = OVERHEAD_BYTES + len(request) + len(cached.encoded) + len(cached.after_date)
        for index, keys in (
            (self._requests_by_key, cached.keys),
            (self._requests_by_prefix, cached.prefixes),
        ):
            for key in keys:
                size += KEY_OVERHEAD_BYTES + len(key)
                dependents = index.get(key, ())
                if len(dependents) >= RESPONSES_PER_KEY_MAX:
                    self._remove(next(iter(dependents)))
        if (listing := cached.listing) is not None:
            listing.request = request
            size += listing.size_bytes + _noted_bytes(listing.changed)
            if listing.changed:
                cached.valid_period_ms = OUTDATED
        cached.size += size + DOT_BYTES * (len(cached.dots) + len(cached.dot_spans or ()))
        if self.size_bytes + cached.size <= self.bytes_max or self._evict_for(cached.size):
            self._by_request[request] = cached
            for key in cached.keys:
                self._requests_by_key.setdefault(key, {})[request] = None
            for prefix in cached.prefixes:
                if prefix not in self._requests_by_prefix:
                    self._prefixes.add(prefix)
                self._requests_by_prefix.setdefault(prefix, {})[request] = None
            self.size_bytes += cached.size

    def invalidate(self, changes: Iterable[RowChange]) -> None:
        """Outdate the responses and the running reads that depend on these rows."""
        has_reads_in_progress = bool(self._reads_in_progress)
        if not self._by_request and not has_reads_in_progress:
            return
        changed = {change.key for change in changes}
        if has_reads_in_progress:
            self._invalidate_reads_in_progress(changed)
        for key in self._requests_by_key.keys() & changed:
            self._remove_outdated(self._requests_by_key.get(key, ()))
        if self._requests_by_prefix:
            for prefix, keys in self._prefixes.group_by_prefix(changed).items():
                self._invalidate_prefix(prefix, keys)

    def update_listing(self, cached: CachedResponse, update: Callable[[], bool]) -> bool:
        """Account for what ``update`` does to a cached listing. Drop it unless that returns True."""
        listing, is_updated = cached.listing, False
        assert listing is not None
        assert self._by_request[listing.request] is cached
        size_before = _listing_bytes(cached, listing) + _noted_bytes(listing.changed)
        try:
            is_updated = update()
        finally:
            if is_updated:
                self._grow(listing.request, cached, _listing_bytes(cached, listing) - size_before)
            else:
                self._remove_outdated([listing.request])
        return is_updated

    def clear(self) -> None:
        for read in self._reads_in_progress:
            read.is_cacheable = False
        self._by_request.clear()
        self._requests_by_key.clear()
        self._requests_by_prefix.clear()
        self._prefixes = PrefixTree()
        self.size_bytes = 0

    def check_invariants(self) -> None:
        assert sum(cached.size for cached in self._by_request.values()) == self.size_bytes <= self.bytes_max
        indexed = {(key, request) for key, requests in self._requests_by_key.items() for request in requests}
        assert indexed == {
            (key, request) for request, cached in self._by_request.items() for key in cached.keys
        }
        prefixes = {prefix for cached in self._by_request.values() for prefix in cached.prefixes}
        assert prefixes == self._requests_by_prefix.keys() == self._prefixes.prefixes_of(prefixes)
        for cached in self._by_request.values():
            if (listing := cached.listing) is not None:
                listing.check_invariants()
                assert cached.size > _listing_bytes(cached, listing) + _noted_bytes(listing.changed)
                assert (cached.valid_period_ms is OUTDATED) == bool(listing.changed)

    def _invalidate_prefix(self, prefix: bytes, keys: list[Key]) -> None:
        noted_bytes = _noted_bytes(keys)
        for request in list(self._requests_by_prefix.get(prefix, ())):
            cached = self._by_request.get(request)
            if cached is None:  # evicted to make room for another listing's changes
                continue
            if cached.listing is not None and cached.listing.note_changes(keys):
                cached.valid_period_ms = OUTDATED
                self._grow(request, cached, noted_bytes)
            else:
                self._remove_outdated([request])

    def _grow(self, request: bytes, cached: CachedResponse, added_bytes: int) -> None:
        """Charge a response for more memory, or less. It may be evicted itself."""
        cached.size += added_bytes
        self.size_bytes += added_bytes
        if self.size_bytes > self.bytes_max and not self._evict_for(0) and request in self._by_request:
            self._remove(request)

    def _invalidate_reads_in_progress(self, changed: set[Key]) -> None:
        in_order = sorted(changed)
        for read in self._reads_in_progress:
            if not read.keys.isdisjoint(changed):
                read.is_cacheable = False
            for prefix in read.prefixes:
                index = bisect_left(in_order, prefix)
                if index < len(in_order) and in_order[index].startswith(prefix):
                    end = bisect_right(in_order, prefix, index, key=lambda key: key[: len(prefix)])
                    if read.listing is None or not read.listing.note_changes(in_order[index:end]):
                        read.is_cacheable = False

    def _remove_outdated(self, requests: Iterable[bytes]) -> None:
        for request in list(requests):
            if not self._remove(request).is_used:  # caching it did not pay, so it must qualify again
                self._recent_misses.discard(hash(request))

    def _evict_for(self, size: int) -> bool:
        """Evict responses to make room for ``size`` bytes. Return False if too few could be evicted."""
        if size > self.bytes_max:
            return False
        chances = EVICTION_STEPS_MAX
        while chances and self.size_bytes + size > self.bytes_max:
            request, oldest = next(iter(self._by_request.items()))
            if oldest.is_used:
                oldest.is_used = False
                chances -= 1
                self._by_request.move_to_end(request)
            else:
                self._remove(request)
        return self.size_bytes + size <= self.bytes_max

    def _remove(self, request: bytes) -> CachedResponse:
        cached = self._by_request.pop(request)
        self.size_bytes -= cached.size
        for key in cached.keys:
            dependents = self._requests_by_key[key]
            del dependents[request]
            if not dependents:
                del self._requests_by_key[key]
        for prefix in cached.prefixes:
            dependents = self._requests_by_prefix[prefix]
            del dependents[request]
            if not dependents:
                del self._requests_by_prefix[prefix]
                self._prefixes.remove(prefix)
        return cached


def _listing_bytes(cached: CachedResponse, listing: ListingIndex) -> int:
    return len(cached.encoded) + len(cached.after_date) + listing.size_bytes


def _noted_bytes(keys: Sequence[Key]) -> int:
    return ROW_BYTES * len(keys) + sum(map(len, keys))
