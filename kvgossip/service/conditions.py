"""Preconditions as clients write them: lists of ETags, which are versions in double quotes (RFC 9110, 8.8.3).

They are checked against what one node holds, so they are not a lock: another node may have another version.
"""

import re
from collections.abc import Sequence

from kvgossip.node.write_path.operations import NO_CONDITION, Condition
from kvgossip.service.errors import OperationError, Reason

_SINGLE = re.compile(r'"([\w-]+)"', re.ASCII)
"""One strong ETag such as ours, which is what nearly all clients send."""
_MEMBER = re.compile(r'[ \t,]*(W/)?"([!\x23-\x7e\x80-\uffff]*)"[ \t]*(?:,[ \t,]*|$)')


def parse_condition(if_match: Sequence[str] | None, if_none_match: Sequence[str] | None) -> Condition:
    """Raises ``OperationError``."""
    if if_match is None and if_none_match is None:
        return NO_CONDITION
    return Condition(
        None if if_match is None else _parse(if_match, is_strong=True),
        None if if_none_match is None else _parse(if_none_match, is_strong=False),
    )


def _parse(lines: Sequence[str], *, is_strong: bool) -> tuple[str, ...]:
    """Weak ETags are left out of a strong comparison, and a quoted asterisk always: neither can match."""
    text = ",".join(lines).strip(" \t")
    single = _SINGLE.fullmatch(text)
    if single is not None:
        return (single[1],)
    if text == "*":
        return ("*",)
    found: list[str] = []
    position = 0
    while position < len(text) or not text:
        member = _MEMBER.match(text, position)
        if member is None:
            raise OperationError(
                Reason.BAD_PRECONDITION,
                'If-Match and If-None-Match must be * or a list of ETags in double quotes, such as "a", "b"',
            )
        position = member.end()
        if member[2] != "*" and not (is_strong and member[1]):
            found.append(member[2])
    return tuple(found)
