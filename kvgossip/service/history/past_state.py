"""Tells a revert which versions a key had at its target time, or that the history cannot be trusted for it.

The history has a *record* of each version, which names the versions that it replaced as its *parents*.
``versions_at`` computes the answer from these records. But some writes leave no record, such as a delete on a
full disk, so this module also checks the answer against the key's present state:

    10:00   PUT "revoked"   recorded
    10:30   DELETE          not recorded, and GC later removes the tombstone
    12:00   PUT "new"       recorded, with the note that its parent no longer had a value

For 11:00 the records alone say "revoked", and a revert would revive a deleted value. The answer must instead
be ``NOT_REACHED``: the history does not reach that time.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.history.point_in_time import versions_at
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Record, Source
from kvgossip.model.history.timeline import UnknownReason
from kvgossip.service.caller import Caller
from kvgossip.service.history.policies import find_policy
from kvgossip.service.history.versions import KeyHistory


def last_stamp_of_ms(at_ms: int) -> Stamp:
    """The greatest timestamp of a millisecond."""
    return Stamp(stamp_at(at_ms + 1) - 1)


def records_at(caller: Caller, history: KeyHistory, at_ms: int) -> list[Record] | UnknownReason:
    """Return the versions that were current at ``at_ms``, or the reason why the history cannot tell."""
    scan, wall_ms, cutoff = history.reader.scan, caller.wall_ms(), last_stamp_of_ms(at_ms)
    policy = find_policy(caller, history.current.key)
    if policy is None or at_ms < policy.since_ms:
        return UnknownReason.NOT_REACHED  # history is off, or was off then
    if cutoff < scan.trimmed_before:
        return UnknownReason.NOT_REACHED  # newer versions have used up the key's limit
    records = versions_at(
        {record.id: record for record in history.records},
        cutoff,
        is_multi_value=history.is_multi_value,
        is_trimmed=scan.is_limit_reached,
        complete_since=stamp_at(policy.complete_since_ms(wall_ms)),
    )
    if isinstance(records, UnknownReason):
        return records
    to_restore = [record for record in records if record.is_live(wall_ms)]
    if all(_has_lasted_until(cutoff, record, history, policy) for record in to_restore):
        return records
    return UnknownReason.NOT_REACHED


def last_known_change(history: KeyHistory) -> Stamp:
    """Return the timestamp of a key's last change, according to its row and its records."""
    entry = history.current.entry
    if entry is None:
        return max((record.id.stamp for record in history.records), default=STAMP_ZERO)
    # A record that was committed with its write can arrive before that write. The others, which have no
    # author, were only derived from the key's row afterwards.
    return max([entry.last_stamp, *(record.id.stamp for record in history.records if record.has_author)])


def has_vanished(history: KeyHistory, wall_ms: int) -> bool:
    """True if the key is gone although its last record gave it a value, as in the example before 12:00."""
    if history.current.entry is not None or not history.versions:
        return False
    newest = history.versions[0].record
    # A snapshot is the record of increments or TTL changes, which mostly just modify an existing value.
    writes_value = not newest.is_snapshot or newest.creates_counter
    return writes_value and newest.is_live(wall_ms)


def _has_lasted_until(cutoff: Stamp, candidate: Record, history: KeyHistory, policy: Policy) -> bool:
    """True unless an unrecorded write may have replaced ``candidate`` by the target time, ``cutoff``."""
    if candidate.id.stamp > cutoff:
        return True  # it is a later record of the same value, such as a renewal of its TTL
    if candidate.id.dot in history.current.dots():
        return True  # the key still holds it
    as_parent = [
        parent for record in history.records for parent in record.parents if parent.id == candidate.id
    ]
    if any(parent.had_value for parent in as_parent):
        return True  # the write that replaced it could still read it

    # The value is gone, and no record says that it overwrote the value.
    if candidate.creates_counter:
        return False  # further increments are recorded only with that overwrite, so the count is unknown
    successor = _next_backfilled_write(candidate, history)
    if successor is not None:
        return successor > cutoff
    if as_parent:
        return False  # the next recorded write found it already gone, as in the example
    # It is taken to have lost to a concurrent write, which never saw it and so does not name it. That can
    # only happen under last-write-wins. If it is older than the policy, it may have been deleted with history
    # off.
    return not history.is_multi_value and candidate.id.stamp >= stamp_at(policy.since_ms)


def _next_backfilled_write(candidate: Record, history: KeyHistory) -> Stamp | None:
    """Return the time of the next write whose parents are unknown, and so may include ``candidate``."""
    backfilled = [record.id for record in history.records if record.source is Source.LATE]
    return min((version.stamp for version in backfilled if version > candidate.id), default=None)
