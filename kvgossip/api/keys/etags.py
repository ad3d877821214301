"""The ETags of the forms of an ``mv`` key, so that a cache never takes one form for another.

Without ``Accept`` one value is answered as it is, and several as JSON: this form has the version itself. Any
other form has the version with a suffix. Two multipart answers with one ETag differ in their boundary alone.

A demand for a version (``If-Match``, and either header of a write) takes the ETag of any form. The
``If-None-Match`` of a read names what the client has, so only that of the form that is asked for counts.

Source: RFC 9110, section 8.8.3.
"""

from kvgossip.api.keys.content_negotiation import Form
from kvgossip.node.write_path.operations import NO_CONDITION, Condition

_SUFFIXES = {Form.AS_IT_IS: "", Form.JSON: "-json", Form.MULTIPART: "-multipart"}


def tag_of(version: str, form: Form, *, is_single: bool) -> str:
    """The ETag of a form, without quotes. ``is_single``: the key has one value."""
    is_default = form is (Form.AS_IT_IS if is_single else Form.JSON)
    return version if is_default else version + _SUFFIXES[form]


def demand_of_write(condition: Condition) -> Condition:
    """The condition of a write, with versions in the place of ETags."""
    if condition is NO_CONDITION:
        return condition
    return Condition(_versions(condition.if_match), _versions(condition.if_none_match))


def demand_of_read(condition: Condition, version: str, tag: str) -> Condition:
    """The condition of a read, with versions in the place of ETags. ``tag``: that of the form asked for."""
    if condition is NO_CONDITION:
        return condition
    known = condition.if_none_match
    if known is not None and known != ("*",):
        known = (version,) if tag in known else ()
    return Condition(_versions(condition.if_match), known)


def _versions(tags: tuple[str, ...] | None) -> tuple[str, ...] | None:
    return None if tags is None else tuple(_version(tag) for tag in tags)


def _version(tag: str) -> str:
    for suffix in _SUFFIXES.values():
        if suffix and tag.endswith(suffix):
            return tag.removesuffix(suffix)
    return tag
