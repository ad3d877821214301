"""Compression of the frames on a link: the setting, its negotiation, and the format.

A compressed frame is ``MARKER`` followed by one raw DEFLATE stream (RFC 1951). Each frame is compressed
independently. A link therefore keeps no compression state, may start or stop compressing at any frame, and
the size of a frame depends on no other frame. Only open links call this module, so the handshake is
never compressed, and nothing is decompressed for a peer that is not authenticated.

WebSocket's ``permessage-deflate`` has none of these properties in aiohttp.
"""

import zlib
from enum import StrEnum

from kvgossip.config import FRAME_BYTES_MAX
from kvgossip.errors import EncodingError

MARKER = b"\xffDFL"
"""No uncompressed frame begins with this, because its first byte is the wire version."""
COMPRESSED_BYTES_MIN = 512
"""Smaller frames shrink too little to be worth the CPU time."""
SAMPLED_BYTES_MIN = 16 << 10
"""A frame of this size is compressed only if a sample of it shrinks. Incompressible data is the slowest."""
_SAMPLE_COUNT = 4
_SAMPLE_BYTES = 1 << 10
_RATIO_MAX = 0.95
_RAW_DEFLATE = -zlib.MAX_WBITS
"""A negative window size makes zlib omit its header and checksum."""


class Compression(StrEnum):
    AUTO = "auto"
    """Only on slow links and on links to other zones (``wan/tuning.py``)."""
    ALWAYS = "always"
    NEVER = "never"

    def negotiate(self, offered: str) -> Compression:
        """Return a link's mode, given the mode that the peer ``offered``, if any.

        ``NEVER`` on either side wins, then ``ALWAYS``.
        """
        if self is Compression.NEVER or offered not in (Compression.AUTO, Compression.ALWAYS):
            return Compression.NEVER
        return Compression.ALWAYS if offered == Compression.ALWAYS else self


def compress(frame: bytes) -> bytes:
    """The compressed frame, or ``frame`` itself if compression would save too little."""
    if len(frame) < COMPRESSED_BYTES_MIN:
        return frame
    if len(frame) >= SAMPLED_BYTES_MIN:
        step = len(frame) // _SAMPLE_COUNT
        sample = b"".join(
            frame[step * index : step * index + _SAMPLE_BYTES] for index in range(_SAMPLE_COUNT)
        )
        if _deflate(sample) is None:
            return frame
    deflated = _deflate(frame)
    return frame if deflated is None else MARKER + deflated


def decompress(data: bytes) -> bytes:
    """Invert ``compress``. The output is limited to ``FRAME_BYTES_MAX``.

    Raises ``EncodingError`` (the sender's fault).
    """
    if not data.startswith(MARKER):
        return data
    stream = zlib.decompressobj(_RAW_DEFLATE)
    try:
        frame = stream.decompress(memoryview(data)[len(MARKER) :], FRAME_BYTES_MAX + 1)
    except zlib.error as error:
        raise EncodingError(f"a compressed frame is corrupt: {error}") from None
    if len(frame) > FRAME_BYTES_MAX:
        raise EncodingError(f"a compressed frame expands to more than {FRAME_BYTES_MAX:,} bytes")
    if not stream.eof or stream.unused_data:
        raise EncodingError("a compressed frame is truncated, or has trailing bytes")
    return frame


def _deflate(data: bytes) -> bytes | None:
    """Compress ``data``, or return None if that saves too little."""
    deflated = zlib.compress(data, zlib.Z_BEST_SPEED, _RAW_DEFLATE)
    return deflated if len(deflated) <= _RATIO_MAX * len(data) else None
