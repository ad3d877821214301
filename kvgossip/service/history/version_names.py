"""A version as people write it: its dot, in which the writer ID and the counter may both be shortened."""

import re

_ELLIPSIS = r"(?:…|\.\.\.)"
_NAME = re.compile(rf"([0-9a-f]{{4,16}}){_ELLIPSIS}?-(?:([1-9][0-9]{{0,19}})|{_ELLIPSIS}([0-9]{{4,19}}))")
EXAMPLE = "31c9-88"


def is_version(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def names_dot(text: str, dot: str) -> bool:
    """True if ``text`` matches the dot. A counter that follows an ellipsis is the end of a longer one."""
    named, (writer, _, counter) = _NAME.fullmatch(text), dot.partition("-")
    if named is None or not writer.startswith(named[1]):
        return False
    return counter == named[2] if named[2] else counter[1:].endswith(named[3])
