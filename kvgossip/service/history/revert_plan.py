"""Plans the revert of one key. Data is overwritten or deleted only if the history justifies it.

A plan is a list of ordinary writes, which ``service/history/revert.py`` commits. The target is either one
version (``plan_version``) or the state at a point in time (``plan_time``).

A *policy* turns history on for a key prefix. Each version then has a *record*, which is identified by a
timestamp and a *dot* (write ID), and whose *parents* are the versions that it replaced. A record is normally
committed with its write. A *late* record (``Source.LATE``) was reconstructed afterwards, without author or
parents. A *snapshot* holds the value that increments or TTL changes had produced.

``history.versions`` is sorted newest first, and ``view`` is the key's current state. A key's first byte is
its kind: ``KV`` is last-write-wins, and ``MV`` keeps concurrent writes as siblings.
"""

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.point_in_time import versions_at
from kvgossip.model.history.policy import Policy
from kvgossip.model.history.record import Record, Source
from kvgossip.model.history.timeline import UnknownReason
from kvgossip.model.ids import Key, Kind
from kvgossip.node.history.reader import Version, read_value
from kvgossip.node.history.version_state import VersionState
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import NO_CONDITION, Condition, Write
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.history.parsing import format_time
from kvgossip.service.history.policies import find_policy
from kvgossip.service.history.versions import KeyHistory, value_of
from kvgossip.service.validation import expiry_after


class RevertAction(Enum):
    """The planned outcome for a key. From ``EXPIRED`` on, the key differs but is left unchanged."""

    UNCHANGED = "unchanged"
    RESTORE = "restore"
    DELETE = "delete"
    EXPIRED = "expired"
    """The value at the target time has since expired."""
    NOT_REACHED = "not-reached"
    """The history does not reach back to the target time."""
    INCREMENTED = "incremented"
    """The key was changed by increments, which the history does not record."""
    PURGED = "purged"
    """An operator has erased the value at the target time from the history."""
    CHANGED = "changed"
    """Another client wrote the key during the revert."""


FAILURES = (RevertAction.NOT_REACHED, RevertAction.INCREMENTED, RevertAction.PURGED, RevertAction.CHANGED)


class RevertStep(NamedTuple):
    """The plan for one key. ``is_unrecorded`` means that the revert's own write has no history record."""

    key: Key
    action: RevertAction
    versions: Sequence[Dot] = ()
    """The versions that are restored, or would have been."""
    writes: Sequence[Write] = ()
    is_unrecorded: bool = False


def last_stamp_of_ms(at_ms: int) -> Stamp:
    """The greatest timestamp of a millisecond."""
    return Stamp(stamp_at(at_ms + 1) - 1)


def plan_version(caller: Caller, history: KeyHistory, version: Version, ttl: str | None) -> RevertStep:
    """Plan to replace the key's current state with ``version``. Raises ``OperationError``."""
    view, record, wall_ms = history.reader.view, version.record, caller.wall_ms()
    values = [] if record.value is None else [value_of(caller, view.key, version)]
    if ttl is not None:
        values = [value._replace(expires_ms=expiry_after(wall_ms, ttl)) for value in values]
    if values and values[0].is_expired(wall_ms):
        raise OperationError(
            Reason.VERSION_EXPIRED,
            f"version {record.id.dot} expired at {format_time(values[0].expires_ms)}; to restore it anyway,"
            " give it a new TTL",
        )
    return _plan_replacement(view, values, [record.id.dot], NO_CONDITION)


def plan_time(caller: Caller, history: KeyHistory, at_ms: int) -> RevertStep:
    """Plan to restore the key's state as of ``at_ms``. Raises ``CorruptRowError``."""
    view, wall_ms = history.reader.view, caller.wall_ms()
    key, cutoff = view.key, last_stamp_of_ms(at_ms)
    if _last_known_change(history) <= cutoff:
        has_vanished = _has_vanished(history, wall_ms)
        return RevertStep(key, RevertAction.NOT_REACHED if has_vanished else RevertAction.UNCHANGED)
    records = _records_at(caller, history, at_ms)
    if isinstance(records, UnknownReason):
        has_live_version = any(_is_live(version.record, wall_ms) for version in history.versions)
        if records is UnknownReason.INCREMENTED and not has_live_version:
            return RevertStep(key, RevertAction.EXPIRED)  # whatever the count was
        # Each ``UnknownReason`` has an action with the same value.
        return RevertStep(key, RevertAction(records.value))
    by_id = {version.record.id: version for version in history.versions}
    live_then = [record for record in records if _is_live(record, at_ms)]
    live_now = [record for record in live_then if _is_live(record, wall_ms)]
    dots = [record.id.dot for record in live_now or live_then]
    if live_then and not live_now:
        return RevertStep(key, RevertAction.EXPIRED, dots)
    if not live_then and _is_live_new_counter(history, cutoff):
        return RevertStep(key, RevertAction.INCREMENTED)
    # If the version at the target time is a snapshot that is still current, at most the TTL has changed
    # since.
    snapshots = [by_id[record.id] for record in live_now if record.source is Source.SNAPSHOT]
    if view.value is not None and any(snapshot.state is VersionState.CURRENT for snapshot in snapshots):
        return RevertStep(key, RevertAction.UNCHANGED, dots)  # it was only renewed
    values = [read_value(caller.node.replica, key, by_id[record.id], wall_ms) for record in live_now]
    if None in values:
        return RevertStep(key, RevertAction.PURGED, dots)
    restored = [value for value in values if value is not None]
    return _plan_replacement(view, restored, dots, _if_unchanged(view))


def _records_at(caller: Caller, history: KeyHistory, at_ms: int) -> list[Record] | UnknownReason:
    """Return the versions that were current at ``at_ms``, or the reason why the history cannot tell.

    Records are lost in two ways. If the key ``is_full``, it has reached its limit on versions, and those
    older than ``trimmed_before`` may be gone. Records also expire, so the history is *complete* only for
    times within the retention period at which the policy was on.
    """
    reader, wall_ms, cutoff = history.reader, caller.wall_ms(), last_stamp_of_ms(at_ms)
    policy = find_policy(caller, reader.key)
    if policy is None or at_ms < policy.since_ms or cutoff < reader.scan.trimmed_before:
        return UnknownReason.NOT_REACHED
    records = versions_at(
        {version.record.id: version.record for version in history.versions},
        cutoff,
        is_multi_value=reader.key[0] == Kind.MV,
        is_trimmed=reader.scan.is_limit_reached,
        complete_since=stamp_at(policy.complete_since_ms(wall_ms)),
    )
    if isinstance(records, UnknownReason):
        return records
    to_restore = [record for record in records if _is_live(record, wall_ms)]
    if any(_may_have_been_replaced(record, history, cutoff, policy) for record in to_restore):
        return UnknownReason.NOT_REACHED
    return records


def _may_have_been_replaced(candidate: Record, history: KeyHistory, cutoff: Stamp, policy: Policy) -> bool:
    """True if ``candidate`` is gone, and an unrecorded write up to ``cutoff`` may have replaced it.

    For example, the last record of a key that was deleted while history was off still shows a value.
    """
    if candidate.id.stamp > cutoff or candidate.id.dot in history.reader.view.dots():
        return False
    records = [version.record for version in history.versions]
    references = [parent for record in records for parent in record.parents if parent.id == candidate.id]
    if any(parent.had_value for parent in references):
        return False  # a recorded write still saw the value
    if candidate.creates_counter:
        return True  # the snapshot of its further increments is missing
    # A late record has no parents, so its write may be the one that replaced the candidate.
    successors = [
        record.id for record in records if record.source is Source.LATE and record.id > candidate.id
    ]
    if successors:
        return min(successors).stamp <= cutoff
    # The only harmless explanation that remains is a last-write-wins conflict, whose winner never saw it.
    predates_policy = candidate.id.stamp < stamp_at(policy.since_ms)
    has_lost_conflict = history.reader.key[0] == Kind.KV and not references and not predates_policy
    return not has_lost_conflict


def _is_live_new_counter(history: KeyHistory, cutoff: Stamp) -> bool:
    """True if the key has a value, and its first change after ``cutoff`` created a counter.

    Such a key is not deleted, because it may include older increments from a node that recorded nothing.
    """
    later = [version.record for version in history.versions if version.record.id.stamp > cutoff]
    return history.reader.view.value is not None and bool(later) and later[-1].creates_counter


def _has_vanished(history: KeyHistory, wall_ms: int) -> bool:
    """True if an unrecorded change, such as a delete on a full disk, removed the key at an unknown time."""
    if history.reader.view.entry is not None or not history.versions:
        return False
    newest = history.versions[0].record
    is_write = newest.source is not Source.SNAPSHOT or newest.creates_counter
    return is_write and _is_live(newest, wall_ms)


def _last_known_change(history: KeyHistory) -> Stamp:
    """Return the timestamp of a key's last change. A record can arrive before its write, or outlive it."""
    view = history.reader.view
    records = [version.record for version in history.versions]
    if view.entry is not None:
        # While the row exists, ignore records that were reconstructed afterwards. Their ``node`` is empty.
        records = [record for record in records if record.node]
    last_stamp = STAMP_ZERO if view.entry is None else view.entry.last_stamp
    return max([last_stamp, *(record.id.stamp for record in records)])


def _is_live(record: Record, at_ms: int) -> bool:
    return record.value is not None and not record.value.is_expired(at_ms)


def _if_unchanged(view: View) -> Condition:
    """Compare-and-set against the state that was read, so that a write in the meantime survives."""
    if view.key[0] == Kind.MV:
        return NO_CONDITION  # the causal context preserves concurrent writes
    return Condition(if_none_match=("*",)) if view.value is None else Condition((view.version,))


def _plan_replacement(
    view: View, values: Sequence[Value], dots: Sequence[Dot], condition: Condition
) -> RevertStep:
    if set(values) == set(view.values):
        return RevertStep(view.key, RevertAction.UNCHANGED, dots)
    if not values:
        return RevertStep(
            view.key, RevertAction.DELETE, dots, [Write(view.key, None, view.context, condition)]
        )
    writes = [Write(view.key, value, view.context, condition) for value in values]
    return RevertStep(view.key, RevertAction.RESTORE, dots, writes)
