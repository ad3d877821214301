"""Tells a revert which versions a key had at its target time, or that the history cannot be trusted for it.

``versions_at`` computes the answer from the records. But some writes leave none, such as a delete on a full
disk, so this module also checks the answer against the key's present state:

    10:00   PUT "revoked"   recorded
    10:30   DELETE          not recorded, and GC later removes the tombstone
    12:00   PUT "new"       recorded, with the note that its parent no longer had a value

For 11:00 the records alone say "revoked", and a revert would revive a deleted value. The answer must instead
be "unknown".

Only an original record names its author. One that is *reconstructed* afterwards from the key's row has none.
"""

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_at
from kvgossip.model.history.point_in_time import UnknownReason, versions_at
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Parent, Record, Source
from kvgossip.service.caller import Caller
from kvgossip.service.history.policies import find_policy
from kvgossip.service.history.versions import KeyHistory


def last_timestamp_of_ms(at_ms: int) -> Timestamp:
    return Timestamp(timestamp_at(at_ms + 1) - 1)


def records_at(caller: Caller, history: KeyHistory, at_ms: int) -> list[Record] | UnknownReason:
    scan, wall_ms, cutoff = history.reader.scan, caller.wall_ms(), last_timestamp_of_ms(at_ms)
    policy = find_policy(caller, history.current.key)
    if policy is None or at_ms < policy.since_ms:
        return UnknownReason.RECORD_MISSING  # history is off, or was off then
    if cutoff < scan.trimmed_before:
        return UnknownReason.RECORD_MISSING  # newer versions have used up the key's limit
    records = versions_at(
        {record.id: record for record in history.records},
        cutoff,
        is_multi_value=history.is_multi_value,
        is_trimmed=scan.is_limit_reached,
        complete_since=timestamp_at(policy.complete_since_ms(wall_ms)),
    )
    if isinstance(records, UnknownReason):
        return records
    to_restore = [record for record in records if record.is_live(wall_ms)]
    if all(_has_lasted_until(cutoff, record, history, policy) for record in to_restore):
        return records
    return UnknownReason.RECORD_MISSING


def last_known_change(history: KeyHistory) -> Timestamp:
    """Return the timestamp of a key's last change, according to its row and its records."""
    entry = history.current.entry
    if entry is None:
        return max((record.id.timestamp for record in history.records), default=TIMESTAMP_ZERO)
    # An original record can replicate ahead of its write, and so announce a change that the row still lacks.
    # A reconstructed one only copies a state that some node's row already had.
    return max(
        [entry.last_timestamp, *(record.id.timestamp for record in history.records if record.has_author)]
    )


def has_vanished(history: KeyHistory, wall_ms: int) -> bool:
    """True if the key is gone although its last record gave it a value, as in the example before 12:00."""
    if history.current.entry is not None or not history.versions:
        return False
    newest = history.versions[0].record
    # A snapshot only modifies an existing value, unless it is of the increment that created a counter.
    writes_value = not newest.is_snapshot or newest.creates_counter
    return writes_value and newest.is_live(wall_ms)


def _has_lasted_until(cutoff: Timestamp, candidate: Record, history: KeyHistory, policy: Policy) -> bool:
    """True unless an unrecorded write may have replaced ``candidate`` by the target time, ``cutoff``."""
    if _was_seen_after(cutoff, candidate, history):
        return True
    # The value is gone, and no record says when it went.
    if candidate.creates_counter:
        # A counter that was created as 1 may have reached 50. Its total is missing, so 1 would be a guess.
        return False
    replaced_at = _next_reconstructed_write(candidate, history)
    if replaced_at is not None:
        return replaced_at > cutoff
    return _has_lost_conflict(candidate, history, policy)


def _was_seen_after(cutoff: Timestamp, candidate: Record, history: KeyHistory) -> bool:
    """True if there is direct evidence that the key still had the value after ``cutoff``."""
    # If a value was renewed from 10:00 to 12:00, ``versions_at`` answers for 11:00 with the record of 12:00.
    is_recorded_later = candidate.id.timestamp > cutoff
    is_still_stored = candidate.id.dot in history.current.dots()
    was_live_when_replaced = any(parent.had_value for parent in _mentions_as_parent(candidate, history))
    return is_recorded_later or is_still_stored or was_live_when_replaced


def _next_reconstructed_write(candidate: Record, history: KeyHistory) -> Timestamp | None:
    """Return the time of the next PUT or DELETE that has only a reconstructed record (``Source.LATE``).

    Its parents are unknown, so it is taken to be the write that replaced ``candidate``.
    """
    reconstructed = [record.id for record in history.records if record.source is Source.LATE]
    return min((version.timestamp for version in reconstructed if version > candidate.id), default=None)


def _has_lost_conflict(candidate: Record, history: KeyHistory, policy: Policy) -> bool:
    """True if a recorded concurrent write, which never saw ``candidate``, can explain why it is gone."""
    if history.is_multi_value:
        return False  # both writes would have been kept
    if _mentions_as_parent(candidate, history):
        return False  # the next write knew of it, and found it already gone, as at 12:00 in the example
    # A value from before history was enabled may have been deleted while it was off.
    return candidate.id.timestamp >= timestamp_at(policy.since_ms)


def _mentions_as_parent(candidate: Record, history: KeyHistory) -> list[Parent]:
    return [parent for record in history.records for parent in record.parents if parent.id == candidate.id]
