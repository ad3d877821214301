"""Detects whether a key has changed, for Redis's WATCH.

WATCH takes a fingerprint of the key's local rows, and EXEC takes another. The transaction is aborted if the
two differ. A hash of the live values is not enough, because it misses a value that came and went in between::

    what happened after WATCH                        detected by
    a value was written, deleted or has expired      ``digest``
    a field or member was added and removed again    ``last_deleted``
    a string was set and has expired again           ``last_deleted``
    a string was set and deleted again               ``delete_count``

The last case cannot rely on the timestamp of the string's tombstone, because DEL of a missing key writes one
too, and that is not a change. The node instead counts the deletes that have found a value.
"""

from typing import NamedTuple

from xxhash import xxh3_128

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.ids import element_bounds
from kvgossip.replica.reads.scan import STEP_ROWS, Scan
from kvgossip.replica.reads.view import View, read_collection_expiry, view_of
from kvgossip.replica.writes.deletions import DeleteObserver
from kvgossip.service.completeness import check_complete
from kvgossip.service.keyspace.key_types import possible_collections
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, Keyspace, Steps
from kvgossip.service.keyspace.naming import stored_key, string_key


class KeyFingerprint(NamedTuple):
    digest: bytes
    """A hash of the dots of all live values."""
    last_deleted: Timestamp
    """The timestamp of the latest removed element or expired value. Tombstone GC can lower it."""
    size: int
    """The bytes in the storage keys and values of all live rows, for MEMORY USAGE. WATCH ignores it."""
    wall_ms: int
    delete_observer: DeleteObserver
    """The node counts the string's deletes in this object for as long as a fingerprint refers to it."""
    delete_count: int
    """The observer's count at ``wall_ms``."""

    def differs_from(self, earlier: KeyFingerprint) -> bool:
        if self.digest != earlier.digest or self.last_deleted > earlier.last_deleted:
            return True
        new_deletes = self.delete_count - earlier.delete_count
        if new_deletes == 1:
            # Deleting a value that had expired before WATCH is no change. One without a TTL never expires.
            return self.delete_observer.last_expiry_ms > earlier.wall_ms
        return new_deletes > 1  # both deletes found a value, so there was a write between them


def read_fingerprint(keyspace: Keyspace, name: bytes) -> Steps[KeyFingerprint]:
    digest = xxh3_128()
    last_deleted = TIMESTAMP_ZERO
    size = 0

    def add(view: View) -> None:
        nonlocal last_deleted, size
        if view.value is not None:
            digest.update(b"%b%r" % (view.key, view.dots()))
            size += len(view.key) + len(view.value.body)
        elif view.entry is not None:
            last_deleted = max(last_deleted, view.entry.timestamp)

    string = keyspace.read(string_key(keyspace, name))
    deletes = keyspace.caller.node.replica.group_commit.deletions.observe(string.key)
    wall_ms, delete_count = keyspace.wall_ms, deletes.count
    if not string.is_deleted:
        add(string)
    if not size:
        check_complete(keyspace.caller)
    for kind in possible_collections(keyspace, name):
        scan = Scan(element_bounds(stored_key(keyspace, kind, name))[0])
        while not scan.is_done:
            expiry = read_collection_expiry(keyspace.rows, scan.prefix)
            for key, data in scan.raw_step(keyspace.rows, STEP_ROWS):
                add(view_of(key, decode_entry(key, data), "", keyspace.wall_ms, expiry))
                keyspace.cost += 2 + len(data) // BYTES_PER_COST
            yield
    return KeyFingerprint(digest.digest(), last_deleted, size, wall_ms, deletes, delete_count)
