"""Answers a point-in-time read of a key whose TTL was being renewed at the read time.

The version history records each PUT, but TTL renewals and increments are too frequent for that. Their
combined result is saved afterward, as one *cumulative snapshot* with the timestamp of the last of them:

    10:00           PUT "up", expires at 10:01      recorded
    until 12:00     the client renews the TTL       not recorded
    12:00           "up", expires at 12:01          the snapshot

For a read as of 11:00, the PUT would wrongly say that the key had expired. The snapshot is the right answer,
provided that only renewals came between the read time and the snapshot.

That must be checked, by comparing the snapshot with the PUT: a node that runs release 0.4.0, or has not yet
learned that the key keeps a history, also leaves other TTL changes unrecorded.
"""

from enum import Enum, auto

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.record import Record
from kvgossip.model.history.unknown_reason import UnknownReason


class _TtlChange(Enum):
    KEPT_OR_RENEWED = auto()
    ADDED_OR_SHORTENED = auto()
    REMOVED = auto()


def read_before_snapshot(
    recorded: list[Record], snapshot: Record, complete_since: Stamp
) -> list[Record] | UnknownReason:
    """Return the version at the read time, in a list of one, or the reason why it is unknown.

    ``recorded`` holds the last record before the read time (the PUT), if any. The increments that
    ``snapshot`` reports must all precede the read time. Records before ``complete_since`` may be missing.
    """
    put = recorded[0] if recorded else None
    if snapshot.has_increments or snapshot.is_purged:
        # The PUT cannot be the answer: its body lacks the increments, or an operator has purged (erased) it.
        return _snapshot_or_unknown(put, snapshot)
    if put is None or put.value is None or snapshot.value is None or snapshot.value.body != put.value.body:
        # The body must come from increments, at unknown times: a snapshot by release 0.4.0 reports none.
        return UnknownReason.INCREMENTED
    has_same_type = snapshot.value.content_type == put.value.content_type
    if has_same_type and _ttl_change(put.value, snapshot.value) is _TtlChange.KEPT_OR_RENEWED:
        return [snapshot]  # the normal case: nothing but renewals
    # Something else changed. Was that before or after the read time?
    if put.id.stamp < complete_since:
        return UnknownReason.RECORD_MISSING  # possibly before, in a record that is gone
    return recorded  # after: no earlier record shows the change, so it is dated at the snapshot


def _snapshot_or_unknown(put: Record | None, snapshot: Record) -> list[Record] | UnknownReason:
    if put is None or put.value is None or snapshot.value is None:
        return [snapshot]  # there is no TTL to compare
    if _ttl_change(put.value, snapshot.value) is _TtlChange.ADDED_OR_SHORTENED:
        # If that came after the read time, the snapshot expires sooner than the value of that time did.
        return UnknownReason.RECORD_MISSING
    return [snapshot]


def _ttl_change(old: Value, new: Value) -> _TtlChange:
    had_ttl, has_ttl = bool(old.expires_ms), bool(new.expires_ms)
    if had_ttl and not has_ttl:
        return _TtlChange.REMOVED
    if (has_ttl and not had_ttl) or new.expires_ms < old.expires_ms:
        return _TtlChange.ADDED_OR_SHORTENED
    return _TtlChange.KEPT_OR_RENEWED
