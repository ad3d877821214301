"""Recognizes kvgossip's own JSON output, so that it is not misread when it comes back as input.

A sibling's ``value`` has two released encodings, which the fields around it tell apart:

    {"value": "bWlsaw==", "type": …, "dot": …, "stamp": …}     Base64, from a GET or a batch result
    {"value": "milk", "type": …, "dot": …}                     text, from ``kvgossip get --mv -o json``

A sibling that has neither shape was written by hand. It is Base64 in a JSON line that does not come from
``get``, and otherwise text. The node applies the same rule in ``api/batches/shorthand_line.py``.
"""

import re
from collections.abc import Mapping
from typing import Literal

_DOT = re.compile(r"[0-9a-f]{16}-\d+")
_WATCH_FIELDS = {"token", "reason", "health", "cut_off"}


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


def with_siblings_as_values(item: Mapping[str, object]) -> dict[str, object]:
    """Rename ``siblings`` to ``values``, in which ``value`` is read as text."""
    return {"values" if name == "siblings" else name: field for name, field in item.items()}


def describe_output(document: Mapping[str, object]) -> str | None:
    """Name the output that ``document`` is, if its fields would otherwise be stored as settings."""
    match document:
        case {"type": str(problem), "status": int()} if problem.startswith("/problems/"):
            name = "an error response"
        case {"key": str(), "line": int(), "status": int()}:
            name = "a batch result"
        case {"events": list(), "token": str(), "present": bool()}:
            name = "the output of a watch"
        case {"event": str(), "key": str()} if "etag" in document or "stamp" in document:
            name = "the output of a watch"
        case {"event": "present" | "mark" | "reset", **rest} if rest.keys() <= _WATCH_FIELDS:
            name = "the output of a watch"
        case {"versions": list(), "policy": _, "cursor": _} | {
            "stamp": str(),
            "parents": list(),
            "key": str(),
        }:
            name = "a version history"
        case {"clock": [{"writer": str(), "counter": str()}, *_]}:
            name = "a vector clock"
        case {"dot": str(), "stamp": str(), "value": str()}:
            name = "a sibling without its key"
        case {"dot": str(dot), "type": str()} if _DOT.fullmatch(dot) and "key" not in document:
            name = "a sibling without its key"
        case {"key": str(), "etag": str(), "size": int(), "type": str()}:
            name = "a listing without values"
        case {"keys": list(), "cursor": str() | None, **rest} if not rest:
            name = "a listing without values"
        case _:
            return "a part of a set or map" if _is_part_of_collection(document) else None
    return name


def _is_part_of_collection(document: Mapping[str, object]) -> bool:
    match document:
        case {"members": list(), "cursor": str() | None} | {"fields": dict(), "cursor": str() | None}:
            return len(document) == 2
        case {"kind": "set", "key": str(), "member": str()} | {"kind": "map", "key": str(), "field": str()}:
            return True
        case {"key": str(), "field": str(), "value": str(), "type": str(content_type)}:
            return "/" in content_type
    return False
