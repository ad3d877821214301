"""Determines whether a Redis name is a string, a hash or a set."""

from collections.abc import Sequence

from kvgossip.errors import KvGossipError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, element_bounds
from kvgossip.replica.reads.scan import INDEXED_ROWS_MIN, STEP_BYTES
from kvgossip.replica.reads.view import peek_element, read_collection_expiry
from kvgossip.service.completeness import check_complete
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import stored_key, stored_name, string_key, supports_databases

COLLECTION_TYPES = (Kind.MAP, Kind.SET)
TYPES = (Kind.KV, *COLLECTION_TYPES)
"""Each type hides the later ones."""
_FIRST_PAGE_ROWS = 2
_PAGE_ROWS_MAX = 256


class WrongTypeError(KvGossipError):
    """The key has a different type than the operation requires."""


def hidden_types(kind: Kind) -> Sequence[Kind]:
    return TYPES[TYPES.index(kind) + 1 :]


def look_up(
    keyspace: Keyspace, name: bytes, *, is_type_check: bool = False
) -> Steps[tuple[Kind | None, Value | None]]:
    """Return the visible type of a name, and its value if it is a string.

    An incomplete node raises ``OperationError`` for a missing name, which may exist elsewhere.
    ``is_type_check`` suppresses that, for a write such as INCR that is valid either way.
    """
    key = string_key(keyspace, name)
    first_run = keyspace.run_count
    value = keyspace.read_string(key)
    if value is None and possible_collections(keyspace, name):
        for kind in COLLECTION_TYPES:
            has_elements = yield from collection_exists(keyspace, kind, name)
            is_new_run = first_run != keyspace.run_count
            if is_new_run:  # another client may have set the string meanwhile
                value = keyspace.read_string(key)
            if has_elements and value is None:
                return kind, None
    if value is not None:
        return Kind.KV, value
    if not is_type_check:
        check_complete(keyspace.caller)
    return None, None


def require_no_collection(keyspace: Keyspace, name: bytes) -> Steps[None]:
    """Reject a hash or set if the node is incomplete, and so could delete only a part of it."""
    for kind in COLLECTION_TYPES:
        if (yield from collection_exists(keyspace, kind, name)):
            check_complete(keyspace.caller)


def may_be_collection(keyspace: Keyspace, name: bytes) -> bool:
    """Return False if no hash or set can have this name, which saves searching for one."""
    if not keyspace.caller.node.replica.group_commit.formats.has_extended_types:
        return False
    # A zero byte in a collection's name must be escaped, which needs the same key prefix as databases do.
    return b"\0" not in name or supports_databases(keyspace)


def possible_collections(keyspace: Keyspace, name: bytes) -> Sequence[Kind]:
    """Return the types of collection that may have a row with this name. A transaction rules most out."""
    if not may_be_collection(keyspace, name):
        return ()
    if keyspace.transaction is None:  # the read cache must see the search, to know what a reply depends on
        return COLLECTION_TYPES
    return keyspace.transaction.collection_filter.possible_kinds(stored_name(keyspace, Kind.MAP, name))


def has_collection_rows(keyspace: Keyspace, name: bytes) -> bool:
    """Return True if a hash or set of this name has any row, even a deleted or expired one.

    The row with its TTL directly precedes its elements, so one seek per type finds both.
    """
    for kind in possible_collections(keyspace, name):
        collection = stored_key(keyspace, kind, name)
        _, end = element_bounds(collection)
        keyspace.cost += 2
        if keyspace.rows.scan_bytes(collection, end, rows_max=1, bytes_max=1):
            return True
    return False


def collection_exists(keyspace: Keyspace, kind: Kind, name: bytes) -> Steps[bool]:
    """Return True if the hash or set exists, even if another type hides it."""
    return kind in possible_collections(keyspace, name) and (
        yield from has_live_element(keyspace, stored_key(keyspace, kind, name))
    )


def has_live_element(keyspace: Keyspace, collection: Key) -> Steps[bool]:
    """Return True if a collection has an element that is neither deleted nor expired.

    Usually the first row is live. To get past many tombstones, the search reads growing pages, and between
    them tries the element index.
    """
    start, end = element_bounds(collection)
    rows_max = _FIRST_PAGE_ROWS
    keyspace.cost += 2
    while rows := keyspace.rows.scan_bytes(start, end, rows_max=rows_max, bytes_max=STEP_BYTES):
        first_key, _ = rows[0]
        expiry = read_collection_expiry(keyspace.rows, first_key)
        for key, data in rows:
            is_live, _ = peek_element(key, data, expiry, keyspace.wall_ms)
            if is_live:
                return True
        keyspace.cost += len(rows)
        last_key, _ = rows[-1]
        start = Key(last_key + b"\0")  # the smallest key after it
        rows_max = min(16 * rows_max, _PAGE_ROWS_MAX)
        yield
        is_worth_indexing = len(rows) >= INDEXED_ROWS_MIN
        while index := keyspace.rows.element_index(start, keyspace.wall_ms, create=is_worth_indexing):
            keyspace.cost += 1 + index.rows_read
            if index.keys or index.is_complete:
                return bool(index.keys)
            start = index.end  # the index is built in parts, and has no live element so far
            yield
    return False
