"""Encodes change markers, which let a revert warn about deleted data that it cannot restore.

Version history is enabled per key prefix, and a *revert* restores a prefix to an earlier time. Sets and maps
have no history, so the revert can only warn the user about those that have changed since then. The same goes
for multi-value (``mv``) keys, if history is enabled only for plain keys.

If the set ``config/admins`` is deleted, GC removes its tombstones within minutes. To keep the warning
possible, GC leaves a *change marker*: a row that lasts as long as old versions under ``config/`` are kept.

    row key = RECEIPT  kind  name        value = the time of the change in milliseconds

Markers share ``Kind.RECEIPT`` with idempotency records, because older releases replicate and expire such rows
without showing them to clients. The name of an idempotency record never starts with a kind byte (the
first byte of every ``Key``, which gives its data type), so the two cannot collide.
"""

from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind


def marker_key(key: Key) -> Key:
    """Return the row key of the marker for a set, a map or an ``mv`` key."""
    return Key(bytes([Kind.RECEIPT]) + key)


def marked_key(row_key: Key) -> Key:
    """Return the key that a marker describes. This is the inverse of ``marker_key``."""
    return Key(row_key[1:])


def encode_marker(changed_ms: int, *, expires_ms: int) -> Value:
    return Value(changed_ms.to_bytes(8, "big"), "", expires_ms)


def decode_marker(value: Value | None) -> int:
    """Return the time of the change, or 0 if there is no marker."""
    return 0 if value is None else int.from_bytes(value.body, "big")
