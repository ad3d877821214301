"""The message codec. A frame is a version byte and a msgpack array of the type number and fields.

Decoding is total: any input either yields a message whose fields all have their exact type and are within
bounds, or raises ``EncodingError``. A frame is read field by field according to its type, because msgpack
allocates every declared length before it sees the items: 3 KB of nested array headers would cost 76 MiB.
Arrays are accepted only where the schema expects one, and maps (and thus duplicate keys) and extension types
are rejected. A hostile 1 MiB frame costs at most about 25 MiB while it is decoded.

``wire/schema.py`` lists the fields of each message. For compatibility, unknown trailing fields are skipped,
but unknown message types are rejected. A field that was added later defaults to an empty value.

Entries remain opaque bytes here. They are decoded one at a time when they are merged, so a malformed entry
does not invalidate the rest of its frame.
"""

from typing import Any, get_args

import msgpack

from kvgossip.config import FRAME_BYTES_MAX, WIRE_VERSION
from kvgossip.errors import EncodingError
from kvgossip.wire import messages
from kvgossip.wire.fields import (
    REQUIRED,
    Fields,
    attribute_writer,
    read_fields,
    trim_empty_fields,
)
from kvgossip.wire.schema import MESSAGE_TYPES


def _reject_container(*parts: object) -> None:
    raise EncodingError("unexpected container")


_SCALARS_ONLY: dict[str, Any] = {"max_array_len": 0, "max_map_len": 0, "max_ext_len": 0}
"""Restricts ``unpack`` to scalars. Expected arrays are read with ``read_array_header``."""
if msgpack.Unpacker.__module__ == "msgpack.fallback":
    # The pure-Python unpacker applies these limits to headers and skipped fields too. It does not
    # preallocate, so hooks are sufficient.
    _SCALARS_ONLY = {
        "list_hook": _reject_container,
        "object_pairs_hook": _reject_container,
        "ext_hook": _reject_container,
    }

_VERSION = bytes([WIRE_VERSION])
_pack = msgpack.Packer(use_bin_type=True, autoreset=True).pack
_TYPE_NUMBERS: dict[type, int] = {row.cls: row.number for row in MESSAGE_TYPES}
_WRITERS = {row.number: attribute_writer(row.cls.__match_args__, row.fields) for row in MESSAGE_TYPES}
_REQUIRED_COUNTS = {
    row.number: sum(field.default is REQUIRED for field in row.fields) for row in MESSAGE_TYPES
}
"""How many fields of each message are always sent."""
_READERS: dict[int, tuple[type, Fields]] = {row.number: (row.cls, row.fields) for row in MESSAGE_TYPES}
_CHANNEL_TYPE_NUMBERS = frozenset(_TYPE_NUMBERS[cls] for cls in get_args(messages.ChannelMessage))
_SHORT_ARRAY_HEADERS = range(0x90, 0xA0)
"""The single bytes with which msgpack begins an array of up to 15 items."""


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
    unpacker = msgpack.Unpacker(read_size=4096, max_buffer_size=FRAME_BYTES_MAX, **_SCALARS_ONLY)
    unpacker.feed(memoryview(frame)[1:])
    body_size = len(frame) - 1  # without the version byte
    try:
        message = _read_message(unpacker)
        # Any bytes after the first message must be exactly one ``MemberNews``.
        piggyback = _read_message(unpacker) if unpacker.tell() != body_size else None
    except (ValueError, TypeError, OverflowError, msgpack.UnpackException) as error:
        raise EncodingError(f"not a message within the limits: {type(error).__name__}: {error}") from None
    is_fully_read = unpacker.tell() == body_size
    if is_fully_read and (piggyback is None or isinstance(piggyback, messages.MemberNews)):
        return message, piggyback
    raise EncodingError("trailing bytes after the message")


def is_channel_frame(frame: bytes) -> bool:
    """Return True if a frame begins like a pub/sub message (``ChannelMessage``), without decoding it."""
    return len(frame) > 2 and frame[2] in _CHANNEL_TYPE_NUMBERS and frame[1] in _SHORT_ARRAY_HEADERS


def is_frame_of(frame: bytes, message_type: type[messages.Message]) -> bool:
    """Return True if a frame begins like a message of this type, without decoding it."""
    return len(frame) > 2 and frame[2] == _TYPE_NUMBERS[message_type] and frame[1] in _SHORT_ARRAY_HEADERS


def all_fields(message: messages.Message) -> tuple[Any, ...]:
    """Return the type number and all fields, including the empty trailing ones that ``encode`` omits.

    Tests and the simulator append a field to the result to imitate a message from a later release.
    """
    number = _TYPE_NUMBERS[type(message)]
    return (number, *_WRITERS[number](message))


def _pack_message(message: messages.Message) -> bytes:
    fields = all_fields(message)
    # ``fields[0]`` is the type number, which is always sent in addition to the required fields.
    packed: bytes = _pack(trim_empty_fields(fields, 1 + _REQUIRED_COUNTS[fields[0]]))
    return packed


def _read_message(unpacker: msgpack.Unpacker) -> messages.Message:
    count = unpacker.read_array_header()
    number = unpacker.unpack() if count else None
    if type(number) is not int:
        raise EncodingError("a message is an array that begins with its type number")
    reader = _READERS.get(number)
    if reader is None:
        raise EncodingError(f"message type {number} is unknown")
    make, fields = reader
    try:
        message: messages.Message = make(*read_fields(unpacker, count - 1, fields))
        return message
    except EncodingError as error:
        raise EncodingError(f"message type {number}: {error}") from None
