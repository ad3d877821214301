"""The message codec. A frame is a version byte and a MessagePack array of the type number and fields.

Decoding is total: any input either yields a message whose fields all have their exact type and are within
bounds, or raises ``EncodingError``. The frame is first scanned without building any value, which verifies
every declared length and limits the nesting. msgspec then builds only what the message's declaration allows,
so a hostile 1 MiB frame costs at most about 25 MiB while it is decoded.

For compatibility, unknown trailing fields are skipped, but unknown message types are rejected.

Entries remain opaque bytes here. They are decoded one at a time when they are merged, so a malformed entry
does not invalidate the rest of its frame.
"""

from collections.abc import Sequence
from typing import Any, get_args

import msgpack
import msgspec

from kvgossip.config import FRAME_BYTES_MAX, WIRE_VERSION
from kvgossip.errors import EncodingError
from kvgossip.wire import messages
from kvgossip.wire.adapters import Positional, adapter_of, without_empty_tail


class _Header(Positional):
    type_number: int


_VERSION = bytes([WIRE_VERSION])
_pack = msgspec.msgpack.Encoder().encode
_read_header = msgspec.msgpack.Decoder(_Header).decode
_WRITERS = {
    cls: (number, adapter_of(cls).write or msgspec.structs.astuple)
    for number, cls in messages.MESSAGE_TYPES.items()
}
_READERS = {
    number: (msgspec.msgpack.Decoder(adapter_of(cls).wire_type), adapter_of(cls).read)
    for number, cls in messages.MESSAGE_TYPES.items()
}
_CHANNEL_TYPE_NUMBERS = frozenset(_WRITERS[cls][0] for cls in get_args(messages.ChannelMessage))
_SHORT_ARRAY_HEADERS = range(0x90, 0xA0)
"""The single bytes with which MessagePack begins an array of up to 15 items."""


def encode(message: messages.Message, piggyback: messages.MemberNews | None = None) -> bytes:
    """Encode ``message`` as a frame, optionally followed by piggybacked membership updates."""
    return _VERSION + _pack_message(message) + (b"" if piggyback is None else _pack_message(piggyback))


def decode(frame: bytes) -> messages.Message:
    """Decode a frame, discarding any piggybacked updates. Raises ``EncodingError``."""
    return decode_frame(frame)[0]


def decode_frame(frame: bytes) -> tuple[messages.Message, messages.MemberNews | None]:
    """Return a frame's message and piggybacked updates. Raises ``EncodingError`` (the sender's fault)."""
    if not 2 <= len(frame) <= FRAME_BYTES_MAX:
        raise EncodingError(f"a frame has 2 to {FRAME_BYTES_MAX} bytes, this one {len(frame)}")
    if frame[0] != WIRE_VERSION:
        raise EncodingError(f"wire version {frame[0]}: this node speaks {WIRE_VERSION}")
    body = memoryview(frame)[1:]
    scanner = msgpack.Unpacker(read_size=4096, max_buffer_size=FRAME_BYTES_MAX)
    scanner.feed(body)
    try:
        scanner.skip()
        end = scanner.tell()
        if end == len(body):
            return _read_message(body), None
        scanner.skip()
        message, piggyback = _read_message(body[:end]), _read_message(body[end:])
    except (ValueError, RecursionError, msgpack.UnpackException, msgspec.DecodeError) as error:
        raise EncodingError(f"not a message within the limits: {type(error).__name__}: {error}") from None
    if not isinstance(piggyback, messages.MemberNews):
        raise EncodingError("trailing bytes after the message")
    return message, piggyback


def is_channel_frame(frame: bytes) -> bool:
    """Return True if a frame begins like a pub/sub message (``ChannelMessage``), without decoding it."""
    return len(frame) > 2 and frame[2] in _CHANNEL_TYPE_NUMBERS and frame[1] in _SHORT_ARRAY_HEADERS


def is_frame_of(frame: bytes, message_type: type[messages.Message]) -> bool:
    """Return True if a frame begins like a message of this type, without decoding it."""
    return len(frame) > 2 and frame[2] == _WRITERS[message_type][0] and frame[1] in _SHORT_ARRAY_HEADERS


def all_fields(message: messages.Message) -> Sequence[Any]:
    """Return the type number and all fields, including the empty trailing ones that ``encode`` omits.

    Tests and the simulator append a field to the result to imitate a message from a later release.
    """
    number, write = _WRITERS[type(message)]
    return (number, *write(message))


def _pack_message(message: messages.Message) -> bytes:
    return _pack(without_empty_tail(all_fields(message), type(message)))


def _read_message(data: memoryview) -> messages.Message:
    number = _read_header(data).type_number
    if number not in _READERS:
        raise EncodingError(f"message type {number} is unknown")
    decoder, read = _READERS[number]
    try:
        message: messages.Message = read(decoder.decode(data)) if read else decoder.decode(data)
    except (EncodingError, msgspec.ValidationError) as error:
        raise EncodingError(f"message type {number}: {error}") from None
    return message
