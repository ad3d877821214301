"""Scans and flushes the selected Redis database.

Databases 1 to 15 are one range of stored names each. Database 0 has three: the names before the reserved
prefix, its own part of that prefix, and the names after it (``model/database_names.py``).

A function that returns ``Steps`` is a generator: each bare ``yield`` is a point at which other clients may
run, and ``keyspace.cost`` counts the work done, in row reads (``service/keyspace/keyspace.py``).
"""

from collections.abc import Sequence
from functools import partial

from kvgossip.model.database_names import DATABASE_PREFIXES, RESERVED_PREFIX, prefixed_name
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, Kind, collection_of, element_bounds, is_element
from kvgossip.model.permissions import Action
from kvgossip.node.read_path.scan import STEP_ROWS, Scan
from kvgossip.node.read_path.scan_range import upper_bound
from kvgossip.node.read_path.view import view_of
from kvgossip.node.write_path.operations import Write
from kvgossip.service.completeness import check_complete
from kvgossip.service.keyspace import collections, staging
from kvgossip.service.keyspace.key_types import COLLECTION_TYPES, TYPES
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import require_databases, supports_databases


def scan_database(keyspace: Keyspace, kind: Kind, action: Action, prefix: bytes = b"") -> list[Scan]:
    """Return scans, in key order, over the keys with a text ``prefix`` for which the client has a permission.

    ``Scan.step`` returns the first live element of each hash or set.
    """
    kind_byte = bytes([kind])
    granted = keyspace.caller.permit.permissions.stored_prefixes(action)
    scan = partial(
        Scan,
        allowed=[kind_byte + granted_prefix for granted_prefix in granted],
        separator=b"" if kind is Kind.KV else b"\0",
    )
    prefixed_names = scan(Key(kind_byte + prefixed_name(keyspace.database, prefix)))
    if keyspace.database:
        require_databases(keyspace)
        return [prefixed_names]
    if kind is not Kind.KV and b"\0" in prefix:
        return [prefixed_names] if supports_databases(keyspace) else []
    plain = Key(kind_byte + prefix)
    if not supports_databases(keyspace):
        return [scan(plain)]
    reserved = kind_byte + RESERVED_PREFIX
    return [scan(plain, end=reserved), prefixed_names, scan(plain, start=upper_bound(reserved))]


def count_rows(keyspace: Keyspace, count_max: int) -> Steps[int]:
    """Count the rows that a flush of the selected database reads, but stop soon after ``count_max``."""
    count = 0
    for kind in TYPES:
        for scan in scan_database(keyspace, kind, Action.WRITE):
            while count < count_max and not scan.is_done:
                rows = scan.raw_step(keyspace.rows, STEP_ROWS)
                count += len(rows)
                keyspace.cost += 2 + len(rows)
                yield
    return count


def _require_any_write(keyspace: Keyspace, databases: Sequence[int]) -> None:
    """Reject a flush by a client that may write nothing in these databases, which would seem to succeed."""
    permit = keyspace.caller.permit
    for database in databases:
        with keyspace.using(database):
            if not all(scan.is_done for scan in scan_database(keyspace, Kind.KV, Action.WRITE)):
                return
    missing_prefix = DATABASE_PREFIXES[databases[0]] if databases[0] else b""
    permit.require_key(Action.WRITE, Key(bytes([Kind.KV]) + missing_prefix))


def flush(keyspace: Keyspace, databases: Sequence[int]) -> Steps[None]:
    """Delete every string, hash and set of these databases that the client may write, and log that."""
    _require_any_write(keyspace, databases)
    check_complete(keyspace.caller)
    deleted = 0
    is_complete = False
    try:
        for database in databases:
            with keyspace.using(database):
                for kind in reversed(COLLECTION_TYPES):  # hidden types first
                    for scan in scan_database(keyspace, kind, Action.WRITE):
                        while not scan.is_done:
                            deleted += yield from _delete_next_collection(keyspace, scan)
                deleted += yield from _delete_strings(keyspace)
        is_complete = True
    finally:
        keyspace.caller.node.note_bulk_change(
            "keys-flushed",
            keyspace.caller.permit.account_name,
            count=deleted,
            is_complete=is_complete,
            database=databases[0] if len(databases) == 1 else "all",
        )


def _delete_next_collection(keyspace: Keyspace, scan: Scan) -> Steps[bool]:
    """Delete the hash or set of the next stored row, even an expired one. Return whether it was live."""
    yield
    rows = scan.raw_step(keyspace.rows, 1)
    if not rows:
        return False
    key, _ = rows[0]
    collection = collection_of(key) if is_element(key) else key
    _, elements_end = element_bounds(collection)
    scan.seek(elements_end)
    return (yield from collections.delete_collection(keyspace, collection))


def _delete_strings(keyspace: Keyspace) -> Steps[int]:
    deleted = 0
    for scan in scan_database(keyspace, Kind.KV, Action.WRITE):
        deleted += yield from collections.delete_range(keyspace, scan)
    for scan in scan_database(keyspace, Kind.KV, Action.WRITE):
        yield from _delete_expired_strings(keyspace, scan)
    return deleted


def _delete_expired_strings(keyspace: Keyspace, scan: Scan) -> Steps[None]:
    """Write tombstones for the strings that have expired here, because another node may have renewed them."""
    while not scan.is_done:
        for key, data in scan.raw_step(keyspace.rows, STEP_ROWS):
            view = view_of(key, decode_entry(key, data), "", keyspace.wall_ms)
            keyspace.cost += 1
            if view.value is None and not view.is_deleted:
                staging.write(keyspace, [Write(key, None)])
        yield
