"""Batch lines without ``op``: abbreviated puts, or results of this API that are resubmitted.

    {"key": "a", "value": "text"}
    {"key": "a", "line": 1, "status": 200, "etag": …, "value_base64": "AAE=", "type": …, …}    from a get
    {"key": "a", "etag": …, "size": 4, "type": "text/plain", "value": "text"}                  from a listing
    {"key": "a", "etag": …, "siblings": 1, "values": [{"value": "text", …}], "context": …}     the same, mv

This lets a client write back the output of a read. A line with exactly one value is a put. Metadata of the
old version is ignored, except for the causal context: the put replaces the siblings that it covers. A context
is valid only for its key and cluster, so the client must omit it when writing to another cluster.
"""

from base64 import b64decode
from collections.abc import Sequence
from typing import Literal

from msgspec import UNSET, Raw, Struct, UnsetType, field

from kvgossip.api.batches.operation import KindName, Put


class ShorthandSibling(Struct, forbid_unknown_fields=True, gc=False):
    value: str | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    type: str = ""
    expires_ms: int | UnsetType = UNSET
    text: Raw = Raw()
    dot: Raw = Raw()
    stamp: Raw = Raw()


class Expiries(Struct, gc=False):
    """The expiry times of a set or map and of one of its elements, with 0 for never."""

    collection_ms: int
    element_ms: int


class ShorthandLine(Struct, forbid_unknown_fields=True, gc=False):
    """The fields of a put, the siblings of an ``mv`` key, and ignored metadata (typed ``Raw``)."""

    name: str = field(default="", name="key")
    kind: KindName | UnsetType = UNSET
    member: str | UnsetType = UNSET
    map_field: str | UnsetType = field(default=UNSET, name="field")
    value: str | UnsetType = UNSET
    value_base64: bytes | UnsetType = UNSET
    type: str = ""
    context: str | UnsetType = UNSET
    ttl: int | float | UnsetType = UNSET
    expires_ms: int | UnsetType = UNSET
    values: list[ShorthandSibling] | UnsetType = UNSET
    """The siblings, in the format of a listing."""
    siblings: int | list[ShorthandSibling] | UnsetType = UNSET
    """The sibling count in a listing. In the result of a get, the siblings (see ``has_text_siblings``)."""
    expiries: Expiries | UnsetType = UNSET
    """Ignored here, because a put cannot set the TTL of a whole set or map. ``kvgossip import`` reads it."""
    etag: Raw = Raw()
    stamp: Raw = Raw()
    dot: Raw = Raw()
    size: Raw = Raw()
    status: Raw = Raw()
    line: Raw = Raw()


def as_put(line: ShorthandLine) -> Put:
    """Convert a shorthand line to a put. Raises ``ValueError`` unless it has exactly one value."""
    # The unpacking raises the ``ValueError`` if there are no values or several.
    (source,) = _values_of(line)
    # A value from a list of siblings implies a multi-value key.
    default_kind: Literal["kv", "mv"] = "kv" if source is line else "mv"
    return Put(
        name=line.name,
        kind=default_kind if line.kind is UNSET else line.kind,
        member=line.member,
        map_field=line.map_field,
        value=source.value,
        value_base64=source.value_base64,
        type=source.type,
        context=line.context,
        ttl=line.ttl,
        expires_ms=source.expires_ms,
    )


def has_text_siblings(line: ShorthandLine) -> bool:
    """Return whether ``siblings`` comes from ``kvgossip get -o json``, which prints ``value`` as text.

    Only those siblings have a ``dot`` but no ``stamp``. If they were edited, the key's fields still tell.
    In all others, ``value`` is Base64.
    """
    return (
        isinstance(line.siblings, list)
        and not line.status
        and (
            any(sibling.dot for sibling in line.siblings) or bool(line.etag and line.stamp and not line.line)
        )
        and not any(sibling.stamp or sibling.text for sibling in line.siblings)
    )


def _values_of(line: ShorthandLine) -> Sequence[ShorthandLine | ShorthandSibling]:
    """Return the objects that hold the values of a line: its siblings, or the line itself."""
    if line.values is not UNSET:
        return line.values
    if isinstance(line.siblings, list):
        if has_text_siblings(line):
            return line.siblings
        # Two siblings are enough to reject the line, so the rest are not decoded.
        return [_decode_base64_value(value) for value in line.siblings[:2]]
    # A set member has no value, so its name alone is enough for a put.
    is_empty = line.value is UNSET and line.value_base64 is UNSET and line.member is UNSET
    return [] if is_empty else [line]


def _decode_base64_value(sibling: ShorthandSibling) -> ShorthandSibling:
    """Move the base64-encoded ``value`` of a sibling to ``value_base64``."""
    if sibling.value is UNSET:
        return sibling
    body = b64decode(sibling.value, validate=True)
    return ShorthandSibling(value_base64=body, type=sibling.type, expires_ms=sibling.expires_ms)
