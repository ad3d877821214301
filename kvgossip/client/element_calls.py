"""The requests behind counters, sets and maps, shared by both clients.

A function that returns several calls validates all of its input first, so a bad element raises before
anything is sent. Operations whose next request depends on a response are in ``procedures``.

``name`` is normally the name of a collection. ``may_retry`` permits a retry when the outcome is unknown, and
``is_optional`` makes a failed precondition a result instead of an error.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kvgossip.client import calls
from kvgossip.client.arguments import (
    VALUE_BYTES_MAX,
    Duration,
    check_element,
    encode_value,
    field_text,
    idempotency_key_text,
    member_text,
    ttl_text,
)
from kvgossip.client.batch import BatchLine, batch_call, encode_line
from kvgossip.client.calls import etag_of, read_written
from kvgossip.client.entry import Entry, WriteResult
from kvgossip.client.errors import Conflict
from kvgossip.client.http.request import (
    Call,
    ClientOperation,
    HttpResponse,
    Request,
    build_request,
    expect_status,
    integer_call,
)
from kvgossip.client.http.urls import Text, key_text, target_of

CHANGES_MAX = 500
"""The maximum number of elements changed per request. A node accepts twice as many, in at most 1 MiB."""
_INTEGER = re.compile(rb"\s*[+-]?[0-9]+\s*")
_GROUP_BYTES_MAX = VALUE_BYTES_MAX - len('{"remove":[]}')
"""The room for elements in one request: the body limit minus the longest enclosing JSON."""

# -- counters


def add(
    kind: str, key: str, amount: int, *, ttl: Duration | None, idempotency_key: str | None, **element: str
) -> Call[int]:
    """Increment a key, or the map field given in ``element``."""
    if not isinstance(amount, int) or isinstance(amount, bool):
        raise TypeError(f"{key}: the amount of an increment must be an integer, not {type(amount).__name__}")

    def read(response: HttpResponse) -> int:
        expect_status(response, 200)
        return int(response.body)

    token = None if idempotency_key is None else idempotency_key_text(idempotency_key)
    field = _validate_field(key, element["field"]) if element else None
    return Call(
        build_request(
            ClientOperation("add", kind, key, field, duration=ttl_text(ttl), number=int(amount), token=token)
        ),
        read,
    )


def get_counter(key: str) -> Call[int]:
    """Read a counter; a missing one is 0. Raises ``Conflict``, as ``add`` does, for any other value."""
    get = calls.get(key, None)

    def finish(entry: Entry | None) -> int:
        if entry is None:
            return 0
        if not _INTEGER.fullmatch(entry.body):
            raise Conflict(f"{key}: the value is not an integer", status=409, problem="not-a-number")
        return int(entry.body)

    return Call(get.request, lambda response: finish(get.read(response)), finish)


# -- operations on an entire key, set or map


def touch(kind: str, key: str, ttl: Duration | None, if_match: Entry | WriteResult | str = "") -> Call[bool]:
    """Set or remove the TTL without rewriting the value. The result is False if there is no value."""
    duration = None if str(ttl) == "never" else ttl_text(ttl)
    operation = ClientOperation(
        "touch", kind, key, duration=duration, if_match=etag_of(if_match), if_absent=if_match is None
    )
    return Call(build_request(operation, may_retry=True), _read_is_found)


def clear(kind: str, name: Text) -> Call[int]:
    """Delete all elements. The result is how many there were."""
    return integer_call(
        Request(
            "DELETE",
            target_of(kind, name),
            None,
            {"Kv-Delete": "all"},
            operation=ClientOperation("clear", kind, name, ""),
        ),
        "deleted",
    )


def delete_if(kind: str, name: str, element: str, etag: str = "*") -> Call[bool]:
    """Delete an element if its ETag matches (``*`` matches any). The result is True if it was deleted."""
    checked = _validate_member(name, element) if kind == "set" else _validate_field(name, element)
    etag = etag.removeprefix("W/") or "*"  # a compressing proxy weakens ETags
    operation = ClientOperation("delete", kind, name, checked, if_match=etag, is_optional=True)
    return Call(build_request(operation), _read_is_applied, bool)


# -- sets


def has(name: str, member: str) -> Call[bool]:
    operation = ClientOperation("get", "set", name, _validate_member(name, member))
    return Call(build_request(operation), _read_is_found, bool)


def validate_members(name: str, members: Iterable[object]) -> list[str]:
    """Return the members as they are stored, each once. Raises ``TypeError`` or ``InvalidArgument``."""
    return list(dict.fromkeys(_validate_member(name, member) for member in members))


def storable_members(name: str, members: Iterable[object]) -> list[str]:
    """Like ``validate_members``, but skip invalid members, which cannot be present in any set."""
    key_text(name)
    valid: dict[str, None] = {}
    for member in members:
        try:
            valid[_validate_member(name, member)] = None
        except TypeError, ValueError:
            continue
    return list(valid)


def add_members(name: str, members: Iterable[object], ttl: Duration | None = None) -> list[Call[int]]:
    """Add members. The result of each call is how many were new."""
    ttl_s, texts = ttl_text(ttl), validate_members(name, members)
    if ttl_s is None:
        return change_members(name, texts, "add", "added")
    # The bulk endpoint has no TTL per member, so send a batch of single puts.
    target_of("set", name)  # validates the name
    lines = [encode_line(ClientOperation("put", "set", name, text, duration=ttl_s)) for text in texts]
    return [_put_lines(group, may_retry=True) for group in _split_into_requests(lines)]


def remove_members(name: str, members: Iterable[object]) -> list[Call[int]]:
    """Remove members. The result of each call is how many were present."""
    return change_members(name, storable_members(name, members), "remove", "removed")


def change_members(name: Text, members: list[str], action: str, count_field: str) -> list[Call[int]]:
    """``add`` or ``remove`` validated members. Each call returns ``count_field`` from its response."""
    target, is_add = target_of("set", name), action == "add"
    lines = [
        (json.dumps(item).encode(), ClientOperation("put" if is_add else "delete", "set", name, item))
        for item in members
    ]

    def count(results: list[WriteResult | None]) -> int:
        """Compute the same count from an embedded node's results, in which None means already absent."""
        return sum(result is not None and (result.is_new or not is_add) for result in results)

    requests = [
        _multi_write_request("POST", target, b'{"%s":[%%s]}' % action.encode(), group)
        for group in _split_into_requests(lines)
    ]
    return [
        integer_call(item._replace(may_retry=True), count_field)._replace(finish=count) for item in requests
    ]


# -- maps


def is_storable_field(name: str, field: object) -> bool:
    """Return False for an invalid field name, such as None, which cannot be present in any map."""
    key_text(name)
    if field is None:
        return False
    try:
        _validate_field(name, field)
    except ValueError:
        return False
    return True


def get_field(name: str, field: str) -> Call[Entry | None]:
    operation = ClientOperation("get", "map", name, _validate_field(name, field))
    return calls.entry_call(field, build_request(operation))


def get_fields(name: str, fields: Sequence[str]) -> Call[list[Entry | None]]:
    """Read several fields with their content types, in one request."""
    return batch_call(
        [encode_line(ClientOperation("get", "map", name, field)) for field in fields], list, may_retry=True
    )


def put_field(name: str, field: str, value: object, ttl: Duration | None) -> Call[WriteResult]:
    return Call(build_request(_put_field(name, field, value, ttl)), read_written)


def put_field_if_absent(name: str, field: str, value: object) -> Call[bool]:
    """Store a field unless it exists. The result is True if it was stored."""
    operation = _put_field(name, field, value)._replace(if_absent=True, is_optional=True)
    return Call(build_request(operation), _read_is_applied, bool)


def delete_field(name: str, field: str) -> Call[WriteResult]:
    operation = ClientOperation("delete", "map", name, _validate_field(name, field))
    return Call(build_request(operation), read_written)


def validate_fields(name: str, pairs: Iterable[tuple[object, object]]) -> dict[str, object]:
    """Return values by field name. Raises ``TypeError`` or ``InvalidArgument`` for a bad field."""
    return {_validate_field(name, field): value for field, value in pairs}


def merge(name: str, fields: Mapping[str, object]) -> list[Call[Any]]:
    """Store fields whose names have passed ``validate_fields``.

    A JSON merge patch is a single commit on the node, so it carries as many fields as possible. The values
    that it cannot express (None, objects, and oversized values) follow as a batch.
    """
    target, patched, lines = target_of("map", name), [], []
    for field, value in fields.items():
        operation, fragment = _put_field(name, field, value), _patch_fragment(field, value)
        if fragment is not None and len(fragment) < _GROUP_BYTES_MAX:
            patched.append((fragment, operation))
        else:
            lines.append(encode_line(operation))
    return [
        *(_patch(target, group) for group in _split_into_requests(patched)),
        *map(_put_lines, _split_into_requests(lines)),
    ]


def delete_fields(name: str, fields: Iterable[str]) -> list[Call[None]]:
    fragments = [
        (json.dumps(field).encode() + b":null", ClientOperation("delete", "map", name, field))
        for field in fields
    ]
    return [_patch(target_of("map", name), group) for group in _split_into_requests(fragments)]


# -- internals


def _validate_field(name: str, field: object) -> str:
    return check_element(name, field_text(field))


def _validate_member(name: str, member: object) -> str:
    return check_element(name, member_text(member))


def _put_field(name: str, field: str, value: object, ttl: Duration | None = None) -> ClientOperation:
    text, duration = _validate_field(name, field), ttl_text(ttl)
    return ClientOperation("put", "map", name, text, *encode_value(field, value), duration)


def _patch_fragment(field: str, value: object) -> bytes | None:
    """Return ``"field":value`` for a merge patch, or None if a patch cannot express the value."""
    if value is None or isinstance(value, dict):
        return None
    if isinstance(value, bytes | bytearray | memoryview):
        value = {"base64": b64encode(bytes(value)).decode()}
    return f"{json.dumps(field)}:{json.dumps(value)}".encode()


def _patch(target: str, lines: list[BatchLine]) -> Call[None]:
    return Call(
        _multi_write_request("PATCH", target, b"{%s}", lines),
        lambda response: expect_status(response, 204),
        lambda _: None,
    )


def _multi_write_request(method: str, target: str, template: bytes, lines: list[BatchLine]) -> Request:
    """Build a request that changes several elements in one commit. ``template`` is the enclosing JSON."""
    body = template % b",".join([fragment for fragment, _ in lines])
    return Request(
        method,
        target,
        body,
        operation=ClientOperation("write", "", "", parts=[operation for _, operation in lines]),
    )


def _put_lines(lines: list[BatchLine], *, may_retry: bool = False) -> Call[int]:
    """Send puts as a batch. The result is how many elements were new."""
    return batch_call(lines, lambda results: sum(result.is_new for result in results), may_retry=may_retry)


def _split_into_requests(lines: list[BatchLine]) -> Iterator[list[BatchLine]]:
    """Group encoded elements so that each group fits into one request."""
    group: list[BatchLine] = []
    size = 0
    for fragment, operation in lines:
        if group and (len(group) == CHANGES_MAX or size + len(fragment) > _GROUP_BYTES_MAX):
            yield group
            group, size = [], 0
        group.append((fragment, operation))
        size += len(fragment) + 1
    if group:
        yield group


def _read_is_found(response: HttpResponse) -> bool:
    expect_status(response, 204, 404)
    return response.status == 204


def _read_is_applied(response: HttpResponse) -> bool:
    expect_status(response, 201, 204, 412)
    return response.status != 412
