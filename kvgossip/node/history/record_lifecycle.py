"""Tells how far a stored history record, one version of a key, is on its way to removal.

1. The record's row is written with an *initial expiry*. That is "never" for an ordinary value, and otherwise
   one retention period after the version deletes the key or expires.
2. When the version is replaced, its retention period begins. A *touch* then sets the row's TTL without
   rewriting the row.
3. The row becomes a tombstone when that TTL runs out, or when the key has too many versions.

At any stage, an operator can *purge* the key, which erases the values in its records.
"""

from kvgossip.config import STAMP_MS_MAX
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.encoding.fields import TOMBSTONE_FLAG
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.history.entry_versions import initial_expiry_ms
from kvgossip.model.history.record import Record
from kvgossip.node.history.history_rows import HistoryRow

_FLAGS_OFFSET = 1
"""The position of the flags byte in an encoded row."""


def needs_purge(record: Record, purged_before: Stamp) -> bool:
    """Return True if ``record`` still holds a value that was written before the purge."""
    return record.is_covered_by_purge(purged_before) and record.purged() != record


def has_retention_begun(row: HistoryRow, record: Record) -> bool:
    """Return True if the row's initial expiry was replaced: by a touch, or in a purge or backfill.

    A purge or backfill writes the whole row with its final expiry, so it sets no touch flag. ``STAMP_MS_MAX``
    is the latest expiry time that a row can store.
    """
    assert row.value is not None
    return has_updated_ttl(row.data) or row.value.expires_ms != min(initial_expiry_ms(record), STAMP_MS_MAX)


def has_updated_ttl(encoded_row: bytes) -> bool:
    return bool(encoded_row[_FLAGS_OFFSET] & TOUCH_FLAG)


def is_tombstone(encoded_row: bytes) -> bool:
    return bool(encoded_row[_FLAGS_OFFSET] & TOMBSTONE_FLAG)
