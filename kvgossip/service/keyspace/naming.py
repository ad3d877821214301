"""Converts between the names that a Redis client sends and the keys of the store.

Redis has 16 databases and allows any bytes in a name, whereas the store has one namespace of UTF-8 names.
Names that do not fit are therefore stored under a reserved prefix (``model/database_names.py``).

Release 0.4.0 did not reserve the prefix, so an upgraded cluster may have ordinary keys that start with it.
Until those are gone, the cluster does not support databases: only database 0 exists, names are stored
unchanged, and binary names are rejected. All conversions must use this module, which handles that case.
"""

from collections.abc import Iterable

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.database_names import (
    DATABASE_COUNT,
    RESERVED_PREFIX,
    DatabaseKey,
    decode_name,
    encode_name,
    is_storable,
)
from kvgossip.model.ids import Key, Kind, collection_of, is_element, kind_of, make_key, name_of
from kvgossip.model.permissions import Action
from kvgossip.replica.write_dispatch import MARKER_KEY, is_prefix_in_use
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace.keyspace import Keyspace

_KIND_BYTES = {kind: bytes([kind]) for kind in Kind}
_STRING_BYTE = _KIND_BYTES[Kind.KV]


# -- from a Redis name to a key


def string_key(keyspace: Keyspace, name: bytes, action: Action = Action.READ) -> Key:
    """Return the key of the string ``name``, if the name is valid and the client has the permission."""
    is_plain = not keyspace.database and name.isascii() and not name.startswith(RESERVED_PREFIX)
    if is_plain and 0 < len(name) <= KEY_BYTES_MAX:  # fast path
        key = Key(_STRING_BYTE + name)
    else:
        key = validated_key(keyspace, Kind.KV, name)
    if keyspace.caller.permit.is_restricted:
        keyspace.caller.permit.require_key(action, key)
    return key


def require_writable(keyspace: Keyspace, names: Iterable[bytes]) -> None:
    """Check all names of an operation before it writes the first."""
    for name in names:
        string_key(keyspace, name, Action.WRITE)


def validated_key(keyspace: Keyspace, kind: Kind, name: bytes) -> Key:
    """Return the storage key of a string, hash or set, if the name is neither empty nor too long."""
    if not 0 < len(name) <= KEY_BYTES_MAX:
        return make_key(kind, name)  # raises the usual error
    key = stored_key(keyspace, kind, name)
    stored_size = len(key) - 1
    if stored_size > KEY_BYTES_MAX:
        detail = (
            f"the key is {stored_size} bytes long with its database prefix and escaped bytes, but the"
            f" limit is {KEY_BYTES_MAX}; use a shorter key"
        )
        raise OperationError(Reason.BAD_KEY, detail)
    return key


def stored_key(keyspace: Keyspace, kind: Kind, name: bytes) -> Key:
    """Return the storage key for a lookup. It may be too long to exist."""
    return Key(_KIND_BYTES[kind] + stored_name(keyspace, kind, name))


def stored_name(keyspace: Keyspace, kind: Kind, name: bytes) -> bytes:
    if not keyspace.database and name.isascii() and 0 not in name and not name.startswith(RESERVED_PREFIX):
        return name  # fast path
    stored = encode_name(kind, keyspace.database, name)
    is_prefixed = stored != name
    if is_prefixed and not supports_databases(keyspace):
        if keyspace.database != 0 or not is_storable(kind, name):
            require_databases(keyspace)
        return name  # the name itself starts with the reserved prefix, as release 0.4.0 allowed
    return stored


# -- from a key to a Redis name


def redis_key_of(keyspace: Keyspace, key: Key) -> DatabaseKey | None:
    """Return the database and name to which a row belongs, or None if Redis clients cannot address it."""
    stored = name_of(collection_of(key) if is_element(key) else key)
    if stored.startswith(RESERVED_PREFIX) and supports_databases(keyspace):
        return decode_name(kind_of(key), stored)
    return DatabaseKey(0, stored)


def redis_name_of(keyspace: Keyspace, key: Key) -> bytes:
    """The inverse of ``stored_key``."""
    if not key.startswith(RESERVED_PREFIX, 1):
        return key[1:]
    redis_key = redis_key_of(keyspace, key)
    assert redis_key is not None
    return redis_key.name


# -- support for databases


def supports_databases(keyspace: Keyspace) -> bool:
    return has_used_databases(keyspace) or not is_prefix_in_use(keyspace.rows, keyspace.wall_ms)


def has_used_databases(keyspace: Keyspace) -> bool:
    """Return True once any node has written to databases 1 to 15, or has written a binary name.

    The first such write also stores a replicated marker row (``replica/write_dispatch.py``). It proves that
    the keys under the reserved prefix do not come from an older release.
    """
    if not keyspace.has_seen_database_marker:
        keyspace.has_seen_database_marker = keyspace.read(MARKER_KEY).value is not None
    return keyspace.has_seen_database_marker


def require_databases(keyspace: Keyspace) -> None:
    if not supports_databases(keyspace):
        # An incomplete node may merely lack the marker, so report that instead.
        check_complete(keyspace.caller)
        detail = (
            "databases 1 to 15 and binary keys are unavailable, because an older release has stored keys"
            f" that start with {RESERVED_PREFIX.decode()}; rename or delete those keys in database 0"
        )
        raise OperationError(Reason.BAD_KEY, detail)


def available_databases(keyspace: Keyspace) -> range:
    return range(DATABASE_COUNT if supports_databases(keyspace) else 1)
