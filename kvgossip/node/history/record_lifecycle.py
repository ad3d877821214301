"""Tells the background cleaner of the version history what a stored record still needs.

A *record* is one version of a key, in a row of its own. It is kept for a *retention period* after the version
ends, by means of the row's TTL. With a period of a day, the row's *initial expiry* is:

    a PUT without a TTL     never
    a PUT with a TTL        a day after the value expires
    a DELETE                a day after the delete

When the version is replaced, the row gets its *final expiry*, normally a day from then. The row becomes a
tombstone at its expiry, or earlier if the key has too many versions.

At any stage, an operator can *purge* the key, which rewrites its records without their values.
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
    # ``purged()`` changes nothing in a delete, or in a record that is already purged.
    return record.is_covered_by_purge(purged_before) and record.purged() != record


def has_retention_begun(row: HistoryRow, record: Record) -> bool:
    """Return True if the row has its final expiry.

    That is normally set by a TTL update, which leaves a flag in the row. The flag is absent if the whole row
    was written after the version had been replaced: because it had no record until then, or by a purge. Such
    a row is recognized by an expiry that differs from the initial one.
    """
    assert row.value is not None
    if has_updated_ttl(row.data):
        return True
    return row.value.expires_ms != min(initial_expiry_ms(record), STAMP_MS_MAX)  # stored expiries are capped


def has_updated_ttl(encoded_row: bytes) -> bool:
    """Return True if the row was *touched*: its TTL was changed without rewriting its value."""
    return bool(encoded_row[_FLAGS_OFFSET] & TOUCH_FLAG)


def is_tombstone(encoded_row: bytes) -> bool:
    return bool(encoded_row[_FLAGS_OFFSET] & TOMBSTONE_FLAG)
