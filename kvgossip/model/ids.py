"""Identifiers: storage keys, replica IDs, generations and addresses.

A storage key is one byte for the data type (``Kind``), followed by the name that clients use. Because the
type is part of the key, entries of different types never meet in a merge, and the layers below the API handle
a single bytes object.

A *collection* (a set or map) has one row per *element* (a set member or map field). The storage key of an
element is ``kind name 0x00 element``. The row that stores the collection's TTL has the key ``kind name``, and
so sorts directly before its elements.
"""

from enum import IntEnum
from typing import NewType

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.errors import EncodingError, KeyNameError, LimitError

ReplicaId = NewType("ReplicaId", int)
"""A random, nonzero 64-bit ID.

The type serves two purposes. A *replica ID* identifies a data directory as a cluster member. A *writer ID*
identifies the author in a dot. A node can change its writer ID and keep its replica ID
(``replica/writes/writer_id.py``).
"""

Generation = NewType("Generation", int)
"""A restart counter, incremented and persisted each time a replica starts."""

StartNumber = NewType("StartNumber", int)
"""A random 64-bit ID of one process start. It distinguishes cloned directories with the same generation."""

Address = NewType("Address", str)
"""``host:port`` of a peer listener, as that peer advertises it."""

Key = NewType("Key", bytes)

ID_MAX = (1 << 64) - 1


class Kind(IntEnum):
    """The data type of a key, which determines its merge.

    The numbers are part of the disk and wire formats.
    """

    KV = 1
    """A last-write-wins register, or a counter."""
    MV = 2
    """A multi-value register, which keeps concurrent writes as siblings."""
    SET = 3
    MAP = 4
    IDEMPOTENCY = 5
    """An idempotency record (``model/idempotency_record.py``)."""
    RECORD = 6
    """One version of a key in its history. This kind and the next two are *history rows*.

    The name of a history row starts with the key or prefix that it concerns, including that key's own kind
    byte (``model/history/``).
    """
    POLICY = 7
    """The history retention settings of a key prefix."""
    PURGE = 8
    """A marker that erases the old values from a key's history."""


COLLECTIONS = (Kind.SET, Kind.MAP)
CLIENT_KINDS = (Kind.KV, Kind.MV, *COLLECTIONS)
"""The data types that clients can address."""
RECORD_SUFFIX_BYTES = 26
"""The length of the version suffix in the key of a history record."""
ROW_KEY_BYTES_MAX = 2 + KEY_BYTES_MAX + RECORD_SUFFIX_BYTES
"""The longest storage key, that of a history record: two kind bytes, the name and the suffix."""
_FIRST_HISTORY_KIND = int(Kind.RECORD)
_FIRST_COLLECTION, _LAST_COLLECTION = int(Kind.SET), int(Kind.MAP)
_SEPARATOR = 0
_SEPARATOR_BYTE, _BYTE_AFTER_SEPARATOR = bytes([_SEPARATOR]), bytes([_SEPARATOR + 1])
_KIND_BYTES = {kind: bytes([kind]) for kind in Kind}
_KINDS = {int(kind): kind for kind in Kind}


def make_key(kind: Kind, name: bytes) -> Key:
    """Build the storage key for a client's ``name``, which must be 1 to ``KEY_BYTES_MAX`` bytes of UTF-8.

    Keys are compared bytewise. Raises ``KeyNameError`` or ``LimitError`` (the client's fault).
    """
    if not name:
        raise KeyNameError("the key is empty; it must be 1 to 1,024 bytes long")
    if len(name) > KEY_BYTES_MAX:
        raise LimitError(
            f"the key is {len(name)} bytes long, but the limit is {KEY_BYTES_MAX}",
            limit="key_bytes_max",
            limit_value=KEY_BYTES_MAX,
        )
    try:
        name.decode()
    except UnicodeDecodeError as error:
        raise KeyNameError(f"the key is not valid UTF-8 ({error.reason} at byte {error.start})") from None
    return Key(_KIND_BYTES[kind] + name)


def make_collection_key(kind: Kind, name: bytes) -> Key:
    """Build the key of a set or map. Raises like ``make_key``, and also if ``name`` contains a zero byte."""
    if _SEPARATOR in name:
        raise KeyNameError("the name of a set or map must not contain a zero byte")
    return make_key(kind, name)


def make_element_key(collection: Key, element: bytes) -> Key:
    """Build the key of a member or field of ``collection``. Raises like ``make_key``."""
    name = collection[1:] + _SEPARATOR_BYTE + element
    if len(name) > KEY_BYTES_MAX:
        raise LimitError(
            f"the collection name and the element name total {len(name) - 1} bytes, but the limit is"
            f" {KEY_BYTES_MAX - 1}; use a hash as the element name, and store the full text elsewhere",
            limit="element_bytes_max",
            limit_value=KEY_BYTES_MAX - 1,
        )
    if name.isascii():  # fast path
        return Key(collection[:1] + name)
    return make_key(kind_of(collection), name)


def is_element(key: Key) -> bool:
    return _FIRST_COLLECTION <= key[0] <= _LAST_COLLECTION and _SEPARATOR in key


def is_collection_key(key: Key) -> bool:
    """True for the key of a set or map itself, as opposed to one of its elements."""
    return _FIRST_COLLECTION <= key[0] <= _LAST_COLLECTION and _SEPARATOR not in key


def collection_of(element: Key) -> Key:
    return Key(element[: element.index(_SEPARATOR)])


def element_bounds(collection: Key) -> tuple[Key, Key]:
    """Return the half-open key range that contains the elements of ``collection``."""
    return Key(collection + _SEPARATOR_BYTE), Key(collection + _BYTE_AFTER_SEPARATOR)


def element_name(element: Key) -> bytes:
    """Return the member or field name that clients use."""
    return element[element.index(_SEPARATOR) + 1 :]


def check_key(raw: bytes) -> Key:
    """Validate a key received from a peer or read from disk. Raises ``EncodingError``."""
    if not raw or raw[0] not in _KINDS:
        raise EncodingError(f"not a key of a known kind: {raw[:16]!r}")
    if raw[0] >= _FIRST_HISTORY_KIND:
        return _check_history_key(raw)
    has_empty_name = len(raw) > 1 and raw[1] == _SEPARATOR
    if has_empty_name and _FIRST_COLLECTION <= raw[0] <= _LAST_COLLECTION:
        raise EncodingError("an element of a set or map without a name")
    if 1 < len(raw) <= KEY_BYTES_MAX and raw.isascii():  # fast path
        return Key(raw)
    try:
        make_key(_KINDS[raw[0]], raw[1:])
    except (KeyNameError, LimitError) as error:
        raise EncodingError(str(error)) from None
    return Key(raw)


def is_history(key: Key) -> bool:
    """True for a history row: a recorded version, a retention policy or a purge marker."""
    return key[0] >= _FIRST_HISTORY_KIND


def _check_history_key(raw: bytes) -> Key:
    """Validate the key of a history row, and the ``kv`` or ``mv`` key or prefix (``subject``) within it."""
    subject = raw[1:]
    if raw[0] == Kind.RECORD:
        subject, suffix = subject[:-RECORD_SUFFIX_BYTES], subject[-RECORD_SUFFIX_BYTES:]
        # The suffix is the separator 0xff, a timestamp (which never starts with 0xff), a dot, and a
        # byte from 0 to 2 for the record's ``Source`` (``model/history/record.py``).
        if not subject or suffix[0] != 0xFF or suffix[1] == 0xFF or suffix[-1] > 2:
            raise EncodingError("not the key of a history record")
    if not subject or subject[0] not in (Kind.KV, Kind.MV):
        raise EncodingError("a history row belongs to a data type without history")
    # Only a policy may have an empty name, as the prefix that matches all keys.
    if len(subject) > 1 or raw[0] != Kind.POLICY:
        check_key(subject)
    return Key(raw)


def kind_of(key: Key) -> Kind:
    return _KINDS[key[0]]


def name_of(key: Key) -> bytes:
    return key[1:]


def format_id(number: int) -> str:
    """Format a replica ID or start number as 16 hex digits, for logs and JSON."""
    return f"{number:016x}"
