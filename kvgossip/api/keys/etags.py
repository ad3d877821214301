"""The ETags of the forms of an ``mv`` key, so that a cache never takes one form for another.

Without ``Accept`` one value is answered as it is, and several as JSON: this form has the version itself. Any
other form has the version with a suffix. Two multipart answers with one ETag differ in their boundary alone.

A demand for a version (``If-Match``, and either header of a write) takes the ETag of any form. The
``If-None-Match`` of a read names what the client has, so only that of the form that is asked for counts.

Source: RFC 9110, section 8.8.3.
"""

from kvgossip.api.keys.content_negotiation import Representation
from kvgossip.node.write_path.operations import NO_CONDITION, Condition

_SUFFIXES = {Representation.RAW: "", Representation.JSON: "-json", Representation.MULTIPART: "-multipart"}


def etag_of(version: str, representation: Representation, *, is_single: bool) -> str:
    """The ETag of a form, without quotes. ``is_single``: the key has one value."""
    is_default = representation is (Representation.RAW if is_single else Representation.JSON)
    return version if is_default else version + _SUFFIXES[representation]


def write_condition(condition: Condition) -> Condition:
    """The condition of a write, with versions in the place of ETags."""
    if condition is NO_CONDITION:
        return condition
    return Condition(_strip_suffixes(condition.if_match), _strip_suffixes(condition.if_none_match))


def read_condition_for_etag(condition: Condition, version: str, tag: str) -> Condition:
    """The condition of a read, with versions in the place of ETags. ``tag``: that of the form asked for."""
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
