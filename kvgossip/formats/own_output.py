"""Recognizes kvgossip's own JSON output, so that it is not misread when it comes back as input.

A sibling's ``value`` has two released encodings, which the fields around it tell apart:

    {"value": "bWlsaw==", "type": …, "dot": …, "stamp": …}     Base64, from a GET or a batch result
    {"value": "milk", "type": …, "dot": …}                     text, from ``kvgossip get --mv -o json``

A sibling that has neither shape was written by hand. It is Base64 in a JSON line that does not come from
``get``, and otherwise text. The node applies the same rule in ``api/batches/shorthand_line.py``.
"""

import re
from collections.abc import Mapping
from typing import Any, Literal

_DOT = re.compile(r"[0-9a-f]{16}-\d+")
_WATCH_FIELDS = {"token", "reason", "health", "cut_off"}
READ_AS_ONE_KEY = "read as one exported key; if its fields are settings, use --input-format json"
_OPERATIONS = ("put", "get", "delete", "add", "touch")
EXPORT_FIELDS = frozenset(
    {
        *("key", "kind", "member", "field", "value", "value_base64", "type", "context", "ttl", "expires_ms"),
        *("values", "siblings", "expiries", "etag", "stamp", "dot", "size", "status", "line"),
    }
)
"""The fields of a batch line without ``op`` (``api/batches/shorthand_line.py``). A test compares the two."""


def sibling_encoding(item: Mapping[str, object]) -> Literal["base64", "text"] | None:
    """Return the encoding of ``value`` in the ``siblings`` of a key, or None if nothing shows it."""
    siblings = item.get("siblings")
    if not isinstance(siblings, list) or "values" in item:
        return None
    names = {name for sibling in siblings if isinstance(sibling, dict) for name in sibling}
    if "status" in item or "stamp" in names or "text" in names:
        return "base64"
    is_from_get = item.keys() >= {"etag", "stamp"} and "line" not in item
    return "text" if "dot" in names or is_from_get else None


def describe_output(document: Mapping[str, object]) -> str | None:
    """Name the output that ``document`` is, if its fields would otherwise be stored as settings."""
    match document:
        case {"type": str(problem), "status": int()} if problem.startswith("/problems/"):
            return "an error response"
        case {"key": str(), "line": int(), "status": int()}:
            return "a batch result"
        case {"events": list(), "token": str(), "present": bool()}:
            return "the output of a watch"
        case {"event": str(), "key": str()} if "etag" in document or "stamp" in document:
            return "the output of a watch"
        case {"event": "present" | "mark" | "reset", **rest} if rest.keys() <= _WATCH_FIELDS:
            return "the output of a watch"
        case {"versions": list(), "policy": _, "cursor": _} | {"stamp": str(), "parents": [*_], "key": str()}:
            return "a version history"
        case {"clock": [{"writer": str(), "counter": str()}, *_]}:
            return "a vector clock"
        case {"dot": str(), "stamp": str(), "value": str()}:
            return "a sibling without its key"
        case {"dot": str(dot), "type": str()} if _DOT.fullmatch(dot) and "key" not in document:
            return "a sibling without its key"
        case {"key": str(), "etag": str(), "size": int(), "type": str()}:
            return "a listing without values"
        case {"keys": list(), "cursor": str() | None} if len(document) == 2:
            return "a listing without values"
        case {"members": list(), "cursor": str() | None} | {"fields": dict(), "cursor": str() | None}:
            return "a part of a set or map" if len(document) == 2 else None
        case {"kind": "set", "key": str(), "member": str()} | {"kind": "map", "key": str(), "field": str()}:
            return "a part of a set or map"
        case {"key": str(), "field": str(), "value": str(), "type": str(content_type)} if "/" in content_type:
            return "a part of a set or map"
    return None


def describes_one_key(fields: dict[str, Any]) -> bool:
    """Return whether an object has one of the shapes in which kvgossip or Consul writes a key.

    ``{"key": "a", "value": "b"}`` has one, although ``may_be_settings`` is true of it as well.
    """
    if "key" not in fields or isinstance(fields["key"], dict):
        return False
    names = fields.keys()
    has_value = "value" in names or "values" in names or names >= {"kind", "member"}
    return (
        (has_value and names <= EXPORT_FIELDS)  # an item of a listing
        or not names.isdisjoint({"value_base64", "siblings"})
        or names >= {"etag", "stamp"}  # the output of get
        or names == {"key", "flags", "value"}  # Consul
        or fields.get("op") in _OPERATIONS
        or (isinstance(fields.get("status"), int) and ("line" in names or fields["status"] == 404))
    )


def may_be_settings(fields: dict[str, Any]) -> bool:
    """Return whether an object lacks the fields that clearly mark it as kvgossip's own output."""
    is_marked = fields.get("op") in _OPERATIONS or fields.keys() & {"etag", "siblings", "value_base64"}
    return not (("key" in fields and is_marked) or problem_detail(fields))


def problem_detail(line: object) -> str | None:
    """Return the error message if ``line`` is the ``{"problem": {...}}`` that ends an aborted listing."""
    match line:
        case {"problem": {"type": str(), "detail": str(detail)}, **others} if "key" not in others:
            return detail
    return None
