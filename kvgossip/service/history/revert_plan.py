"""Plans and commits the revert of a key. Data is overwritten or deleted only if the history justifies it.

A plan is a list of ordinary writes. Its target is either one version (``plan_version``) or the state at a
point in time (``plan_time``). For a time, the plan depends on what the history says about the key back then:

    it had another value                    restore that value
    it had no value                         delete the key
    its value has expired or was erased     leave the key alone, and report that
    the history cannot tell                 leave the key alone, and report why

An ``mv`` key can have several versions at once, so targets are lists.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.point_in_time import UnknownReason
from kvgossip.model.history.record import Record
from kvgossip.model.ids import Key, Kind, kind_of, name_of
from kvgossip.replica.history.reader import Version, VersionState, read_value
from kvgossip.replica.interface.results import Written
from kvgossip.replica.reads.view import View
from kvgossip.replica.writes.operations import NO_CONDITION, Condition, Write
from kvgossip.service import operations
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.history.parsing import format_time
from kvgossip.service.history.past_state import (
    has_vanished,
    last_known_change,
    last_timestamp_of_ms,
    records_at,
)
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


def plan_version(caller: Caller, history: KeyHistory, version: Version, ttl: str | None) -> RevertStep:
    """Plan to replace the key's current state with ``version``. Raises ``OperationError``."""
    view, record, wall_ms = history.current, version.record, caller.wall_ms()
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
    key, wall_ms, cutoff = history.current.key, caller.wall_ms(), last_timestamp_of_ms(at_ms)
    if last_known_change(history) <= cutoff:
        # If an unrecorded delete has removed the key, that may have been before or after the target time.
        is_unknown = has_vanished(history, wall_ms)
        return RevertStep(key, RevertAction.NOT_REACHED if is_unknown else RevertAction.UNCHANGED)
    records = records_at(caller, history, at_ms)
    if isinstance(records, UnknownReason):
        return RevertStep(key, _action_if_unknown(records, history, wall_ms))
    live_then = [record for record in records if record.is_live(at_ms)]
    if live_then:
        return _plan_restore(caller, history, live_then, wall_ms)
    return _plan_delete(history, cutoff)


def _action_if_unknown(reason: UnknownReason, history: KeyHistory, wall_ms: int) -> RevertAction:
    if reason is UnknownReason.RECORD_MISSING:
        return RevertAction.NOT_REACHED
    # The count at the target time is unknown. That does not matter if every version has expired since.
    has_live_version = any(record.is_live(wall_ms) for record in history.records)
    return RevertAction.INCREMENTED if has_live_version else RevertAction.EXPIRED


def _plan_restore(caller: Caller, history: KeyHistory, records: list[Record], wall_ms: int) -> RevertStep:
    """Plan for a key that had the values in ``records`` at the target time."""
    view = history.current
    by_id = {version.record.id: version for version in history.versions}
    unexpired = [by_id[record.id] for record in records if record.is_live(wall_ms)]
    if not unexpired:
        return RevertStep(view.key, RevertAction.EXPIRED, [record.id.dot for record in records])
    dots = [version.record.id.dot for version in unexpired]
    if view.value is not None and any(_is_only_renewed_since(version) for version in unexpired):
        return RevertStep(view.key, RevertAction.UNCHANGED, dots)
    values = [read_value(caller.node.replica.rows, view.key, version, wall_ms) for version in unexpired]
    if None in values:
        return RevertStep(view.key, RevertAction.PURGED, dots)
    restored = [value for value in values if value is not None]
    return _plan_replacement(view, restored, dots, _if_unchanged(view))


def _is_only_renewed_since(version: Version) -> bool:
    """True if at most renewals of the TTL have followed the target time, which a revert does not undo.

    A whole run of renewals is one snapshot, which is then still current.
    """
    return version.record.is_snapshot and version.state is VersionState.CURRENT


def _plan_delete(history: KeyHistory, cutoff: Timestamp) -> RevertStep:
    """Plan for a key that had no value at the target time, ``cutoff``."""
    view = history.current
    later = [record for record in reversed(history.records) if record.id.timestamp > cutoff]  # oldest first
    if view.value is not None and later and later[0].creates_counter:
        # The counter looks new, but may include older increments from a node that recorded nothing.
        return RevertStep(view.key, RevertAction.INCREMENTED)
    return _plan_replacement(view, values=[], dots=[], condition=_if_unchanged(view))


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


# -- committing the plans


@dataclass(slots=True)
class RevertResult:
    """The result of a revert or of one page. Only the first page has the warnings for the entire revert."""

    to_ms: int | None = None
    """The target time, or None if a specific version was restored."""
    steps: list[RevertStep] = field(default_factory=list)
    cursor: str | None = None
    unsynchronized: list[str] = field(default_factory=list)
    """The members whose latest writes this node may lack."""
    collections: list[Key] = field(default_factory=list)
    """Sets and maps with the prefix, which have no history."""
    is_beyond_retention: bool = False
    """True if keys may be missing from the result, because all their records have expired."""
    is_partly_covered: bool = False
    """True if history is off for a part of the prefix, where deleted keys leave no trace."""
    not_reverted: set[Key] = field(default_factory=set)
    """The keys under the prefix that have changed, but are of another data type than the requested one."""

    @property
    def is_complete(self) -> bool:
        """True if nothing in this page has failed or may have been missed."""
        has_failures = any(step.action in FAILURES for step in self.steps)
        # Missing writes can change which value a key had at a time, but not the value of a given version.
        may_lack_writes = self.to_ms is not None and bool(self.unsynchronized)
        return not (has_failures or may_lack_writes or self.not_reverted or self.is_beyond_retention)

    @property
    def written_count(self) -> int:
        return sum(step.action in (RevertAction.RESTORE, RevertAction.DELETE) for step in self.steps)

    def to_json(self) -> dict[str, Any]:
        return {
            "to": None if self.to_ms is None else format_time(self.to_ms),
            "keys": [_step_json(step) for step in self.steps],
            "unsynchronized": self.unsynchronized,
            "not_covered": [_key_json(key) for key in self.collections],
            "not_reverted": [_key_json(key) for key in sorted(self.not_reverted)],
            "is_complete": self.is_complete,
            "is_beyond_retention": self.is_beyond_retention,
            "is_partly_covered": self.is_partly_covered,
            "cursor": self.cursor,
        }


def _key_json(key: Key) -> dict[str, str]:
    return {"kind": kind_of(key).name.lower(), "key": name_of(key).decode()}


def _step_json(step: RevertStep) -> dict[str, object]:
    """Describe the outcome for one key. ``unrecorded`` means that the history lacks the revert's write."""
    item: dict[str, object] = {
        "key": name_of(step.key).decode(),
        "action": step.action.value,
        "versions": [str(dot) for dot in step.versions],
    }
    return item | {"unrecorded": True} if step.is_unrecorded else item


async def apply_steps(
    caller: Caller, steps: Sequence[RevertStep], result: RevertResult, *, is_dry_run: bool
) -> None:
    """Commit the writes of ``steps`` together, and add the steps to ``result``.

    The writes are conditional, so a key that another client wrote after it was read is left alone and
    reported as ``CHANGED``. Steps are added without their writes, to free the values.
    """
    if is_dry_run:
        result.steps += [step._replace(writes=()) for step in steps]
        return
    writes = [write for step in steps for write in step.writes]
    outcomes = iter(await operations.write_each(caller, writes) if writes else ())
    failure = None
    for step in steps:
        step_outcomes = [next(outcomes) for _ in step.writes]
        error = next((outcome for outcome in step_outcomes if isinstance(outcome, Exception)), None)
        if error is None:
            is_unrecorded = any(
                isinstance(outcome, Written) and outcome.is_unrecorded for outcome in step_outcomes
            )
            result.steps.append(step._replace(writes=(), is_unrecorded=is_unrecorded))
        elif isinstance(error, OperationError) and error.reason is Reason.PRECONDITION_FAILED:
            result.steps.append(RevertStep(step.key, RevertAction.CHANGED, step.versions))
        elif failure is None:
            failure = error
    if failure is not None:
        raise failure
