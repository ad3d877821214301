"""Handlers for a single set member or map field, and conversion between values and JSON.

The element is a query parameter because names may contain slashes: in ``/v1/set/a/b/c``, the end of the set's
name would be ambiguous.
"""

import json
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from math import isfinite

from kvgossip.api.http.problem import (
    Problem,
    ProblemError,
    encode_problem,
    problem_document,
    problem_response,
)
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json
from kvgossip.api.keys import kv, writes
from kvgossip.api.keys.items import ELEMENT_NOUNS
from kvgossip.api.keys.writes import read_condition
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, kind_of, make_element_key
from kvgossip.service import large_reads
from kvgossip.service.caller import Caller

JSON_TYPE, TEXT_TYPE = "application/json", "text/plain"
_NOT_FOUND_DETAIL = "the element was removed, has expired, or has not reached this node"
_NOT_FOUND = encode_problem(problem_document(Problem.NOT_FOUND, _NOT_FOUND_DETAIL))


async def get(caller: Caller, request: Request, collection: Key, query: Query) -> BufferedResponse:
    """Return the value of a field, or 204 for a member that is present."""
    view = await large_reads.read(caller, key_from_query(collection, query))
    if view.value is None:
        return problem_response(Problem.NOT_FOUND, _NOT_FOUND, {})
    response = kv.build_get_response(view, read_condition(request.headers))
    if collection[0] == Kind.SET and response.status == 200:
        return BufferedResponse(
            204, writes.version_lines(view.version, view.timestamp, view.dot, view.value.expires_ms)
        )
    return response


async def put(caller: Caller, request: Request, collection: Key, query: Query) -> BufferedResponse:
    return await writes.put(
        caller, request, key_from_query(collection, query), query, read_condition(request.headers)
    )


async def delete(caller: Caller, request: Request, collection: Key, query: Query) -> BufferedResponse:
    return await writes.delete(
        caller, request, key_from_query(collection, query), read_condition(request.headers)
    )


async def increment(caller: Caller, request: Request, collection: Key, query: Query) -> BufferedResponse:
    return await kv.add(caller, request, key_from_query(collection, query), query)


# -- JSON


def read_json(text: bytes | str) -> Json:
    """Parse strict JSON, without ``NaN`` or infinity. Raises ``ValueError`` or ``RecursionError``."""
    document: Json = json.loads(text, parse_constant=_reject_number, parse_float=_parse_finite_float)
    return document


def _reject_number(text: str) -> float:
    raise ValueError(f"{text} is not a valid JSON number")


def _parse_finite_float(text: str) -> float:
    number = float(text)
    return number if isfinite(number) else _reject_number(text)


def to_json(value: Value) -> Json:
    """Return JSON content parsed, text as a string, and binary data as ``{"base64": "AAE="}``."""
    try:
        if value.content_type.partition(";")[0].strip().lower() == JSON_TYPE:
            return read_json(value.body)
        # Without a content type, a NUL byte indicates binary data, even though it is valid UTF-8.
        if not value.content_type and 0 in value.body:
            raise ValueError("these are bytes")
        return value.body.decode()
    except ValueError, RecursionError:
        return {"base64": b64encode(value.body).decode()}


def from_json(value: Json) -> Value:
    """Convert JSON to a stored value. Raises ``ProblemError`` (400) for objects other than ``base64``."""
    if isinstance(value, str):
        return Value(_encode_utf8(value), TEXT_TYPE)
    if isinstance(value, dict):
        if value.keys() == {"base64"} and isinstance(value["base64"], str):
            try:
                return Value(b64decode(value["base64"], validate=True), "")
            except Base64Error, ValueError:
                raise ProblemError(
                    Problem.BAD_BODY, "the base64 field is not valid base64 (RFC 4648, section 4)"
                ) from None
        detail = (
            "maps cannot be nested, but a field contains an object; use flat field names such as a.b, or"
            " store the object as a string"
        )
        raise ProblemError(Problem.BAD_BODY, detail)
    return Value(json.dumps(value).encode(), JSON_TYPE)


def element_key(collection: Key, name: str) -> Key:
    """Build an element's storage key. Raises ``ProblemError``, ``KeyNameError`` or ``LimitError``."""
    return make_element_key(collection, _encode_utf8(name))


def _encode_utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise ProblemError(
            Problem.BAD_BODY, "a string contains an unpaired surrogate, which is not valid Unicode"
        ) from None


def key_from_query(collection: Key, query: Query) -> Key:
    return element_key(collection, query[ELEMENT_NOUNS[kind_of(collection)]])
