"""Reverts a key to a version or a time, or the keys with a prefix to a time, by ordinary writes.

A prefix is reverted page by page. The pages first cover the keys that have records, and then look among the
other keys for those that have changed without a record, which can only be reported. A revert is safe to
repeat, because a key that already has the right value is not written.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from time import monotonic

from kvgossip.errors import KvGossipError
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.record import records_of
from kvgossip.model.ids import COLLECTIONS, Key, Kind, collection_of, name_of
from kvgossip.model.permissions import Act
from kvgossip.node.interface.results import Written
from kvgossip.node.read_path.range_delete import BYTES_TOGETHER
from kvgossip.node.read_path.scan import STEP_BYTES, STEP_ROWS, Scan
from kvgossip.node.read_path.view import view_of
from kvgossip.service import operations, ranges
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason, partly_applied
from kvgossip.service.history.parsing import EXAMPLE, FORMS, format_time, is_version, parse_time_ms
from kvgossip.service.history.revert_plan import Action, Step, end_of, last_change, plan_time, plan_version
from kvgossip.service.history.sync import synchronize
from kvgossip.service.history.versions import PAGE_S, RecordedKeys, find_version, read_history

PAGE_KEYS_MAX = 1_000
KEYS_TOGETHER = 64
COLLECTIONS_MAX = 100
"""How many sets and maps a revert names as not covered."""
FUTURE_MS_MAX = 60_000
"""A later time is probably in the wrong time zone."""


@dataclass(slots=True)
class Reverted:
    """The result of a revert, or of one page. The first page also has what concerns the whole revert."""

    to_ms: int | None = None
    steps: list[Step] = field(default_factory=list)
    cursor: str | None = None
    unsynchronized: list[str] = field(default_factory=list)
    """The members whose latest writes this node may lack."""
    collections: list[Key] = field(default_factory=list)
    """Sets and maps with the prefix, which have no history."""
    is_beyond_retention: bool = False
    """True if keys may be missing from the result, because all their records have expired."""
    is_partly_covered: bool = False
    """True if history is off for a part of the prefix, where deleted keys leave no trace."""


async def revert_key(caller: Caller, key: Key, to: str, *, ttl: str | None, is_dry: bool) -> Reverted:
    """``to`` is a version or a time. Raises ``KvGossipError``."""
    caller.permit.demand_key(Act.WRITE, key)
    check_complete(caller)
    result = Reverted(None if is_version(to) else _parse_time(caller, to, f"a version such as {EXAMPLE}, "))
    if result.to_ms is not None and ttl is not None:
        raise OperationError(Reason.BAD_PARAMETER, "ttl applies only when a version is restored, not a time")
    result.unsynchronized = await synchronize(caller)
    history = await read_history(caller, key)
    if history.reader.view.entry is None and not history.versions:
        raise OperationError(Reason.UNKNOWN_VERSION, "this key has no version, so there is nothing to revert")
    if result.to_ms is None:
        step = plan_version(caller, history, find_version(history.versions, to), ttl)
    else:
        _check_reach(caller, key, result.to_ms)
        step = plan_time(caller, history, result.to_ms)
    try:
        await _carry_out(caller, [step], result, is_dry=is_dry)
    finally:
        _log(caller, key, "key", to, result, is_dry=is_dry)
    return result


async def revert_prefix(
    caller: Caller, prefix: Key, to: str, *, cursor: str | None, is_dry: bool
) -> Reverted:
    """Revert the next page of keys. Unchanged ones are left out of the result. Raises ``KvGossipError``."""
    caller.permit.demand((Act.WRITE,), name_of(prefix))
    check_complete(caller)
    if is_version(to):
        raise OperationError(Reason.BAD_PARAMETER, f"a version belongs to one key; a prefix needs {FORMS}")
    to_ms = _parse_time(caller, to)
    result, position = Reverted(to_ms), ranges.decode_cursor(cursor, reverse=False) if cursor else None
    if position is None:
        result.unsynchronized = await synchronize(caller)
        result.is_beyond_retention = _check_reach(caller, prefix, to_ms)
        result.is_partly_covered = not caller.node.replica.history_policies.covers_all(prefix)
        result.collections = await _find_collections(caller, name_of(prefix))
    until_s, has_failed = monotonic() + PAGE_S, True
    try:
        if not position or position[0] == Kind.RECORD:
            position = await _revert_recorded(caller, prefix, position, result, until_s, is_dry=is_dry)
        if position[0] != Kind.RECORD:
            scan = ranges.resume(Scan(prefix), ranges.encode_cursor(position, reverse=False))
            position = await _find_unrecorded(caller, scan, result, until_s)
        result.cursor = None if position is None else ranges.encode_cursor(position, reverse=False)
        has_failed = False
    except KvGossipError as error:
        if is_dry or not _written_count(result):
            raise
        raise partly_applied(error, "only some keys were reverted; repeat it to revert the rest") from None
    finally:
        _log(caller, prefix, "prefix", format_time(to_ms), result, is_dry=is_dry, has_failed=has_failed)
    return result


def _parse_time(caller: Caller, text: str, other_forms: str = "") -> int:
    at_ms = parse_time_ms(text, caller.wall_ms())
    if at_ms is None:
        raise OperationError(Reason.BAD_PARAMETER, f"to must be {other_forms}{FORMS}")
    if at_ms > caller.wall_ms() + FUTURE_MS_MAX:
        now = format_time(caller.wall_ms())
        raise OperationError(Reason.BAD_PARAMETER, f"{text} is in the future; the node's time is {now}")
    return at_ms


def _check_reach(caller: Caller, prefix: Key, at_ms: int) -> bool:
    """Refuse a time before the history began. Returns True if the time is before a retention period."""
    policies = caller.node.replica.history_policies.overlapping(prefix)
    if not policies:
        raise OperationError(
            Reason.NO_HISTORY,
            "history is off for these keys, so their earlier state is not known; versions that are still"
            " listed can be restored one by one",
        )
    earliest_ms = min(policy.since_ms for policy in policies)
    if at_ms < earliest_ms:
        raise OperationError(
            Reason.NO_HISTORY,
            f"cannot revert to {format_time(at_ms)}, because history was switched on later; the earliest"
            f" allowed time is {format_time(earliest_ms)}",
        )
    return not all(policy.is_complete(at_ms, caller.wall_ms()) for policy in policies)


async def _revert_recorded(
    caller: Caller, prefix: Key, position: Key | None, result: Reverted, until_s: float, *, is_dry: bool
) -> Key:
    """Returns where to go on: among the records, or at ``prefix`` after the last of them."""
    assert result.to_ms is not None
    keys, planned, size = RecordedKeys(caller, prefix, position), list[Step](), 0
    while (key := keys.take()) is not None:
        history = await read_history(caller, key)
        step = plan_time(caller, history, result.to_ms)
        if step.action is not Action.UNCHANGED:
            planned.append(step)
            size += history.reader.view.size + sum(len(one.value.body) for one in step.writes if one.value)
        if len(planned) >= KEYS_TOGETHER or size >= BYTES_TOGETHER:
            await _carry_out(caller, planned, result, is_dry=is_dry)
            planned, size = [], 0
        if len(result.steps) >= PAGE_KEYS_MAX or monotonic() >= until_s:
            break
    await _carry_out(caller, planned, result, is_dry=is_dry)
    return prefix if key is None else keys.position


async def _find_unrecorded(caller: Caller, scan: Scan, result: Reverted, until_s: float) -> Key | None:
    """List the keys that have changed since, and have no record. Returns where to go on, if anywhere."""
    assert result.to_ms is not None
    replica, until = caller.node.replica, end_of(result.to_ms)
    while not scan.is_done:
        caller.check()
        check_complete(caller)
        for key, data in scan.raw_step(replica, STEP_ROWS):
            view = view_of(key, decode_entry(key, data), "", result.to_ms)
            is_later = last_change(view) > until
            if is_later and not replica.scan_bytes(*records_of(key), rows_max=1, bytes_max=STEP_BYTES):
                step = plan_time(caller, await read_history(caller, key), result.to_ms)
                is_incremented = step.action is Action.INCREMENTED
                result.steps.append(step if is_incremented else Step(key, Action.NOT_REACHED))
        if len(result.steps) >= PAGE_KEYS_MAX or monotonic() >= until_s:
            break
        await asyncio.sleep(0)
    return None if scan.is_done else scan.position


async def _find_collections(caller: Caller, prefix: bytes) -> list[Key]:
    found: list[Key] = []
    for kind in COLLECTIONS:
        scan = ranges.scan_names(caller, kind, prefix)
        found += (
            await ranges.read_page(caller, scan, COLLECTIONS_MAX, lambda view: collection_of(view.key))
        )[0]
    return found


async def _carry_out(caller: Caller, steps: Sequence[Step], result: Reverted, *, is_dry: bool) -> None:
    """Make the writes of ``steps`` in one commit, and add the steps to ``result``."""
    writes = [] if is_dry else [write for step in steps for write in step.writes]
    outcomes, failure = iter(await operations.write_each(caller, writes) if writes else ()), None
    for step in steps:
        own = [] if is_dry else [next(outcomes) for _ in step.writes]
        error = next((one for one in own if isinstance(one, Exception)), None)
        if error is None:
            is_unrecorded = any(isinstance(one, Written) and one.is_unrecorded for one in own)
            result.steps.append(step._replace(writes=(), is_unrecorded=is_unrecorded))
        elif isinstance(error, OperationError) and error.reason is Reason.PRECONDITION_FAILED:
            result.steps.append(Step(step.key, Action.CHANGED, step.versions))
        else:
            failure = failure or error
    if failure is not None:
        raise failure


def _written_count(result: Reverted) -> int:
    return sum(step.action in (Action.RESTORE, Action.DELETE) for step in result.steps)


def _log(
    caller: Caller, key: Key, scope: str, to: str, result: Reverted, *, is_dry: bool, has_failed: bool = False
) -> None:
    count = _written_count(result)
    if count and not is_dry:
        details = {"kind": Kind(key[0]).name.lower(), scope: name_of(key).decode(), "to": to}
        caller.node.note_bulk_change(
            "keys-reverted", caller.permit.account_name, count=count, is_complete=not has_failed, **details
        )
