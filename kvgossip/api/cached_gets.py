"""Serves GETs of frequently read ``kv`` keys, sets and maps from the read cache, without parsing the request.

Responses are cached by request line. A hit requires exactly such a line, followed by headers that were parsed
earlier and do not affect the response. The cache is filled with the responses of the fast path for keys and
of the router for sets and maps, so a hit matches them byte for byte.

Only hot requests are cached. A response is stored without its date and session token, and a hit inserts the
current ones.
"""

import re
from collections.abc import Callable, Collection, Sequence
from time import time

from msgspec import Struct

from kvgossip.api.http.query import decode_name
from kvgossip.api.http.request import FastPathHeaders, Request, RequestHead
from kvgossip.api.http.response import BufferedResponse, http_date, keep_alive_lines
from kvgossip.api.http.session import SESSION_HEADER
from kvgossip.api.http_server.head_parser import HEAD_TERMINATOR
from kvgossip.api.http_server.header_validation import CACHED_HEADS_MAX, HeadCache
from kvgossip.api.keys.items import JSON_LINES_TYPE
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import NO_CONDITION
from kvgossip.runtime.node import Node
from kvgossip.runtime.read_cache import VALUE_BYTES_MAX, CachedResponse
from kvgossip.service.cached_reads import accept_hit
from kvgossip.service.caller import Caller
from kvgossip.service.read_recorder import ReadRecorder

_SESSION = f"\r\n{SESSION_HEADER}: ".encode()
_DATE = b"\r\nDate: "
_STATUSES = (200, 204, 404)
_COLLECTION_TARGET = re.compile(
    r"(?P<path>/v1/(?:map|set)/)(?P<name>[^?]++)"
    r"(?>[?&](?:field|member|count|sum|prefix|limit)(?:=[^&]*+)?)*+"
)
"""A read of a set or map that neither waits nor watches."""


class HotKeys(Struct, gc=False):
    """The keys in a batch of reads whose responses should be cached."""

    keys: Collection[bytes]
    wall_ms: int
    """A time just before the read. A response is not cached if its value has expired since then."""


class CachedGets:
    """Stores and replays encoded GET responses.

    ``find_caller`` identifies the caller from the headers and client address, or returns None if it cannot.
    """

    def __init__(
        self, node: Node, head_cache: HeadCache, find_caller: Callable[[FastPathHeaders, str], Caller | None]
    ) -> None:
        self._node = node
        self._cache = node.read_cache
        self._head_cache = head_cache
        self._find_caller = find_caller
        self._requests = node.measures.requests
        self._eligible_headers: dict[bytes, tuple[FastPathHeaders, bool]] = {}
        """Maps raw header blocks that allow a hit to their parsed form and whether to check the caller."""
        node.accounts.on_required(self._eligible_headers.clear)
        self._date_second = 0.0
        self._date = b""

    def respond(self, cached: CachedResponse, rest: bytes, client: str) -> bytes | None:
        """Return the response to a request line that is cached, if the ``rest`` of the request allows it.

        ``rest`` is everything received after the request line. None means that the request must be parsed.
        """
        eligible = self._eligible_headers.get(rest) or self._check_headers(rest)
        if eligible is None:
            return None
        headers, must_check_caller = eligible
        before_date = cached.encoded
        # Most hits need no checks. Accounts, TLS, a session or a value with a TTL require them.
        if must_check_caller or cached.valid_period_ms:
            caller = self._find_caller(headers, client)
            if caller is None or not accept_hit(caller, cached):
                return None
            if caller.has_session:
                # Put the token where the fast path does: before the headers that it adds last.
                offset = before_date.rindex(
                    b"\r\nVary:" if self._node.allowed_origins else b"\r\nCache-Control:"
                )
                before_date = b"".join(
                    (before_date[:offset], _SESSION, caller.token().encode(), before_date[offset:])
                )
        # Format the date once per second, and again if the clock was set back.
        if not 0.0 <= time() - self._date_second < 1.0:
            self._date_second, self._date = time() // 1, http_date().encode()
        cached.is_used = True
        self._cache.hit_count += 1
        self._requests[cached.metric_labels] += 1
        return self._date.join((before_date, cached.after_date))

    def find_hot_keys(self, keys: Sequence[Key]) -> HotKeys | None:
        """Count a miss for each key, and return the hot ones, if any. Call it before reading them."""
        hot_keys = self._cache.record_misses(keys)
        return HotKeys(hot_keys, self._wall_ms()) if hot_keys else None

    def store(self, target: bytes, view: View, status: int, response: bytes, *, wall_ms: int) -> None:
        """Cache the fast path's response to an unconditional GET."""
        if view.key[0] == Kind.KV and (view.value is None or len(view.value.body) <= VALUE_BYTES_MAX):
            recorder = ReadRecorder(self._node, wall_ms)
            recorder.record_row(view.key, view.entry)
            recorder.record_dots(view.dots())
            recorder.store(
                _request_line(target), _to_cached_response(response, "/v1/kv/", name_of(view.key), status)
            )

    def begin_routed(self, request: Request) -> bool:
        """Start recording a frequent read of a set or map. If True, pass its response to ``store_routed``."""
        if request.method != "GET" or not _COLLECTION_TARGET.fullmatch(request.raw_path):
            return False
        headers = _cacheable_headers(request.head)
        if headers is None or not self._cache.record_miss(_request_line(request.target)):
            return False
        request.recorder = ReadRecorder(self._node, self._wall_ms())
        request.recorder.track_commits()
        return True

    def store_routed(self, request: Request, response: BufferedResponse) -> None:
        if response.status not in _STATUSES or response.must_close or response.body_bytes > VALUE_BYTES_MAX:
            return
        target = _COLLECTION_TARGET.fullmatch(request.raw_path)
        assert target is not None
        assert request.recorder is not None
        encoded = response.encode(
            is_head=False, connection=keep_alive_lines(request.connection.idle_timeout_s)
        )
        cached = _to_cached_response(encoded, target["path"], decode_name(target["name"]), response.status)
        request.recorder.store(_request_line(request.target), cached)

    def _wall_ms(self) -> int:
        return self._node.replica.wall_ms(self._node.now())

    def _check_headers(self, rest: bytes) -> tuple[FastPathHeaders, bool] | None:
        """Return and remember the ``_eligible_headers`` entry for ``rest``, or None if it rules out a hit."""
        if not rest.endswith(HEAD_TERMINATOR):
            return None
        head = self._head_cache.find(rest[: -len(HEAD_TERMINATOR)])
        headers = None if head is None else _cacheable_headers(head)
        if headers is None:
            return None
        if len(self._eligible_headers) >= CACHED_HEADS_MAX:
            self._eligible_headers.clear()
        # With accounts the credentials must be checked, and with TLS the host name.
        has_access_checks = self._node.guard is not None or self._node.settings.tls_cert is not None
        must_check_caller = has_access_checks or bool(headers.session)
        eligible = self._eligible_headers[rest] = (headers, must_check_caller)
        return eligible


def _cacheable_headers(head: RequestHead) -> FastPathHeaders | None:
    """Return the parsed headers, or None if any of them may affect the response."""
    headers = head.fast_path_headers
    if head.has_body or headers is None or headers.condition is not NO_CONDITION:
        return None
    return None if JSON_LINES_TYPE in head.headers.get("Accept", "").lower() else headers


def _request_line(target: bytes) -> bytes:
    return b"GET %b HTTP/1.1" % target


def _to_cached_response(response: bytes, path: str, name: bytes, status: int) -> CachedResponse:
    """Split an encoded response at its date, and remove its session token."""
    end = response.index(HEAD_TERMINATOR)
    date_offset = response.rindex(_DATE, 0, end) + len(_DATE)
    before_date = response[:date_offset]
    session_start = before_date.find(_SESSION)
    if session_start >= 0:
        session_end = before_date.index(b"\r\n", session_start + len(_SESSION))
        before_date = before_date[:session_start] + before_date[session_end:]
    return CachedResponse((name,), before_date, response[end:], (path, "GET", status))
