"""The payload of a write: its body, content type and expiry time."""

import re
from typing import NamedTuple

DEFAULT_CONTENT_TYPE = "application/octet-stream"
_INTEGER = re.compile(rb"\s*([+-]?[0-9]{1,18})\s*", re.ASCII)
_INTEGER_BYTES_MAX = 64
"""The longest body, including whitespace, that is parsed as an integer."""


class Value(NamedTuple):
    """A body of raw bytes with its attributes. Ordered, so that a value can break a tie in a merge.

    An empty ``content_type`` stands for ``application/octet-stream``, which is never spelled out, so that
    equal values have equal encodings. ``expires_ms`` is an absolute wall time by the writer's clock
    (corrected for skew), or 0 for never. Reads treat an expired value as absent. Merges and the Merkle tree
    ignore whether it has expired, so replicas agree whatever their clocks say, and the expired value still
    wins over older writes.
    """

    body: bytes
    content_type: str = ""
    expires_ms: int = 0

    def is_expired(self, wall_ms: int) -> bool:
        return 0 < self.expires_ms <= wall_ms

    def subsumes(self, other: Value) -> bool:
        """True if this value has the body and content type of ``other``, and expires no sooner."""
        if self.body != other.body or self.content_type != other.content_type:
            return False
        return self.expires_ms == 0 or 0 < other.expires_ms <= self.expires_ms


def is_integer(body: bytes) -> bool:
    return len(body) <= _INTEGER_BYTES_MAX and _INTEGER.fullmatch(body) is not None


def parse_integer(value: Value) -> int | None:
    """Parse the body as an integer, ignoring surrounding whitespace. Return None if it is not one."""
    match = _INTEGER.fullmatch(value.body) if len(value.body) <= _INTEGER_BYTES_MAX else None
    return None if match is None else int(match[1])
