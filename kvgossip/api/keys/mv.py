"""``/v1/mv/{key}``: multi-value registers, which keep siblings until a client resolves them.

A key has three *representations*: a single raw value, or all siblings as JSON or as multipart. By default,
one value is returned raw, and several as a JSON array with status 300.

Responses carry the causal context in ``Kv-Context``. The client sends it with its next request for the key,
including reads. Errors that return no values (409, 412, 413) echo the client's context, if any, because a
newer context would let its next write replace values that it has not seen.

Sources: RFC 9110, sections 12.5.1 (``Accept``) and 8.8.3 (ETag).
"""

import re
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum
from secrets import token_hex
from typing import NamedTuple

from msgspec import json

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json, Response, format_headers, json_response
from kvgossip.api.keys import writes
from kvgossip.api.keys.kv import not_found
from kvgossip.api.keys.writes import is_not_modified, read_condition
from kvgossip.api.streaming_response import StreamingResponse
from kvgossip.model.causality.hlc import format_timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_identity import ClusterSecret
from kvgossip.model.crdt.mv_register import Sibling
from kvgossip.model.crdt.value import DEFAULT_CONTENT_TYPE, Value
from kvgossip.model.ids import Key, format_id
from kvgossip.model.tokens.causal_context import decode_context, encode_context
from kvgossip.replica.reads.view import View, response_content_type
from kvgossip.replica.writes.operations import NO_CONDITION, Condition
from kvgossip.runtime.node import Node
from kvgossip.service import large_reads
from kvgossip.service.caller import Caller

CLOCK_PARAMETER = "clock"
CACHE_HEADERS = {"Vary": "Accept, Kv-Context", "Cache-Control": "private, no-cache"}
"""A response contains one client's causal context, so caches must not share it."""
CACHED_CONTEXTS_MAX = 1_024
CACHED_CONTEXT_CHARS_MAX = 1_024
"""Limits of the context cache, which keep it within 2 MiB including keys."""
_CONTEXT_CACHE: dict[tuple[bytes, Key, str], str] = {}
"""Encoded causal contexts by cluster secret, key and version."""


async def get(caller: Caller, request: Request, key: Key, query: Query) -> Response:
    view = await large_reads.read(caller, key)
    if read_flag(query, CLOCK_PARAMETER):
        return _clock_response(caller, view)
    response = build_get_response(caller.node.secret, request, view, read_condition(request.headers))
    return (
        response
        if isinstance(response, BufferedResponse)
        else await _stream_siblings(caller.node, request, response, view.size)
    )


def build_get_response(
    secret: ClusterSecret, request: Request, view: View, condition: Condition
) -> BufferedResponse | StreamedSiblings:
    """Return the response to a GET or HEAD. Raises ``ProblemError`` or ``ContextError``."""
    client_context = request.headers.get("Kv-Context")
    value = view.value
    headers = _context_headers(secret, view.key, view.context, view.version, client_context) | CACHE_HEADERS
    if value is None:
        return not_found(view, format_headers(headers))
    types = [response_content_type(sibling.value) for sibling in view.siblings if sibling.value is not None]
    representation = _choose_representation(request, types)
    tag = etag_of(view.version, representation, is_single=len(types) == 1)
    headers |= {"ETag": f'"{tag}"', "Kv-Stamp": format_timestamp(view.timestamp), "Kv-Dot": str(view.dot)}
    if len(types) == 1 and value.expires_ms:
        headers["Kv-Expires"] = str(value.expires_ms)
    if condition is not NO_CONDITION:
        try:
            if is_not_modified(_read_condition_for_etag(condition, view.version, tag), view.version):
                return BufferedResponse(304, headers)
        except ProblemError as error:
            error.headers = _context_headers(secret, view.key, None, "", client_context)
            raise
    if representation is not Representation.RAW:
        return _siblings_response(view.siblings, representation, headers)
    headers["Content-Type"] = types[0]
    return BufferedResponse(200, headers, value.body)


def _clock_response(caller: Caller, view: View) -> BufferedResponse:
    """Return the key's version vector, without a context, because the client is not shown the values.

    The counters are text, because after a restart they exceed the integers of JavaScript.
    """
    if view.context is None:
        return not_found(view)
    names = caller.writer_names()
    counters, cloud = dict(view.context.vector), view.context.cloud
    writers = sorted(view.context.intervals, key=lambda each: (each not in names, names.get(each), each))
    clock: list[Json] = [
        {
            "node": names.get(writer),
            "writer": format_id(writer),
            "counter": str(counters.get(writer, 0)),
            "ranges": [f"{first}-{last}" for owner, first, last in cloud if owner == writer],
        }
        for writer in writers
    ]
    return json_response({"clock": clock})


async def put(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    context = read_context(caller.node.secret, request, key)
    return await writes.put(
        caller, request, key, query, write_condition(read_condition(request.headers)), context
    )


async def delete(caller: Caller, request: Request, key: Key, query: Query) -> BufferedResponse:
    context = read_context(caller.node.secret, request, key)
    return await writes.delete(
        caller, request, key, write_condition(read_condition(request.headers)), context
    )


def read_context(secret: ClusterSecret, request: Request, key: Key) -> VersionVector | None:
    """Decode the request's causal context, if it has one. Raises ``ContextError``."""
    text = request.headers.get("Kv-Context")
    return None if text is None else decode_context(secret, key, text)


def _context_headers(
    secret: ClusterSecret,
    key: Key,
    version_vector: VersionVector | None,
    version: str,
    client_context: str | None,
) -> dict[str, str]:
    """Return ``Kv-Context``: the entry's version vector joined with the client's context.

    Recent contexts are cached, because a version is usually read more than once and most clients send back
    the context that came with it. Raises ``ContextError``.

    Without a ``version_vector``, the client's context is only validated and echoed. The join keeps a read at
    a lagging node from dropping what the client has seen elsewhere.
    """
    if version_vector is None:
        if client_context is None:
            return {}
        return {"Kv-Context": encode_context(secret, key, decode_context(secret, key, client_context))}
    cache_key = secret.context_key, key, version
    text = _CONTEXT_CACHE.get(cache_key)
    if text is None:
        text = encode_context(secret, key, version_vector)
        if len(text) <= CACHED_CONTEXT_CHARS_MAX:
            if len(_CONTEXT_CACHE) >= CACHED_CONTEXTS_MAX:
                _CONTEXT_CACHE.clear()
            _CONTEXT_CACHE[cache_key] = text
    if (
        client_context is not None
        and client_context != text
        and (merged := version_vector.join(decode_context(secret, key, client_context))) is not version_vector
    ):
        text = encode_context(secret, key, merged)
    return {"Kv-Context": text}


# -- representations and their ETags


JSON = "application/json"
MULTIPART = "multipart/mixed"

_QUALITY = re.compile(r"0(\.[0-9]{0,3})?|1(\.0{0,3})?")


class Representation(Enum):
    """A response format. The highest value wins a tie."""

    RAW = 1
    MULTIPART = 2
    JSON = 3


_SUFFIXES = {Representation.RAW: "", Representation.JSON: "-json", Representation.MULTIPART: "-multipart"}


def _choose_representation(request: Request, content_types: list[str]) -> Representation:
    """Choose a format, given the content types of the live siblings. Raises ``ProblemError`` (406).

    An explicit type in ``Accept`` beats a wildcard match, so ``application/json`` always selects the list,
    even for one value. Media type parameters other than q are ignored.
    """
    is_single = len(content_types) == 1
    default = Representation.RAW if is_single else Representation.JSON
    lines = request.headers.getall("Accept", [])
    if not lines or lines == ["*/*"]:
        return default
    # The media type of each format that the node can produce for this key.
    offers = {Representation.JSON: JSON, Representation.MULTIPART: MULTIPART}
    if is_single:
        offers[Representation.RAW] = content_types[0].partition(";")[0].strip().lower()
    ranges = dict(_parse_accept(",".join(lines)))
    ranked = [
        (*_score(ranges, offer, is_default=representation is default), representation.value)
        for representation, offer in offers.items()
    ]
    quality, _, chosen = max(ranked)
    if quality == 0:
        raise ProblemError(
            Problem.NOT_ACCEPTABLE,
            f"the Accept header must allow one of {', '.join(sorted(set(offers.values())))}, or be */*",
            headers={"Vary": "Accept"},
        )
    return Representation(chosen)


def _score(ranges: dict[str, float], offer: str, *, is_default: bool) -> tuple[float, int]:
    """Return the quality and specificity with which ``Accept`` matches ``offer``.

    Specificity is 2 for an exact match, 1 for a wildcard match of the default format, and 0 otherwise.
    """
    for media_range, specificity in (
        (offer, 2),
        (offer.partition("/")[0] + "/*", int(is_default)),
        ("*/*", int(is_default)),
    ):
        if media_range in ranges:
            return ranges[media_range], specificity
    return 0.0, 0


def _parse_accept(text: str) -> Iterator[tuple[str, float]]:
    """Yield media ranges with their quality values. A malformed range matches nothing."""
    for member in text.split(","):
        media, *parameters = (part.strip().lower() for part in member.split(";"))
        quality = 1.0
        for parameter in parameters:
            name, _, value = parameter.partition("=")
            if name.strip() == "q":
                quality = float(value) if _QUALITY.fullmatch(value.strip()) else 0.0
        if "/" in media:
            yield media, quality


def etag_of(version: str, representation: Representation, *, is_single: bool) -> str:
    """Return the unquoted ETag of a representation. ``is_single`` means that the key has one value.

    Each representation has its own ETag, so that caches cannot confuse them. The default one uses the entry's
    version, and the others add a suffix. Multipart responses with equal ETags differ only in their boundary.
    """
    is_default = representation is (Representation.RAW if is_single else Representation.JSON)
    return version if is_default else version + _SUFFIXES[representation]


def write_condition(condition: Condition) -> Condition:
    """Translate the ETags in a write's precondition to versions. Those of any representation match."""
    if condition is NO_CONDITION:
        return condition
    return Condition(_strip_suffixes(condition.if_match), _strip_suffixes(condition.if_none_match))


def _read_condition_for_etag(condition: Condition, version: str, tag: str) -> Condition:
    """Translate the ETags in a read's precondition to versions. ``tag`` is the ETag of the response.

    ``If-Match`` accepts the ETag of any representation. ``If-None-Match`` validates a cached copy, so only
    ``tag`` matches.
    """
    if condition is NO_CONDITION:
        return condition
    cached = condition.if_none_match
    if cached is not None and cached != ("*",):
        cached = (version,) if tag in cached else ()
    return Condition(_strip_suffixes(condition.if_match), cached)


def _strip_suffixes(tags: tuple[str, ...] | None) -> tuple[str, ...] | None:
    return None if tags is None else tuple(_strip_suffix(tag) for tag in tags)


def _strip_suffix(tag: str) -> str:
    for suffix in _SUFFIXES.values():
        if suffix and tag.endswith(suffix):
            return tag.removesuffix(suffix)
    return tag


# -- lists of siblings


BUFFERED_BYTES_MAX = 64 << 10
"""Larger siblings are streamed, because merges can accumulate more data than fits in memory twice."""


class StreamedSiblings(NamedTuple):
    """A response that is too large to buffer, with a lazily encoded body."""

    status: int
    headers: Mapping[str, str]
    body: Iterator[bytes]


def _siblings_response(
    siblings: tuple[Sibling, ...], representation: Representation, headers: Mapping[str, str]
) -> BufferedResponse | StreamedSiblings:
    """Build a response that lists the siblings, with status 200 for one value and 300 for several."""
    status = 300 if len(siblings) > 1 else 200
    if representation is Representation.JSON:
        content_type = JSON
        body = _encode_json_array(siblings)
    else:
        boundary = token_hex(16)  # unpredictable, so no value can contain it
        content_type = f"{MULTIPART}; boundary={boundary}"
        body = _encode_multipart(siblings, boundary)
    headers = {**headers, "Content-Type": content_type}
    if sum(len(_value_of(sibling).body) for sibling in siblings) > BUFFERED_BYTES_MAX:
        return StreamedSiblings(status, headers, body)
    return BufferedResponse(status, headers, b"".join(body))


async def _stream_siblings(node: Node, request: Request, streamed: StreamedSiblings, size: int) -> Response:
    """Send siblings whose values have ``size`` bytes, which count against the budget meanwhile."""
    response = StreamingResponse(node, request, streamed.status, streamed.headers)
    with node.streams.reserve((), request.connection.abort, copied_bytes=3 * size):  # and two encodings
        await response.prepare()
        if request.method != "HEAD":
            for chunk in streamed.body:
                await response.write(chunk)
            await response.write_eof()
    return response


def sibling_json(sibling: Sibling) -> dict[str, Json]:
    value = _value_of(sibling)
    document: dict[str, Json] = {
        "value": b64encode(value.body).decode(),
        "type": value.content_type or DEFAULT_CONTENT_TYPE,
        "dot": str(sibling.dot),
        "stamp": format_timestamp(sibling.timestamp),
    }
    return document | ({"expires_ms": value.expires_ms} if value.expires_ms else {})


def _encode_json_array(siblings: tuple[Sibling, ...]) -> Iterator[bytes]:
    """Yield one line per sibling. ``value`` is always Base64, so a value in UTF-8 is repeated as ``text``."""
    opening = b"[\n"
    for sibling in siblings:
        document = sibling_json(sibling)
        with suppress(UnicodeDecodeError):
            document = {"text": _value_of(sibling).body.decode(), **document}
        yield opening + json.format(json.encode(document), indent=0)
        opening = b",\n"
    yield b"\n]\n"


def _encode_multipart(siblings: tuple[Sibling, ...], boundary: str) -> Iterator[bytes]:
    for sibling in siblings:
        value = _value_of(sibling)
        headers = {
            "Content-Type": value.content_type or DEFAULT_CONTENT_TYPE,
            "Kv-Stamp": format_timestamp(sibling.timestamp),
            "Kv-Dot": str(sibling.dot),
            **({"Kv-Expires": str(value.expires_ms)} if value.expires_ms else {}),
        }
        head = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
        yield f"--{boundary}\r\n{head}\r\n".encode() + value.body + b"\r\n"
    yield f"--{boundary}--\r\n".encode()


def _value_of(sibling: Sibling) -> Value:
    assert sibling.value is not None  # live siblings have one
    return sibling.value
