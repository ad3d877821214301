"""Schedules the removal of overwritten versions from a key's history.

Each version has a *record*, a row whose TTL keeps it for a retention period (``keep_ms``) after the value
stopped being visible. With a period of a day, a value that is overwritten at 6:00 can be restored until 6:00
tomorrow. If it had already expired at 5:00, its record is kept until 5:00 tomorrow.

A version without a record gets one here, so even the first overwrite after history was enabled can be undone.
"""

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.history.entry_versions import value_ends_ms
from kvgossip.model.history.record import Record
from kvgossip.model.history.record_encoding import record_count_of
from kvgossip.model.ids import Key
from kvgossip.node.history.history_rows import HistoryRow
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.interface.effects import Now


def retire_versions(
    rows: RecordRows, key: Key, writes: list[Record], snapshot: Record | None, now: Now, *, successor: Record
) -> int:
    """Start the retention period of the versions that the write ``successor`` has replaced.

    ``writes`` are the replaced PUTs and DELETEs. If increments or TTL changes followed, ``snapshot`` is their
    result. Return the approximate number of records of the key, which saves reading these rows again.
    """
    overwritten_ms, keep_ms = stamp_ms(successor.id.stamp), successor.retention.keep_ms
    versions = list(writes)
    if snapshot is not None:
        # A stored copy of this snapshot may lack increments that have arrived from peers since.
        rows.update_for_late_increments(key, snapshot, overwritten_ms + keep_ms, now)
        versions.append(snapshot)
    record_count = 0
    for version in versions:
        ended_ms = _visible_until_ms(version, snapshot, overwritten_ms, now)
        row = rows.find_live_row(key, version, now)
        if row is None:
            rows.save(key, version, ended_ms + keep_ms, now)
        else:
            # ``ended_ms`` can be too early. A value that was PUT at 1:00 and expired at 5:00 becomes a
            # tombstone with the PUT's timestamp, so to a write at 6:00 it looks like a DELETE at 1:00. Its
            # record already has the right expiry, 5:00 tomorrow. An expiry between 1:00 tomorrow and 6:00
            # tomorrow is therefore left as it is.
            rows.clamp_expiry(row, now, earliest_ms=ended_ms + keep_ms, latest_ms=overwritten_ms + keep_ms)
        record_count = max(record_count, _running_count(row))
    return record_count


def _visible_until_ms(version: Record, snapshot: Record | None, overwritten_ms: int, now: Now) -> int:
    """Return the time of the overwrite or, if the value was already gone, of its deletion or expiry."""
    final_state = snapshot or version  # the TTL may have changed since the PUT
    if final_state.is_live(now.wall_ms):
        return overwritten_ms
    deleted_or_expired_ms = value_ends_ms(final_state)
    assert deleted_or_expired_ms is not None
    return deleted_or_expired_ms


def _running_count(row: HistoryRow | None) -> int:
    """Each record carries the number of records up to itself. Without a stored one, counting starts at 1."""
    return 1 if row is None or row.value is None else record_count_of(row.value.body)
