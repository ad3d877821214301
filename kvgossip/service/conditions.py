"""Parses preconditions: lists of ETags, which are versions in double quotes (RFC 9110, 8.8.3).

A precondition is checked only against local state. It is not a lock, because another node may have a
different version.
"""

import re
from collections.abc import Sequence

from kvgossip.node.write_path.operations import NO_CONDITION, Condition
from kvgossip.service.errors import OperationError, Reason

_SINGLE_ETAG = re.compile(r'"([\w-]+)"', re.ASCII)
"""One strong ETag such as ours, which is what nearly all clients send."""
_LIST_ITEM = re.compile(r'[ \t,]*(W/)?"([!\x23-\x7e\x80-\uffff]*)"[ \t]*(?:,[ \t,]*|$)')


def parse_condition(if_match: Sequence[str] | None, if_none_match: Sequence[str] | None) -> Condition:
    """Parse the values of ``If-Match`` and ``If-None-Match``. Raises ``OperationError`` if malformed."""
    if if_match is None and if_none_match is None:
        return NO_CONDITION
    return Condition(
        None if if_match is None else _parse_etags(if_match, is_strong=True),
        None if if_none_match is None else _parse_etags(if_none_match, is_strong=False),
    )


def _parse_etags(lines: Sequence[str], *, is_strong: bool) -> tuple[str, ...]:
    """Parse an ETag list. Omit items that cannot match: ``"*"``, and weak ETags if ``is_strong``."""
    text = ",".join(lines).strip(" \t")
    single = _SINGLE_ETAG.fullmatch(text)
    if single is not None:
        return (single[1],)
    if text == "*":
        return ("*",)
    etags: list[str] = []
    position = 0
    while position < len(text) or not text:
        match = _LIST_ITEM.match(text, position)
        if match is None:
            raise OperationError(
                Reason.BAD_PRECONDITION,
                'If-Match and If-None-Match must be * or a list of ETags in double quotes, such as "a", "b"',
            )
        position = match.end()
        if match[2] != "*" and not (is_strong and match[1]):
            etags.append(match[2])
    return tuple(etags)
