"""``watch``: a client that follows keys is shown what is there, and then every change.

    GET /v1/kv?watch&prefix=flags/       all keys that begin with flags/
    GET /v1/kv/flags/new-cart?watch      one key
    GET /v1/kv?watch&prefix=flags/&only-new             without what is there at the beginning
    GET /v1/kv?watch&prefix=flags/&wait=30&token=…      what is new, or an empty answer after 30 seconds

The answer is a stream: server-sent events if the client asks for them, else JSON lines. With ``wait`` it is
one JSON document, for clients that cannot read a stream.

* ``put``, ``delete``, ``expire``, and for ``mv`` keys with several values ``conflict``: what a key holds now.
* ``present``: the client holds what this node holds. ``mark``: the same, while nothing happens.
* ``reset``: drop everything that came before, and why.
* ``end``: the node stops or has become incomplete, or the account lost the right to read this.

Each event has a token. A client that comes back sends the last one, to any node, as ``token`` or as
``Last-Event-ID``. It is then shown what it has not seen (``node/watches/cursor.py``). What came since the last
mark may be shown again.

A large value is encoded once, and all its watchers send the same buffer. Their steps share one time slice and
one memory budget (``runtime/stream_budget.py``).

Source: WHATWG HTML, "Server-sent events".
"""

import asyncio
import json
from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple

from kvgossip.api.http.errors import problem_of
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag, read_seconds
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Json, Response
from kvgossip.api.keys.items import NAMES, describe_with_values, names_of
from kvgossip.api.keys.json_lines import LINES_MEDIA
from kvgossip.api.streaming_response import EVENTS_MEDIA, RETRY, Stream, coming_back, wants_events
from kvgossip.errors import StoreError, TokenError
from kvgossip.model.causality.hlc import format_stamp
from kvgossip.model.ids import COLLECTIONS, Key, Kind, kind_of, make_element, name_of
from kvgossip.node.watches.cursor import Target
from kvgossip.runtime.member_feed import EndReason
from kvgossip.runtime.node import Node
from kvgossip.service import watch as watching
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError
from kvgossip.service.watch import Event, Watcher

PARAMETERS = ("watch", "wait", "token", "only-new", "keys")
"""Those that a single key takes. Many keys take a prefix, too."""
WAIT_S_MAX = 300
PAGE_BYTES_MAX = 4 << 20
"""An answer to a client that waits ends once it has this many bytes."""
WHOLE_PAGE_BYTES_MAX = 64 << 10
"""A larger one is sent in chunks."""
SHARED_BYTES_MIN = 4 << 10
"""The event of a smaller value is cheaper to encode than to share."""
PIECE_BYTES = 16 << 10
"""The most that one watch copies for its own connection."""
_BEGINNING = b'{"event": "'
_PAGE_HEADERS = {"Content-Type": "application/json", "Cache-Control": "no-store"}


class _Event(NamedTuple):
    """``fields`` is its JSON object without the token and the closing brace. Other watches may share it."""

    fields: bytes
    token: str | None

    @staticmethod
    def of(fields: dict[str, Json], token: str | None) -> "_Event":
        return _Event(_encode_fields(fields), token)

    @property
    def name(self) -> bytes:
        """The value of ``event``, which is the first field."""
        return self.fields[len(_BEGINNING) : self.fields.index(b'"', len(_BEGINNING))]

    def as_json(self, end: bytes = b"") -> tuple[bytes, bytes]:
        token = b"" if self.token is None else b', "token": %b' % json.dumps(self.token).encode()
        return self.fields, b"%b}%b" % (token, end)


class _Source:
    """Encodes the events of one watch."""

    def __init__(self, node: Node, watcher: Watcher, *, keys_only: bool) -> None:
        self.node = node
        self.watcher = watcher
        self._keys_only = keys_only

    async def next(self, timeout_s: float) -> list[_Event] | None:
        events = await self.watcher.next_events(timeout_s)
        return None if events is None else [_Event(self._encode(event), event.token) for event in events]

    def _encode(self, event: Event) -> bytes:
        def encode() -> bytes:
            return _encode_fields(self._describe(event))

        view = event.view
        if self._keys_only or view is None or view.size < SHARED_BYTES_MIN:
            return encode()
        expiries = tuple(value.expires_ms for value in view.values)  # a version does not cover a reset TTL
        return self.node.streams.share((view.key, view.version, event.stamp, view.end, expiries), encode)

    def _describe(self, event: Event) -> dict[str, Json]:
        fields: dict[str, Json] = {"event": event.name}
        view = event.view
        if view is None:
            return fields | {"reason": event.reason} if event.reason else fields
        if view.value is not None and not self._keys_only:
            fields |= describe_with_values(self.node.secret, view)
        else:
            fields |= names_of(view.key)
            if view.entry is not None and view.key[0] not in COLLECTIONS:
                fields["etag"] = f'"{view.version}"'
        return fields if event.stamp is None else fields | {"stamp": format_stamp(event.stamp)}


def is_wanted(query: Query, also: Collection[str] = ()) -> bool:
    """True if the client wants to follow keys.

    ``also``: what the query may have besides. Raises ``ProblemError`` (400) for a parameter that would be
    ignored.
    """
    if read_flag(query, "watch"):
        unused = [name for name in query if name not in (*PARAMETERS, "prefix", "values", *also)]
        if unused:
            detail = (
                f"{unused[0]} applies only to listings; a watch accepts prefix, keys, only-new, wait and"
                " token"
            )
            raise ProblemError(Problem.BAD_PARAMETER, detail)
        return True
    for name in ("wait", "token", "only-new"):
        if name in query:
            detail = f"{name} applies only to watches; send watch&{name}{query[name] and f'={query[name]}'}"
            raise ProblemError(Problem.BAD_PARAMETER, detail)
    return False


async def answer(caller: Caller, request: Request, key: Key, query: Query, is_prefix: bool) -> Response:
    """Watch a key, a set or a map, or the keys that start with ``key``.

    Raises 503 if the node is not ready or has too many watches, and ``TokenError``.
    """
    await caller.node.streams.turns.take()  # after a restart, all watchers come back at once
    wait_s, keys_only = (
        read_seconds(query, "wait", default=None, at_most=WAIT_S_MAX),
        read_flag(query, "keys"),
    )
    connection = request.connection
    with coming_back(request):
        watcher = _open(caller, request, _read_target(caller, key, query, is_prefix), query)
    try:
        with coming_back(request):
            if not connection.begin_watch(partial(watcher.end, EndReason.GONE)):
                raise ProblemError(
                    Problem.TOO_MANY_WATCHES,
                    f"the limit of {connection.watches_max} watches has been reached; try another node, or"
                    " raise this node's open file limit",
                )
        source = _Source(caller.node, watcher, keys_only=keys_only)
        return await (_stream(request, source) if wait_s is None else _wait(request, source, wait_s))
    finally:
        watcher.close()
        connection.end_watch()


def _read_target(caller: Caller, key: Key, query: Query, is_prefix: bool) -> Target:
    kind = kind_of(key)
    if is_prefix:
        return watching.keys_target(caller, (kind,), name_of(key))
    if kind in (Kind.KV, Kind.MV):
        return watching.key_target(caller, key)
    if NAMES[kind] in query:
        return watching.key_target(caller, make_element(key, query[NAMES[kind]].encode()), key)
    return watching.elements_target(caller, key, query.get("prefix", "").encode())


def _open(caller: Caller, request: Request, target: Target, query: Query) -> Watcher:
    token = request.headers.get("Last-Event-ID") or query.get("token", "")
    try:
        return Watcher(caller, target, token=token, only_new=read_flag(query, "only-new"))
    except TokenError:
        if "Last-Event-ID" not in request.headers:
            raise
        return Watcher(caller, target, must_reset=True)  # a browser would send it again and again


async def _stream(request: Request, source: _Source) -> Response:
    """Everything, until the client goes."""
    is_lines = not wants_events(request)
    headers = {
        "Content-Type": LINES_MEDIA if is_lines else EVENTS_MEDIA,
        "Cache-Control": "no-store",
        "Vary": "Accept",
    }
    encode: Callable[[_Event], tuple[bytes, ...]] = _encode_line if is_lines else _EventEncoder().encode
    watcher, stream = source.watcher, Stream(source.node, 200, headers)
    stream.force_close()  # the connection ends with the stream
    await stream.prepare(request)
    if request.method == "HEAD":
        return stream
    if not is_lines:
        await stream.write(b": watching\n" + RETRY)

    async def send(events: list[_Event]) -> None:
        await stream.write_buffers([buffer for event in events for buffer in encode(event)], PIECE_BYTES)

    try:
        while watcher.ended is None:
            events = await source.next(watching.HEARTBEAT_S)
            if events is not None:
                await send(events)
                events.clear()  # or an idle watch would keep its last value
            elif watcher.ended is None:
                await send([_Event.of({"event": "mark"}, watcher.heartbeat().token)])
    except (StoreError, OperationError) as error:
        problem = problem_of(error, what="a watch").document
        await send([_Event.of({"event": "end", "problem": problem}, watcher.token)])
    else:
        await send([_Event.of({"event": "end", "reason": watcher.ended.value}, watcher.token)])
    await stream.write_eof()
    return stream


async def _wait(request: Request, source: _Source, wait_s: float) -> Response:
    """What is new, as soon as something is. At first that is whatever is there, unless the client has it."""
    until_s = asyncio.get_running_loop().time() + wait_s
    watcher, page = source.watcher, _Page(source.node, request)
    has_news = not (watcher.token or watcher.only_new)
    while page.size < PAGE_BYTES_MAX and not (has_news and watcher.is_present):
        left_s = 0.0 if has_news else until_s - asyncio.get_running_loop().time()
        try:
            events = await source.next(max(left_s, 0.0))
        except (StoreError, OperationError):
            if not request.has_answer:
                raise
            watcher.is_present = False  # the page ends here, and the next request meets the error
            break
        if events is None:
            break
        await page.add(events)
        events.clear()
        has_news = has_news or bool(page.size)
    return await page.end({"token": watcher.heartbeat().token, "present": watcher.is_present})


class _Page:
    """The response to a long poll. It becomes a stream once it is large, so that it can share its values."""

    def __init__(self, node: Node, request: Request) -> None:
        self.size = 0
        self._node = node
        self._request = request
        self._buffers: list[bytes] = []
        self._stream: Stream | None = None

    async def add(self, events: list[_Event]) -> None:
        for event in events:
            if event.name != b"present":
                fields, end = event.as_json()
                self._buffers += (b", " if self.size else b"", fields, end)
                self.size += len(fields) + len(end)
        if self.size > WHOLE_PAGE_BYTES_MAX:
            if self._stream is None:
                self._stream = Stream(self._node, 200, _PAGE_HEADERS)
                self._buffers.insert(0, b'{"events": [')
                await self._stream.prepare(self._request)
            await self._stream.write_buffers(self._buffers, PIECE_BYTES)
            self._buffers = []

    async def end(self, summary: dict[str, Json]) -> Response:
        fields = json.dumps(summary).encode()[1:-1]
        if self._stream is None:
            return Answer(200, _PAGE_HEADERS, b'{%b, "events": [%b]}\n' % (fields, b"".join(self._buffers)))
        await self._stream.write(b"], %b}\n" % fields)
        await self._stream.write_eof()
        return self._stream


def _encode_fields(fields: dict[str, Json]) -> bytes:
    return json.dumps({"event": fields["event"], **fields})[:-1].encode()


def _encode_line(event: _Event) -> tuple[bytes, ...]:
    return event.as_json(b"\n")


class _EventEncoder:
    """Server-sent events. A client keeps the last id, so only another one is sent."""

    def __init__(self) -> None:
        self._token = ""

    def encode(self, event: _Event) -> tuple[bytes, ...]:
        """The JSON is one line: line breaks occur only in strings, where they are escaped."""
        token = event.token or ""
        id_ = b"" if token == self._token else b"id: %b\n" % token.encode()
        self._token = token
        return b"%bevent: %b\ndata: " % (id_, event.name), event.fields, b"}\n\n"
