"""The requests behind counters, sets and maps, shared by both clients.

A function that returns several calls validates all of its input first, so a bad element raises before
anything is sent. Operations whose next request depends on a response are in ``procedures``.
"""

import json
import re
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kvgossip.client import calls
from kvgossip.client.arguments import (
    VALUE_BYTES_MAX,
    check_element,
    encode_value,
    field_text,
    idempotency_key_text,
    member_text,
    ttl_text,
)
from kvgossip.client.asking.request import Call, Reply, Request, expect, number_call
from kvgossip.client.asking.targets import FLAG, Text, key_text, target_of
from kvgossip.client.batch import batch_call, line_of
from kvgossip.client.calls import conditions_of, read_written
from kvgossip.client.durations import Duration
from kvgossip.client.entry import Entry, Written
from kvgossip.client.errors import Conflict

CHANGES_MAX = 500
"""How many elements one request changes. A node accepts twice as many, in at most 1 MiB."""
RECEIPT = "Idempotency-Key"
_WHOLE_NUMBER = re.compile(rb"\s*[+-]?[0-9]+\s*")
_PART_BYTES_MAX = VALUE_BYTES_MAX - len('{"remove":[]}')

# -- counters


def add(
    kind: str, key: str, amount: int, *, ttl: Duration | None, name: str | None, **element: str
) -> Call[int]:
    """Add to a key, or to the field that ``element`` names. ``name`` is the idempotency key."""
    if not isinstance(amount, int) or isinstance(amount, bool):
        raise TypeError(f"{key}: the amount of an increment must be an integer, not {type(amount).__name__}")

    def read(reply: Reply) -> int:
        expect(reply, 200)
        return int(reply.body)

    headers = {} if name is None else {RECEIPT: idempotency_key_text(name)}
    selected = {parameter: _field(key, field) for parameter, field in element.items()}
    target = target_of(kind, key, {**selected, "add": int(amount), "ttl": ttl_text(ttl)})
    return Call(Request("POST", target, None, headers), read)


def get_number(key: str) -> Call[int]:
    """Read a counter; a missing one is 0. Raises ``Conflict``, as ``add`` does, for any other value."""
    get = calls.get(key, None)

    def read(reply: Reply) -> int:
        entry = get.read(reply)
        if entry is None:
            return 0
        if not _WHOLE_NUMBER.fullmatch(entry.body):
            raise Conflict(f"{key}: the value is not an integer", status=409, problem="not-a-number")
        return int(entry.body)

    return Call(get.request, read)


# -- keys, sets and maps as a whole


def touch(kind: str, key: str, ttl: Duration | None, if_match: Entry | Written | str = "") -> Call[bool]:
    """Set or remove the TTL. The result is False if there is nothing to renew."""
    is_never = ttl is None or str(ttl) == "never"
    target = target_of(kind, key, {"ttl": "never" if is_never else ttl_text(ttl)})
    headers = conditions_of(False, if_match, None)
    return Call(Request("POST", target, None, headers, may_repeat=True), _read_is_found)


def number(kind: str, name: str, question: str) -> Call[int]:
    """Read the ``count`` of the elements, or the ``sum`` of the fields."""
    return number_call(Request("GET", target_of(kind, name, {question: FLAG})), question)


def clear(kind: str, name: Text) -> Call[int]:
    """Delete all elements. The result is how many there were."""
    return number_call(Request("DELETE", target_of(kind, name)), "deleted")


def delete_if(kind: str, name: str, element: str, etag: str = "*") -> Call[bool]:
    """Delete an element if it has this ETag, or any. The result is False if it did not."""
    selected = {"member": _member(name, element)} if kind == "set" else {"field": _field(name, element)}
    headers = {"If-Match": etag.removeprefix("W/") or "*"}  # a compressing proxy weakens ETags
    return Call(Request("DELETE", target_of(kind, name, selected), None, headers), _read_is_applied)


# -- sets


def has(name: str, member: str) -> Call[bool]:
    return Call(Request("GET", target_of("set", name, {"member": _member(name, member)})), _read_is_found)


def checked_members(name: str, members: Iterable[object]) -> list[str]:
    """Return the members as they are stored, each once. Raises ``TypeError`` or ``InvalidArgument``."""
    return list(dict.fromkeys(_member(name, member) for member in members))


def possible_members(name: str, members: Iterable[object]) -> list[str]:
    """Like ``checked_members``, but leave out what no set can hold: a lookup finds nothing for it."""
    key_text(name)
    found: dict[str, None] = {}
    for member in members:
        try:
            found[_member(name, member)] = None
        except (TypeError, ValueError):
            continue
    return list(found)


def add_members(name: str, members: Iterable[object], ttl: Duration | None = None) -> list[Call[int]]:
    """Add members. The result of each call is how many were new."""
    ttl_s, texts = ttl_text(ttl), checked_members(name, members)
    if ttl_s is None:
        return change_members(name, texts, "add", "added")
    target_of("set", name)  # validates the name
    put = {"op": "put", "kind": "set", "key": name, "ttl": float(ttl_s)}
    lines = [line_of(put | {"member": text}) for text in texts]
    return [_put_lines(part, may_repeat=True) for part in _parts(lines)]


def remove_members(name: str, members: Iterable[object]) -> list[Call[int]]:
    """Remove members. The result of each call is how many were present."""
    return change_members(name, possible_members(name, members), "remove", "removed")


def change_members(name: Text, members: list[str], action: str, counted: str) -> list[Call[int]]:
    """``add`` or ``remove`` validated members. Each result is the field ``counted`` of a response."""
    target = target_of("set", name)
    parts = _parts([json.dumps(member).encode() for member in members])
    bodies = (b'{"%s":[%s]}' % (action.encode(), b",".join(part)) for part in parts)
    return [number_call(Request("POST", target, body, may_repeat=True), counted) for body in bodies]


# -- maps


def is_possible_field(name: str, field: object) -> bool:
    """Return False for what no map can hold, such as None: a lookup finds nothing for it."""
    key_text(name)
    try:
        _field(name, field)
    except (TypeError, ValueError):
        return False
    return True


def get_field(name: str, field: str) -> Call[Entry | None]:
    return calls.entry_call(field, target_of("map", name, {"field": _field(name, field)}))


def get_fields(name: str, fields: Sequence[str]) -> Call[list[Entry | None]]:
    """Read several fields with their content types, in one request."""

    def read(answer: dict[str, Any]) -> Entry | None:
        return None if answer["status"] == 404 else Entry.of_json(answer["field"], answer)

    lines = [line_of({"op": "get", "kind": "map", "key": name, "field": field}) for field in fields]
    return batch_call(lines, [read] * len(lines), may_repeat=True)


def put_field(name: str, field: str, value: object, ttl: Duration | None) -> Call[Written]:
    return Call(_field_request(name, field, value, ttl, {}), read_written)


def put_field_if_absent(name: str, field: str, value: object) -> Call[bool]:
    """The result is False if the field exists."""
    return Call(_field_request(name, field, value, None, {"If-None-Match": "*"}), _read_is_applied)


def delete_field(name: str, field: str) -> Call[Written]:
    return Call(Request("DELETE", target_of("map", name, {"field": _field(name, field)})), read_written)


def checked_fields(name: str, pairs: Iterable[tuple[object, object]]) -> dict[str, object]:
    """Return values by field name. Raises ``TypeError`` or ``InvalidArgument`` for a bad field."""
    return {
        _field(name, key_text(field) if isinstance(field, str) else field): value for field, value in pairs
    }


def merge(name: str, fields: Mapping[str, object]) -> list[Call[Any]]:
    """Store fields whose names ``checked_fields`` returned.

    A merge patch is one commit on the node, so it carries all that it can. The values that it cannot
    express (None, objects, and those too large for it) follow as a batch.
    """
    target, patched, lines = target_of("map", name), [], []
    for field, value in fields.items():
        body, content_type = encode_value(field, value)
        piece = _patch_piece(field, value)
        if piece is not None and len(piece) < _PART_BYTES_MAX:
            patched.append(piece)
        else:
            put = {"op": "put", "kind": "map", "key": name, "field": field, "type": content_type}
            lines.append(line_of(put | {"value_base64": b64encode(body).decode()}))
    return [*(_patch(target, part) for part in _parts(patched)), *map(_put_lines, _parts(lines))]


def delete_fields(name: str, fields: Iterable[str]) -> list[Call[None]]:
    pieces = [json.dumps(field).encode() + b":null" for field in fields]
    return [_patch(target_of("map", name), part) for part in _parts(pieces)]


# --


def _field(name: str, field: object) -> str:
    return check_element(name, field_text(field))


def _member(name: str, member: object) -> str:
    return check_element(name, member_text(member))


def _field_request(
    name: str, field: str, value: object, ttl: Duration | None, headers: dict[str, str]
) -> Request:
    target = target_of("map", name, {"field": _field(name, field), "ttl": ttl_text(ttl)})
    body, content_type = encode_value(field, value)
    return Request("PUT", target, body, {"Content-Type": content_type, **headers})


def _patch_piece(field: str, value: object) -> bytes | None:
    """Return ``"field":value`` for a merge patch, or None if a patch cannot express the value."""
    if value is None or isinstance(value, dict):
        return None
    if isinstance(value, bytes | bytearray | memoryview):
        value = {"base64": b64encode(bytes(value)).decode()}
    return f"{json.dumps(field)}:{json.dumps(value)}".encode()


def _patch(target: str, pieces: list[bytes]) -> Call[None]:
    return Call(Request("PATCH", target, b"{%s}" % b",".join(pieces)), lambda reply: expect(reply, 204))


def _put_lines(lines: list[bytes], *, may_repeat: bool = False) -> Call[int]:
    """Send puts as a batch. The result is how many elements were new."""
    batch = batch_call(lines, [lambda answer: answer["status"] == 201] * len(lines), may_repeat=may_repeat)
    return Call(batch.request, lambda reply: sum(batch.read(reply)))


def _parts(pieces: list[bytes]) -> Iterator[list[bytes]]:
    """Group encoded elements so that each group fits into one request."""
    part: list[bytes] = []
    size = 0
    for piece in pieces:
        if part and (len(part) == CHANGES_MAX or size + len(piece) > _PART_BYTES_MAX):
            yield part
            part, size = [], 0
        part.append(piece)
        size += len(piece) + 1
    if part:
        yield part


def _read_is_found(reply: Reply) -> bool:
    expect(reply, 204, 404)
    return reply.status == 204


def _read_is_applied(reply: Reply) -> bool:
    expect(reply, 201, 204, 412)
    return reply.status != 412
