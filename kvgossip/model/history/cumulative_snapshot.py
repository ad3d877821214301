"""Answers a point-in-time read of a key whose TTL was being renewed at the read time.

The version history records each PUT, but TTL renewals and increments are too frequent for that. Their
combined result is saved afterward, as one *cumulative snapshot* with the timestamp of the last of them:

    10:00           PUT "up", expires at 10:01      recorded
    until 12:00     the client renews the TTL       not recorded
    12:00           "up", expires at 12:01          the snapshot

A user reverts the key to 11:00, the *read time*. The PUT would wrongly say that the key had expired. The
snapshot is the right answer, because it has the same body, and a revert does not undo renewals.

However, the snapshot can also hide a deliberate TTL change, made on a node that runs release 0.4.0 or had not
yet learned that the key keeps a history. Only a comparison with the PUT reveals that:

    the snapshot's TTL is     normal answer              answer if incremented or purged
    the same or renewed       the snapshot               the snapshot
    added or shortened        the PUT (a best guess)     unknown
    removed                   the PUT (a best guess)     the snapshot (a best guess)

The guesses arise because nothing tells whether the TTL changed before or after 11:00. In the last column, the
PUT is no option: its body lacks the increments, or an operator has *purged* (erased) it.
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

    The answer holds for any read time between ``recorded`` (the PUT, or empty if there is no earlier record)
    and ``snapshot``. The caller has checked that the snapshot reports no increment after the read time.
    Before ``complete_since``, history was off or its records may have expired.
    """
    put = recorded[0] if recorded else None
    if snapshot.has_increments or snapshot.is_purged:
        return _snapshot_or_unknown(put, snapshot)
    if put is None or put.value is None or snapshot.value is None or snapshot.value.body != put.value.body:
        # No recorded PUT explains the snapshot's body. It is attributed to increments at unknown times,
        # because release 0.4.0 saves a counter's total without setting ``has_increments``.
        return UnknownReason.INCREMENTED
    has_same_type = snapshot.value.content_type == put.value.content_type
    if has_same_type and _ttl_change(put.value, snapshot.value) is _TtlChange.KEPT_OR_RENEWED:
        return [snapshot]  # the normal case: nothing but renewals
    # The TTL or the content type was changed deliberately, at some time between 10:00 and 12:00.
    if put.id.stamp < complete_since:
        return UnknownReason.RECORD_MISSING  # the history does not cover all of that period
    return recorded  # assume that the change was the last operation, at 12:00


def _snapshot_or_unknown(put: Record | None, snapshot: Record) -> list[Record] | UnknownReason:
    """Answer for an incremented or purged value: the snapshot, unless it may expire too soon."""
    if put is None or put.value is None or snapshot.value is None:
        return [snapshot]  # there is no TTL to compare
    if _ttl_change(put.value, snapshot.value) is _TtlChange.ADDED_OR_SHORTENED:
        # If that came after the read time, the snapshot expires sooner than the value of that time did.
        return UnknownReason.RECORD_MISSING
    return [snapshot]  # if the TTL was removed, a revert does not bring it back


def _ttl_change(old: Value, new: Value) -> _TtlChange:
    had_ttl, has_ttl = bool(old.expires_ms), bool(new.expires_ms)
    if had_ttl and not has_ttl:
        return _TtlChange.REMOVED
    if (has_ttl and not had_ttl) or new.expires_ms < old.expires_ms:
        return _TtlChange.ADDED_OR_SHORTENED
    return _TtlChange.KEPT_OR_RENEWED
