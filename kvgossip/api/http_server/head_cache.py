"""Lets a request skip the parser if an earlier one had the same headers, apart from irrelevant changes.

A *block* is the part of a head after ``VERSION_PREFIX``: the minor version, the headers and the empty line.
Its *signature* is all that decides whether it is valid and how its body is framed: the version, the lines of
the stable headers, and the names of the varying and singleton headers (``api/http/headers.py``). Request IDs,
conditions and cookies therefore add no entries, and evict none.

The cache never rejects anything. It serves only blocks that are strictly well-formed, are within all limits,
and have a signature that httptools has accepted. Every other block goes to the parser.

Source: RFC 9110, sections 5.1 and 5.5 (the syntax of field names and values).
"""

import re
from collections.abc import Collection

from kvgossip.api.http.headers import SINGLETON_HEADERS, STABLE_HEADERS, VARYING_HEADERS
from kvgossip.api.http.request import RequestHead
from kvgossip.api.http_server.head_parser import HEADERS_MAX
from kvgossip.api.http_server.header_validation import with_varying, without_varying

VERSION_PREFIX = b" HTTP/1."
BLOCK_BYTES_MAX = 32 << 10
"""As much as nginx forwards by default, and too little to reach any size limit of the parser."""
CACHED_HEADS_MAX = 1_024
CACHED_HEAD_BYTES_MAX = 2_048
"""Limits of the cache, which keep it within a few megabytes."""


def _any_of(names: Collection[str]) -> str:
    """Return a case-insensitive pattern for the names. Grouping them by initial makes it twice as fast."""
    return "|".join(
        f"[{initial.upper()}{initial}](?ai:{'|'.join(n[1:] for n in sorted(names) if n[0] == initial)})"
        for initial in sorted({name[0] for name in names})
    )


_WELL_FORMED = re.compile(
    rb"[01]\r\n(?:[-!#-'*+.^_`|~0-9A-Za-z]++:[\t -~\x80-\xff]*+\r\n){1,%d}\r\n" % HEADERS_MAX
)
_SIGNATURE_PART = re.compile(
    rf"""\n(
        [Cc](?i:ontent-length):(?![ ][1-9][0-9]{{0,8}}\r)[^\r]*+   # 0, or a length that httptools must judge
        | (?:{_any_of(STABLE_HEADERS)}):[^\r]*+
        | (?:{_any_of(VARYING_HEADERS | SINGLETON_HEADERS - STABLE_HEADERS)})(?=:)
    )""".encode(),
    re.VERBOSE,
)
_VARYING_FIELD = re.compile(rf"\n({_any_of(VARYING_HEADERS)}):([^\r]*+)")


class HeadCache:
    """Recently parsed heads, shared by all connections of a node."""

    def __init__(self) -> None:
        self._heads: dict[bytes | tuple[int | bytes, ...], tuple[RequestHead, bool]] = {}
        """By block and by signature, each with a flag that says whether varying headers must be added."""

    def find(self, block: bytes) -> RequestHead | None:
        """Return what the parser would make of ``block``, or None if that is unknown."""
        if len(block) > BLOCK_BYTES_MAX:
            return None
        found = self._heads.get(block)
        if found is None and _WELL_FORMED.fullmatch(block):
            found = self._heads.get((block[0], *_SIGNATURE_PART.findall(block)))
        if found is None:
            return None
        head, lacks_varying = found
        if lacks_varying:
            return with_varying(head, _VARYING_FIELD.findall(block.decode("utf-8", "surrogateescape")))
        return head

    def store(self, block: bytes, head: RequestHead) -> None:
        """Remember the result of parsing a block."""
        if len(block) > BLOCK_BYTES_MAX or not _WELL_FORMED.fullmatch(block):
            return
        parts = _SIGNATURE_PART.findall(block)
        signature = (block[0], *parts)
        if signature in self._heads or sum(map(len, parts)) > CACHED_HEAD_BYTES_MAX:
            return
        if len(self._heads) + 2 > CACHED_HEADS_MAX:
            self._heads.clear()
        stable = without_varying(head)
        if head.content_length == 0 and len(head.headers) == len(stable.headers) + 1:
            stable = head  # as in an increment or a renewal, only the length varies, and the signature has it
        self._heads[signature] = stable, len(stable.headers) < len(head.headers)
        if len(block) <= CACHED_HEAD_BYTES_MAX:
            self._heads[block] = head, False

    def __len__(self) -> int:
        return len(self._heads)
