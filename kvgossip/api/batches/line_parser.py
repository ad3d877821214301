"""Parses the lines of a batch, and produces helpful errors for invalid ones."""

import json
from collections.abc import Callable, Mapping
from difflib import get_close_matches

import msgspec

from kvgossip.api.batches.operation import (
    Add,
    Delete,
    Get,
    Put,
    Touch,
    WriteOperation,
    checked_amount,
    checked_expiry,
    ttl_text,
)
from kvgossip.api.batches.shorthand_line import ShorthandLine, as_put
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.service.errors import OperationError
from kvgossip.service.validation import parse_ttl_ms

_decode: Callable[[bytes], Get | WriteOperation] = msgspec.json.Decoder(Get | WriteOperation).decode
_decode_shorthand: Callable[[bytes], ShorthandLine] = msgspec.json.Decoder(ShorthandLine).decode
PARSE_ERRORS = (msgspec.MsgspecError, ValueError, RecursionError)
_OPERATIONS = {"get": Get, "put": Put, "delete": Delete, "add": Add, "touch": Touch}
_OPS = "put, get, delete, add or touch"
_NO_OP = f"op is missing; it must be {_OPS}, and is optional only on a line with a value"
_SEVERAL_OBJECTS = (
    "the line contains several JSON objects; if you sent a file with curl -d, which strips newlines, use"
    " --data-binary @file instead"
)
_ARRAY_HINT = (
    "a batch must be JSON Lines, not a JSON array; put each object on its own line without commas, or use"
    " kvgossip import"
)
_CONSUL_HINT = (
    "flags is a Consul field; remove it and rename Consul's base64-encoded value to value_base64, or load"
    " the output of consul kv export with kvgossip import"
)
_NOT_AN_OBJECT = "the line is not a UTF-8 encoded JSON object"
_JSON_LINES_HINT = f"{_NOT_AN_OBJECT}; put each object on one line, as jq -c and kvgossip export do"
_NO_VALUE_HINT = "to read keys with their values, use kvgossip export, or a listing with ?values"
_EVENT_HINT = "a watch event is not an operation; to copy keys, use kvgossip export or kvgossip mirror"
_VERSION_HINT = "a version from the history is not an operation; to restore it, use kvgossip revert"
_ELEMENTS_MAX = 50_000
"""The most JSON elements in a line that is parsed in full, estimated from its commas and brackets."""


class _SingleValueLine(msgspec.Struct):
    """A shorthand line with at most one value. Its other fields are skipped."""

    values: tuple[msgspec.Raw] | None = None
    siblings: int | tuple[msgspec.Raw] | None = None


_decode_single = msgspec.json.Decoder(_SingleValueLine).decode


def parse_operation(raw: bytes) -> Get | WriteOperation:
    """Parse a line. Raises one of ``PARSE_ERRORS``; call ``diagnose_line`` for the reason."""
    try:
        return _decode(raw)
    except msgspec.ValidationError:
        if _is_costly_to_parse(raw):
            _decode_single(raw)  # raises at a second value, before the rest is parsed
        return as_put(_decode_shorthand(raw))


def is_session_line(raw: bytes) -> bool:
    """Return True for the trailing line of a JSON Lines response that carries the session token."""
    if _is_costly_to_parse(raw):
        return False
    try:
        fields = json.loads(raw)
    except ValueError, RecursionError:
        return False
    return isinstance(fields, dict) and fields.keys() == {"session"}


def diagnose_line(raw: bytes) -> tuple[str | None, Exception]:
    """Return the key of an invalid line, if it has one, and the error to report."""
    if _is_costly_to_parse(raw):
        return _find_name(raw), ProblemError(Problem.BAD_LINE, _diagnose_costly_line(raw))
    try:
        fields = json.loads(raw.decode())
    except ValueError, RecursionError:
        return None, ProblemError(Problem.BAD_LINE, _diagnose_invalid_json(raw))
    if not isinstance(fields, dict):
        return None, ProblemError(
            Problem.BAD_LINE, _ARRAY_HINT if isinstance(fields, list) else _NOT_AN_OBJECT
        )
    name = fields.get("key")
    name = name if isinstance(name, str) and _is_valid_unicode(name) else None
    try:
        if "op" not in fields:
            _check_values(fields)
        _check_fields(fields)
    except (ProblemError, OperationError) as error:
        return name, error
    has_list = "values" in fields or "siblings" in fields
    detail = (
        "values and siblings must have the format that a get or a listing returns"
        if has_list
        else "the line is malformed"
    )
    return name, ProblemError(Problem.BAD_LINE, detail)


def _is_costly_to_parse(raw: bytes) -> bool:
    """True if a line may have so many elements that parsing all of them would stall the node."""
    return len(raw) > _ELEMENTS_MAX and raw.count(b",") + raw.count(b"[") > _ELEMENTS_MAX


class _KeyOnlyLine(msgspec.Struct):
    key: str | None = None


def _find_name(raw: bytes) -> str | None:
    """Extract the key of a line cheaply, by skipping its other fields."""
    try:
        return msgspec.json.decode(raw, type=_KeyOnlyLine).key
    except PARSE_ERRORS:
        return None


def _diagnose_costly_line(raw: bytes) -> str:
    """Explain the failure with the error from msgspec, which stops at the first invalid element."""
    if raw.lstrip().startswith(b"["):
        return _ARRAY_HINT
    try:
        _decode(raw)
    except PARSE_ERRORS as error:
        has_trailing_data = "trailing characters" in str(error) or raw.count(b"}{") > 1
        return _SEVERAL_OBJECTS if has_trailing_data else f"the line is malformed ({str(error)[:200]})"
    return _NOT_AN_OBJECT


def _diagnose_invalid_json(raw: bytes) -> str:
    if b"\0" in raw:
        return "the line contains zero bytes and may be UTF-16; save the file as UTF-8"
    try:
        _, end = json.JSONDecoder().raw_decode(raw.decode().lstrip())
    except ValueError, RecursionError:
        end = 0
    rest = raw.decode(errors="replace").lstrip()[end:].lstrip() if end else ""
    if rest.startswith("{"):
        return _SEVERAL_OBJECTS
    return _ARRAY_HINT if rest.startswith(",") or raw.lstrip().startswith(b"[") else _JSON_LINES_HINT


def _check_values(fields: Mapping[str, object]) -> None:
    """Raise ``ProblemError`` unless a line without ``op`` has exactly one value."""
    if "event" in fields or "events" in fields:
        raise ProblemError(Problem.BAD_LINE, _EVENT_HINT)
    if "parents" in fields or "versions" in fields:
        raise ProblemError(Problem.BAD_LINE, _VERSION_HINT)
    if "items" in fields:
        raise ProblemError(Problem.BAD_LINE, "the line is a page of a listing; load it with kvgossip import")
    values = fields.get("values", fields.get("siblings"))
    if isinstance(values, list) and len(values) > 1:
        raise ProblemError(
            Problem.BAD_LINE,
            f"the key has {len(values)} values, but a put stores only one; to resolve the conflict, send the"
            " merged value as value with this context, or to keep all values, send each on its own line"
            " without a context",
        )
    is_count = isinstance(values, int) and "status" not in fields  # as in a listing
    if (is_count or not values) and not {"value", "value_base64", "member"} & fields.keys():
        raise ProblemError(Problem.BAD_LINE, f"{_NO_OP}; {_NO_VALUE_HINT}")


def _check_fields(fields: Mapping[str, object]) -> None:
    """Raise ``ProblemError`` for the first invalid field."""
    operation = _OPERATIONS.get(str(fields.get("op", "put")))
    if operation is None:
        raise ProblemError(Problem.BAD_LINE, f"op must be {_OPS}")
    known = ("op", *operation.__struct_encode_fields__)
    ignored = () if "op" in fields else ShorthandLine.__struct_encode_fields__
    for name, field in fields.items():
        if name not in known:
            if name in ignored:
                continue
            if name == "flags":
                raise ProblemError(Problem.BAD_LINE, _CONSUL_HINT)
            matches = get_close_matches(name[:100], known, 1)
            hint = f"did you mean {matches[0]!r}?" if matches else f"the valid fields are {', '.join(known)}"
            op_name = fields.get("op", "a line without op")
            raise ProblemError(Problem.BAD_LINE, f"{op_name} has no field {name[:100]!r}; {hint}")
        if name == "ttl":
            # Only a touch accepts "never".
            if field != "never" or operation is not Touch:
                parse_ttl_ms(ttl_text(field))
        elif name == "add":
            checked_amount(field)
        elif name == "expires_ms":
            checked_expiry(field)
        elif not isinstance(field, str):
            raise ProblemError(Problem.BAD_LINE, f"{name} must be a string")
        elif not _is_valid_unicode(field):
            raise ProblemError(
                Problem.BAD_LINE,
                "the string contains an unpaired surrogate; send binary data as value_base64",
            )
    if fields.get("kind", "kv") not in ("kv", "mv", "set", "map"):
        raise ProblemError(Problem.BAD_LINE, "kind must be kv, mv, set or map")
    if operation is Add and "add" not in fields:
        raise ProblemError(
            Problem.BAD_LINE, "the add field is missing; set it to the amount of the increment"
        )
    # msgspec rejected the line, and every other check has passed, so the encoding must be the cause.
    if "value_base64" in fields:
        raise ProblemError(Problem.BAD_LINE, "value_base64 is not valid base64 (RFC 4648, section 4)")


def _is_valid_unicode(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
