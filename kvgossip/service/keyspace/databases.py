"""Scans and flushes the selected Redis database.

All databases share one sorted namespace, in which a reserved prefix tells them apart (``naming.py``)::

    42                       database 0, sorted before the reserved prefix
    @kvgossip-db/0/ESCAPED   database 0, a binary name that had to be escaped
    @kvgossip-db/1/user:1    database 1
    user:1                   database 0, sorted after the reserved prefix

Databases 1 to 15 are thus one range each, and database 0 is three. If keys from an older release already use
the reserved prefix, the cluster does not support databases, and all names belong to database 0.
"""

from collections.abc import Sequence
from functools import partial

from kvgossip.model.database_names import DATABASE_PREFIXES, RESERVED_PREFIX, prefixed_name
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import Key, Kind, collection_of, element_bounds, is_element
from kvgossip.model.permissions import Action
from kvgossip.replica.reads.scan import STEP_ROWS, Scan, upper_bound
from kvgossip.replica.reads.view import view_of
from kvgossip.replica.writes.operations import Write
from kvgossip.service.completeness import check_complete
from kvgossip.service.keyspace import collections, staging
from kvgossip.service.keyspace.key_types import TYPES
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import require_databases, supports_databases

_ELEMENT_SEPARATOR = b"\0"


def scan_database(keyspace: Keyspace, kind: Kind, action: Action, prefix: bytes = b"") -> list[Scan]:
    """Return scans, in key order, over the keys with a text ``prefix`` for which the client has a permission.

    Of a hash or set, ``Scan.step`` returns only the first live element.
    """
    kind_byte = bytes([kind])
    is_collection = kind is not Kind.KV
    granted = keyspace.caller.permit.permissions.stored_prefixes(action)
    make_scan = partial(
        Scan,
        allowed=[kind_byte + granted_prefix for granted_prefix in granted],
        separator=_ELEMENT_SEPARATOR if is_collection else b"",
    )
    within_reserved = make_scan(Key(kind_byte + prefixed_name(keyspace.database, prefix)))
    if keyspace.database != 0:
        require_databases(keyspace)
        return [within_reserved]
    if is_collection and _ELEMENT_SEPARATOR in prefix:
        # A collection's name can contain the separator only in escaped form, so no plain name matches.
        return [within_reserved] if supports_databases(keyspace) else []
    plain_prefix = Key(kind_byte + prefix)
    if not supports_databases(keyspace):  # there are no other databases to skip
        return [make_scan(plain_prefix)]
    reserved = kind_byte + RESERVED_PREFIX
    before_reserved = make_scan(plain_prefix, end=reserved)
    after_reserved = make_scan(plain_prefix, start=upper_bound(reserved))
    return [before_reserved, within_reserved, after_reserved]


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


def flush(keyspace: Keyspace, databases: Sequence[int]) -> Steps[None]:
    """Delete every string, hash and set of these databases that the client may write, and log that.

    Hidden types are deleted first, which keeps other clients from seeing one appear.
    """
    _require_any_write(keyspace, databases)
    check_complete(keyspace.caller)  # an incomplete node would miss keys
    deleted = 0
    has_finished = False
    try:
        for database in databases:
            with keyspace.using(database):
                for kind in (Kind.SET, Kind.MAP):
                    for scan in scan_database(keyspace, kind, Action.WRITE):
                        while not scan.is_done:
                            deleted += yield from _delete_next_collection(keyspace, scan)
                deleted += yield from _delete_strings(keyspace)
        has_finished = True
    finally:
        keyspace.caller.node.note_bulk_change(
            "keys-flushed",
            keyspace.caller.permit.account_name,
            count=deleted,
            is_complete=has_finished,
            database=databases[0] if len(databases) == 1 else "all",
        )


def _require_any_write(keyspace: Keyspace, databases: Sequence[int]) -> None:
    """Reject a flush by a client that may write nothing in these databases, which would seem to succeed."""
    if any(_may_write_some_key(keyspace, database) for database in databases):
        return
    # Raise the usual permission error, for the prefix of the first database.
    missing_prefix = DATABASE_PREFIXES[databases[0]] if databases[0] else b""
    keyspace.caller.permit.require_key(Action.WRITE, Key(bytes([Kind.KV]) + missing_prefix))


def _may_write_some_key(keyspace: Keyspace, database: int) -> bool:
    with keyspace.using(database):
        scans = scan_database(keyspace, Kind.KV, Action.WRITE)
    # A scan covers only permitted prefixes. If its range contains none, it is done before it starts.
    return any(not scan.is_done for scan in scans)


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
