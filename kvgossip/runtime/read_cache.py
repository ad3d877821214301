"""A cache of the responses to frequent reads, shared by all front ends.

A response is stored under the bytes that identify its request, along with the keys that it depends on
(``service/read_recorder.py``). The engine invalidates a response in the same step that makes a change of such
a key visible, before any client learns of that change. It clears the cache when anything else that responses
depend on changes.

A request is admitted on its second miss within the last ``RECENT_MAX`` misses, so a scan of cold keys stores
nothing. Eviction is CLOCK: a response that was used since the last pass gets a second chance.

Invariant: ``size_bytes`` is the total size of all responses, and at most ``bytes_max``.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Sequence
from weakref import WeakSet

from msgspec import Struct

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Key, Kind, collection_of, element_bounds, is_element
from kvgossip.model.tokens.session_token import DotSpans
from kvgossip.store.interface import RowChange

VALUE_BYTES_MAX = 32 << 10
"""Larger values are not cached, because sending them costs much more than looking them up."""
OVERHEAD_BYTES = 500
KEY_OVERHEAD_BYTES = 300
DOT_BYTES = 130
"""The approximate memory use of the Python objects for a response, and for each of its keys and dots."""
RESPONSES_PER_KEY_MAX = 4_096
"""Limits the time that it takes to invalidate one key, such as a set with many cached membership tests."""
RECENT_MAX = 32_768
"""Remembering this many requests takes 2 MB."""
EVICTION_STEPS_MAX = 16
"""If this many responses in a row are still in use, the new one is not stored."""
_KV = int(Kind.KV)


class Dependencies:
    """The keys that a read in progress has seen so far.

    A scan of a set or map depends on all of its elements, including future ones. That is recorded as a single
    key: the prefix that the keys of those elements share.
    """

    def __init__(self) -> None:
        self.keys: set[Key] = set()
        self.is_cacheable = True

    def add_all_elements(self, collection: Key) -> None:
        elements_prefix, _ = element_bounds(collection)
        self.keys.add(elements_prefix)

    def has_all_elements(self, collection: Key) -> bool:
        elements_prefix, _ = element_bounds(collection)
        return elements_prefix in self.keys


class CachedResponse(Struct, gc=False):
    """An encoded Redis reply or HTTP response, or a ``result`` of the service layer."""

    names: tuple[bytes, ...]
    """The names that a client must have the permission to read."""
    encoded: bytes = b""
    """A whole Redis reply, or an HTTP response up to the value of its ``Date`` header."""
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
    """A change to any of these invalidates the response."""
    dots: tuple[Dot, ...] = ()
    """The writes that the response shows. A hit adds them to the client's session token."""
    dot_spans: DotSpans | None = None
    """More dots, as a range per writer, if a large set or map was read from its index."""
    valid_period_ms: range | None = None
    """The wall times at which the response is valid, or None if it depends on no TTL."""
    size: int = 0
    """Initially the size of ``result``. The cache adds the rest."""
    is_used: bool = False
    """The CLOCK reference bit: set by a hit, and cleared when eviction passes over the response."""


class ReadCache:
    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.size_bytes = 0
        self.hit_count = 0
        """Front ends count their hits here, and set ``is_used``."""
        self._by_request: OrderedDict[bytes, CachedResponse] = OrderedDict()
        self.find = self._by_request.get
        """Returns the response to a request, or None. Binding ``get`` saves a Python call per read."""
        self._requests_by_key: dict[Key, dict[bytes, None]] = {}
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
        for key in cached.keys:
            size += KEY_OVERHEAD_BYTES + len(key)
            dependents = self._requests_by_key.get(key, ())
            if len(dependents) >= RESPONSES_PER_KEY_MAX:
                self._remove(next(iter(dependents)))
        cached.size += size + DOT_BYTES * len(cached.dots)
        if self.size_bytes + cached.size <= self.bytes_max or self._evict_for(cached.size):
            self._by_request[request] = cached
            for key in cached.keys:
                self._requests_by_key.setdefault(key, {})[request] = None
            self.size_bytes += cached.size

    def invalidate(self, changes: Iterable[RowChange]) -> None:
        """Drop the responses that depend on these rows, and keep running reads of them from being cached."""
        has_reads_in_progress = bool(self._reads_in_progress)
        if not self._requests_by_key and not has_reads_in_progress:
            return
        changed = {change.key for change in changes}
        for collection in {collection_of(key) for key in changed if key[0] != _KV and is_element(key)}:
            elements_prefix, _ = element_bounds(collection)
            changed.add(elements_prefix)
        if has_reads_in_progress:
            for read in self._reads_in_progress:
                if not read.keys.isdisjoint(changed):
                    read.is_cacheable = False
        for key in self._requests_by_key.keys() & changed:
            for request in list(self._requests_by_key.get(key, ())):
                if not self._remove(request).is_used:  # caching it did not pay, so it must qualify again
                    self._recent_misses.discard(hash(request))

    def clear(self) -> None:
        for read in self._reads_in_progress:
            read.is_cacheable = False
        self._by_request.clear()
        self._requests_by_key.clear()
        self.size_bytes = 0

    def check_invariants(self) -> None:
        assert sum(cached.size for cached in self._by_request.values()) == self.size_bytes <= self.bytes_max
        indexed = {(key, request) for key, requests in self._requests_by_key.items() for request in requests}
        assert indexed == {
            (key, request) for request, cached in self._by_request.items() for key in cached.keys
        }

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
        return cached
