"""Gives each representation of an ``mv`` key its own ETag, so that caches cannot confuse them.

An ``mv`` (multi-value) key can be returned raw, as JSON or as multipart. The default representation (raw for
one value, JSON for several) uses the entry's version as its ETag. Other representations add a suffix.
Multipart responses with equal ETags differ only in their boundary.

``If-Match``, and ``If-None-Match`` on a write, accept the ETag of any representation. On a read,
``If-None-Match`` validates a cached copy, so only the ETag of the requested representation matches.

Source: RFC 9110, section 8.8.3.
"""

from kvgossip.api.keys.content_negotiation import Representation
from kvgossip.node.write_path.operations import NO_CONDITION, Condition

_SUFFIXES = {Representation.RAW: "", Representation.JSON: "-json", Representation.MULTIPART: "-multipart"}


def etag_of(version: str, representation: Representation, *, is_single: bool) -> str:
    """Return the unquoted ETag of a representation. ``is_single`` means that the key has one value."""
    is_default = representation is (Representation.RAW if is_single else Representation.JSON)
    return version if is_default else version + _SUFFIXES[representation]


def write_condition(condition: Condition) -> Condition:
    """Translate the ETags in a write's precondition to entry versions."""
    if condition is NO_CONDITION:
        return condition
    return Condition(_strip_suffixes(condition.if_match), _strip_suffixes(condition.if_none_match))


def read_condition_for_etag(condition: Condition, version: str, tag: str) -> Condition:
    """Translate the ETags in a read's precondition to versions. ``tag`` is the ETag of the response."""
    if condition is NO_CONDITION:
        return condition
    cached = condition.if_none_match
    if cached is not None and cached != ("*",):
        # The caller compares versions, so match the current one only if the client has this representation.
        cached = (version,) if tag in cached else ()
    return Condition(_strip_suffixes(condition.if_match), cached)


def _strip_suffixes(tags: tuple[str, ...] | None) -> tuple[str, ...] | None:
    return None if tags is None else tuple(_strip_suffix(tag) for tag in tags)


def _strip_suffix(tag: str) -> str:
    for suffix in _SUFFIXES.values():
        if suffix and tag.endswith(suffix):
            return tag.removesuffix(suffix)
    return tag
