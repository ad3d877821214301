"""Decides what a revert does with one key. Nothing is deleted or overwritten unless the records prove it."""

from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.crdt.value import Value
from kvgossip.model.history.point_in_time import Doubt, versions_at
from kvgossip.model.ids import Key, Kind
from kvgossip.node.history.reader import Version, read_value
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import NO_CONDITION, Condition, Write
from kvgossip.service.caller import Caller
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.history.parsing import format_time
from kvgossip.service.history.policies import find_policy
from kvgossip.service.history.versions import KeyHistory, value_of
from kvgossip.service.validation import expiry_after


class Action(Enum):
    """What a revert does with a key. From ``EXPIRED`` on, the key differs and is left as it is."""

    UNCHANGED = "unchanged"
    RESTORE = "restore"
    DELETE = "delete"
    EXPIRED = "expired"
    """The value of that time has expired since."""
    NOT_REACHED = "not-reached"
    INCREMENTED = "incremented"
    PURGED = "purged"
    CHANGED = "changed"
    """Somebody wrote the key while it was being reverted."""


class Step(NamedTuple):
    key: Key
    action: Action
    versions: Sequence[Dot] = ()
    """Those that are restored, or would have been."""
    writes: Sequence[Write] = ()
    is_unrecorded: bool = False


def last_change(view: View) -> Stamp:
    """The timestamp of the last PUT, DELETE or increment of a key. A touch does not count."""
    if view.entry is None:
        return STAMP_ZERO
    return view.entry.stamp if view.key[0] == Kind.MV else view.stamp


def end_of(at_ms: int) -> Stamp:
    """The greatest timestamp of a millisecond."""
    return Stamp(stamp_at(at_ms + 1) - 1)


def plan_version(caller: Caller, history: KeyHistory, version: Version, ttl: str | None) -> Step:
    """Bring back one version, in place of whatever the key holds. Raises ``OperationError``."""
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
    return _replace(view, values, [record.id.dot], NO_CONDITION)


def plan_time(caller: Caller, history: KeyHistory, at_ms: int) -> Step:
    """Bring a key back to what it held at ``at_ms``. Raises ``CorruptRowError``."""
    view, wall_ms, until = history.reader.view, caller.wall_ms(), end_of(at_ms)
    key, by_id = view.key, {one.record.id: one for one in history.versions}
    written = (version.stamp for version, one in by_id.items() if view.entry is None or one.record.node)
    if max([last_change(view), *written]) <= until:
        return Step(key, Action.UNCHANGED)
    policy = find_policy(caller, key)
    if policy is None or at_ms < policy.since_ms:
        return Step(key, Action.NOT_REACHED)
    records = versions_at(
        {version: one.record for version, one in by_id.items()},
        until,
        is_multi_value=key[0] == Kind.MV,
        is_complete=policy.is_complete(at_ms, wall_ms),
        is_trimmed=history.reader.is_full,
    )
    if isinstance(records, Doubt):
        return Step(key, Action(records.value))
    held = [one for one in records if one.value is not None and not one.value.is_expired(at_ms)]
    live = [one for one in held if one.value is not None and not one.value.is_expired(wall_ms)]
    dots = [one.id.dot for one in live or held]
    if held and not live:
        return Step(key, Action.EXPIRED, dots)
    values = [
        read_value(caller.node.replica, key, by_id[one.id]._replace(record=one), wall_ms) for one in live
    ]
    if None in values:
        return Step(key, Action.PURGED, dots)
    if key[0] == Kind.MV:
        condition = NO_CONDITION  # the causal context keeps what is written meanwhile
    else:
        condition = Condition(if_none_match=("*",)) if view.value is None else Condition((view.version,))
    return _replace(view, [value for value in values if value is not None], dots, condition)


def _replace(view: View, values: Sequence[Value], dots: Sequence[Dot], condition: Condition) -> Step:
    if set(values) == set(view.values):
        return Step(view.key, Action.UNCHANGED, dots)
    writes = [Write(view.key, value, view.context, condition) for value in values or (None,)]
    return Step(view.key, Action.RESTORE if values else Action.DELETE, dots, writes)
