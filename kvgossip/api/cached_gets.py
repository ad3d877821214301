"""Answers a GET of a hot ``kv`` key from the read cache, as soon as it arrives and without parsing it.

Responses are stored by request line. A hit needs bytes that are exactly such a line, followed by headers that
were parsed before and that leave the response unchanged. The fast path (``api/fast_path.py``) fills the
cache and answers the misses, so a hit equals its response byte for byte.
"""

from collections.abc import Callable
from time import time

from kvgossip.api.http.head import PlainHead
from kvgossip.api.http.response import date
from kvgossip.api.http_server.head_parser import END
from kvgossip.api.http_server.header_validation import HEADS_KEPT_MAX, Heads
from kvgossip.api.session import HEADER
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import NO_CONDITION
from kvgossip.runtime.node import Node
from kvgossip.runtime.read_cache import Cached
from kvgossip.service.cached_reads import is_cacheable, take_hit
from kvgossip.service.caller import Caller

_SESSION = f"\r\n{HEADER}: ".encode()
_LABELS = {status: ("/v1/kv/", "GET", status) for status in (200, 404)}


class CachedGets:
    """``find_caller`` returns the caller for some headers and an address, or None if it cannot tell."""

    def __init__(
        self, node: Node, heads: Heads, find_caller: Callable[[PlainHead, str], Caller | None]
    ) -> None:
        self._node = node
        self._cache = node.read_cache
        self._heads = heads
        self._find_caller = find_caller
        self._requests = node.measures.requests
        self._usable: dict[bytes, tuple[PlainHead, bool]] = {}
        """What follows the request line of a hit, and whether its caller needs checks."""
        self._second = 0.0
        self._date = b""

    def answer(self, cached: Cached, rest: bytes, client: str) -> bytes | None:
        """Return the response to a request line that is cached, if the ``rest`` of the request allows it."""
        usable = self._usable.get(rest) or self._examine(rest)
        if usable is None:
            return None
        head = cached.head
        if usable[1] or cached.expires_ms:
            caller = self._find_caller(usable[0], client)
            if caller is None or not take_hit(caller, cached):
                return None
            if caller.has_session:
                at = head.index(b"\r\nVary:" if self._node.allowed_origins else b"\r\nCache-Control:")
                head = b"".join((head[:at], _SESSION, caller.token().encode(), head[at:]))
        if not 0.0 <= time() - self._second < 1.0:
            self._second, self._date = time() // 1, date().encode()
        cached.is_used = True
        self._cache.hit_count += 1
        self._requests[cached.label] += 1
        return self._date.join((head, cached.tail))

    def store(self, target: bytes, view: View, status: int, response: bytes) -> None:
        """Keep the response to an unconditional GET, as it is for a client without a session."""
        if is_cacheable(self._node, view):
            end = response.index(END)
            head = response[: response.rindex(b"\r\nDate: ", 0, end) + len(b"\r\nDate: ")]
            if (at := head.find(_SESSION)) >= 0:
                head = head[:at] + head[head.index(b"\r\n", at + 2) :]
            expires_ms = 0 if view.value is None else view.value.expires_ms
            cached = Cached(view.key, head, response[end:], _LABELS[status], view.dots(), expires_ms)
            self._cache.store(b"GET %b HTTP/1.1" % target, cached)

    def _examine(self, rest: bytes) -> tuple[PlainHead, bool] | None:
        head = self._heads.find(rest[: -len(END)]) if rest.endswith(END) else None
        if head is None or head.has_body or head.plain is None or head.plain.condition is not NO_CONDITION:
            return None
        if len(self._usable) >= HEADS_KEPT_MAX:
            self._usable.clear()
        is_guarded = self._node.guard is not None or self._node.settings.tls_cert is not None
        usable = self._usable[rest] = head.plain, is_guarded or bool(head.plain.session)
        return usable
