r"""Maps the keys of Redis clients, which are any bytes in one of 16 databases, to stored names.

Stored names form a single namespace. They must be UTF-8, and the name of a set or map (a Redis hash) must not
contain a zero byte. A key that breaks these rules is *binary*. A key of database 0 is stored unchanged unless
it is binary or starts with ``RESERVED_PREFIX``. Every other key is stored under its database's prefix::

    database  key              stored name
    0         user:1           user:1
    1         user:1           @kvgossip-db/1/user:1
    0         user:\xac        @kvgossip-db/0/user:\ufffdac
    0         @kvgossip-db/1/  @kvgossip-db/0/@kvgossip-db/1/

Under such a prefix, a zero byte and each byte that is not UTF-8 become U+FFFD and two hex digits, and so do
the bytes of U+FFFD itself. The mapping is one-to-one, and keys that share a text prefix still share one.

The result is an ordinary name, so older releases replicate it. Those releases did not reserve the prefix,
so databases stay unavailable while keys from that time use it (``replica/write_dispatch.py``).
"""

import re
from typing import NamedTuple

from kvgossip.model.ids import Key, Kind, kind_of, make_key, name_of

DATABASE_COUNT = 16
RESERVED_PREFIX = b"@kvgossip-db/"
DATABASE_PREFIXES = tuple(b"%b%d/" % (RESERVED_PREFIX, number) for number in range(DATABASE_COUNT))

_ESCAPE = "\ufffd"
_ESCAPED_BYTE = re.compile(_ESCAPE.encode() + rb"([0-9a-f]{2})")
_ESCAPES = {
    0: f"{_ESCAPE}00",
    ord(_ESCAPE): "".join(f"{_ESCAPE}{byte:02x}" for byte in _ESCAPE.encode()),
    **{0xDC00 + byte: f"{_ESCAPE}{byte:02x}" for byte in range(0x80, 0x100)},
}
"""Replacements by code point. ``surrogateescape`` decodes an invalid byte as U+DC00 plus its value."""
_DATABASES_BY_PREFIX = {prefix: number for number, prefix in enumerate(DATABASE_PREFIXES)}


class DatabaseKey(NamedTuple):
    """A key as Redis clients address it."""

    database: int
    name: bytes


def encode_name(kind: Kind, database: int, name: bytes) -> bytes:
    """Return the stored name of a Redis key. Its length is not checked."""
    if database == 0 and is_storable(kind, name) and not name.startswith(RESERVED_PREFIX):
        return name
    return prefixed_name(database, name)


def decode_name(kind: Kind, stored: bytes) -> DatabaseKey | None:
    """The inverse of ``encode_name``.

    Return None for a name that no Redis key maps to, such as ``@kvgossip-db/99/a``. HTTP clients use stored
    names directly, so they can create one.
    """
    if not stored.startswith(RESERVED_PREFIX):
        return DatabaseKey(0, stored)
    prefix_size = stored.find(b"/", len(RESERVED_PREFIX)) + 1
    database = _DATABASES_BY_PREFIX.get(stored[:prefix_size])
    name = _ESCAPED_BYTE.sub(lambda match: bytes([int(match[1], 16)]), stored[prefix_size:])
    if database is None or not name or encode_name(kind, database, name) != stored:
        return None
    return DatabaseKey(database, name)


def string_key_of(collection: Key) -> Key:
    """Return the key of the string that has the same Redis key as a set or map.

    Their stored names differ if a key of database 0 has a zero byte, which a string stores unchanged.
    """
    stored = name_of(collection)
    redis_key = decode_name(kind_of(collection), stored)
    return make_key(Kind.KV, stored if redis_key is None else encode_name(Kind.KV, *redis_key))


def prefixed_name(database: int, name: bytes) -> bytes:
    """Return the escaped form of a key, or of a text prefix, under the prefix of its database."""
    escaped = name.decode(errors="surrogateescape").translate(_ESCAPES)
    return DATABASE_PREFIXES[database] + escaped.encode()


def with_binary_prefix(prefix: bytes) -> list[bytes]:
    """Return sorted, disjoint stored prefixes that cover both the text and binary keys with ``prefix``.

    For ``user:``, these are ``@kvgossip-db/0/user:`` and ``user:``. A prefix is returned alone if it already
    points into the reserved names, or covers all of them, as the empty prefix does.
    """
    if prefix.startswith(RESERVED_PREFIX) or RESERVED_PREFIX.startswith(prefix):
        return [prefix]
    return sorted([prefix, prefixed_name(0, prefix)])


def prepend_prefix(kind: Kind, prefix: bytes, stored: bytes) -> bytes:
    """Return the stored name of a key that is imported under ``prefix``.

    An ordinary prefix leaves the key in its database. A database's prefix moves a key of database 0 there::

        prefix           stored               result
        old:             a                    old:a
        old:             @kvgossip-db/1/a     @kvgossip-db/1/old:a
        @kvgossip-db/2/  a                    @kvgossip-db/2/a
        @kvgossip-db/2/  @kvgossip-db/0/BIN   @kvgossip-db/2/BIN      (BIN is an escaped binary key)
    """
    key = decode_name(kind, stored)
    if key is None or key.name == stored:
        return prefix + stored
    if prefix.startswith(RESERVED_PREFIX):
        return prefix + stored.removeprefix(DATABASE_PREFIXES[0])
    return encode_name(kind, key.database, prefix + key.name)


def strip_prefix(kind: Kind, prefix: bytes, stored: bytes) -> bytes:
    """Remove ``prefix`` from a name that ``with_binary_prefix`` covers, so ``prepend_prefix`` restores it.

    The result is empty for the key that equals the prefix. A binary key stays escaped, in database 0.
    """
    if not prefix:
        return stored
    if prefix.startswith(RESERVED_PREFIX):
        rest = stored.removeprefix(prefix)
    elif stored.startswith(prefix):
        return encode_name(kind, 0, stored.removeprefix(prefix))
    else:
        rest = stored.removeprefix(prefixed_name(0, prefix))
    escaped = DATABASE_PREFIXES[0] + rest
    return rest if decode_name(kind, escaped) is None else escaped


def is_storable(kind: Kind, name: bytes) -> bool:
    """Return True if ``name`` has only bytes that are allowed in a stored name of this type."""
    try:
        name.decode()
    except UnicodeDecodeError:
        return False
    return kind is Kind.KV or b"\0" not in name
