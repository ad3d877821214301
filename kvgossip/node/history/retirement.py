"""Schedules the removal of overwritten versions from a key's history.

Each version has a *record*, a row whose TTL keeps it for a retention period (``keep_ms``) after the value
stopped being visible. With a period of a day, a value that is overwritten at 6:00 can be restored until 6:00
tomorrow. If it had already expired at 5:00, its record is kept until 5:00 tomorrow.

A version without a record gets one here, so even the first overwrite after history was enabled can be undone.
"""

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.history.entry_versions import value_ends_ms
from kvgossip.model.history.record import Parent, Record
from kvgossip.model.history.record_encoding import record_count_of
from kvgossip.model.ids import Key
from kvgossip.node.history.collected_parent import Ancestry
from kvgossip.node.history.record_rows import RecordRows
from kvgossip.node.interface.effects import Now


def retire_versions(
    rows: RecordRows, key: Key, writes: list[Record], snapshot: Record | None, now: Now, *, successor: Record
) -> Ancestry:
    """Start the retention period of the versions that the write ``successor`` has replaced.

    ``writes`` are the replaced PUTs and DELETEs. If increments or TTL changes followed, ``snapshot`` is their
    result. Return them all as the successor's parents, with an estimate of the key's number of records.
    """
    overwritten_ms, keep_ms = stamp_ms(successor.id.stamp), successor.retention.keep_ms
    versions = list(writes)
    if snapshot is not None:
        # A stored copy of this snapshot may lack increments that have arrived from peers since.
        rows.update_for_late_increments(key, snapshot, overwritten_ms + keep_ms, now)
        versions.append(snapshot)
    parents, record_count = [], 0
    for version in versions:
        # A PUT's own TTL is out of date if it was changed later.
        with_latest_ttl = version if snapshot is None else snapshot
        was_live = with_latest_ttl.is_live(now.wall_ms)
        # A value that was not live had already ended, by a delete or by its TTL.
        ended_ms = overwritten_ms if was_live else value_ends_ms(with_latest_ttl)
        count = _keep_record(
            rows, key, version, now, earliest_ms=ended_ms + keep_ms, latest_ms=overwritten_ms + keep_ms
        )
        parents.append(Parent(version.id, had_value=was_live and version.value is not None))
        record_count = max(record_count, count)
    return Ancestry(tuple(parents), record_count=record_count)


def _keep_record(
    rows: RecordRows, key: Key, version: Record, now: Now, *, earliest_ms: int, latest_ms: int
) -> int:
    """Have the version's record expire within a range. Return the running count of records that it carries.

    ``earliest_ms`` can be too early, because GC turns an expired value into a tombstone with the time of its
    PUT. An existing record still has the right expiry, so it is left alone if that is within the range.
    """
    row = rows.find_live_row(key, version, now)
    if row is None:
        rows.save(key, version, earliest_ms, now)
        return 1  # counting starts with this record
    rows.clamp_expiry(row, now, earliest_ms=earliest_ms, latest_ms=latest_ms)
    assert row.value is not None
    return record_count_of(row.value.body)
