"""Reverts a key to a version or a time, or the keys with a prefix to a time, by ordinary writes.

A prefix is reverted page by page, in phases that each read one range of rows. For ``kv`` keys they are:

1. The keys that have history records (stored versions). Only this phase writes.
2. The other ``kv`` keys. Those that have changed without a record are reported as failed.
3. The same two ranges for ``mv`` keys, which need a revert of their own. Those that differ are named.
4. Sets and maps, which have no history. Those that have changed are named (``uncovered.py``).
5. Change markers, which say when a set, map or ``mv`` key last changed after GC has removed its tombstones
   (``model/history/change_marker.py``). These keys are named too.

A revert is safe to repeat, because a key that already has the right value is not written.

To *name* a key is to list it in ``RevertResult.not_reverted``. A revert draws conclusions from absent rows,
so ``check_complete`` rejects it on a node that has not finished copying the cluster's data.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from time import monotonic

from kvgossip.errors import KvGossipError
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.change_marker import marker_key
from kvgossip.model.history.record import record_bounds, record_bounds_for_prefix
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.model.permissions import Action
from kvgossip.node.interface.results import Written
from kvgossip.node.read_path.prefix_delete import BYTES_PER_COMMIT
from kvgossip.node.read_path.scan import STEP_BYTES, STEP_ROWS, Scan
from kvgossip.service import operations
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.errors import OperationError, Reason, partly_applied
from kvgossip.service.history.parsing import (
    TIME_FORMATS,
    VERSION_EXAMPLE,
    format_time,
    is_version,
    parse_time_ms,
)
from kvgossip.service.history.revert_plan import (
    FAILURES,
    RevertAction,
    RevertStep,
    last_stamp_of_ms,
    plan_time,
    plan_version,
)
from kvgossip.service.history.sync import synchronize
from kvgossip.service.history.uncovered import find_collections, read_changed
from kvgossip.service.history.versions import PAGE_TIME_LIMIT_S, RecordedKeys, find_version, read_history
from kvgossip.service.page_cursor import decode_cursor, encode_cursor

PAGE_KEYS_MAX = 1_000
KEYS_PER_COMMIT = 64
FUTURE_MS_MAX = 60_000
"""How far in the future a target time may be. Anything later probably has the wrong time zone."""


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
    """The sets, maps and keys of the other kind under the prefix that have changed since the target time."""

    @property
    def is_complete(self) -> bool:
        """True if nothing in this page has failed or may have been missed."""
        has_failures = any(step.action in FAILURES for step in self.steps)
        # Missing writes can change which value a key had at a time, but not the value of a given version.
        may_lack_writes = self.to_ms is not None and bool(self.unsynchronized)
        return not (has_failures or may_lack_writes or self.not_reverted or self.is_beyond_retention)


async def revert_key(caller: Caller, key: Key, to: str, *, ttl: str | None, is_dry_run: bool) -> RevertResult:
    """Revert one key to the version or time in ``to``. Raises ``KvGossipError``."""
    caller.permit.require_key(Action.WRITE, key)
    check_complete(caller)
    result = RevertResult(
        None if is_version(to) else _parse_time(caller, to, f"a version such as {VERSION_EXAMPLE}, ")
    )
    if result.to_ms is not None and ttl is not None:
        raise OperationError(Reason.BAD_PARAMETER, "ttl applies only when a version is restored, not a time")
    result.unsynchronized = await synchronize(caller)
    history = await read_history(caller, key)
    if history.reader.view.entry is None and not history.versions:
        raise OperationError(Reason.UNKNOWN_VERSION, "this key has no version, so there is nothing to revert")
    if result.to_ms is None:
        step = plan_version(caller, history, find_version(history.versions, to), ttl)
    else:
        _check_history_covers(caller, key, result.to_ms)
        step = plan_time(caller, history, result.to_ms)
    try:
        await _apply_steps(caller, [step], result, is_dry_run=is_dry_run)
    finally:
        _log_revert(caller, key, "key", to, result, is_dry_run=is_dry_run)
    return result


async def revert_prefix(
    caller: Caller, prefix: Key, to: str, *, cursor: str | None, is_dry_run: bool
) -> RevertResult:
    """Revert the next page of keys. Unchanged ones are left out of the result. Raises ``KvGossipError``."""
    caller.permit.require((Action.WRITE,), name_of(prefix))
    check_complete(caller)
    if is_version(to):
        raise OperationError(
            Reason.BAD_PARAMETER, f"a version belongs to one key; a prefix needs {TIME_FORMATS}"
        )
    to_ms = _parse_time(caller, to)
    result = RevertResult(to_ms)
    position = decode_cursor(cursor, reverse=False) if cursor else None
    if position is None:  # the first page
        result.unsynchronized = await synchronize(caller)
        result.is_beyond_retention = _check_history_covers(caller, prefix, to_ms)
        result.is_partly_covered = not caller.node.replica.history_policies.covers_all(prefix)
        result.collections = await find_collections(caller, name_of(prefix))
    has_failed = True
    try:
        position = await _run_phases(caller, prefix, position, result, is_dry_run=is_dry_run)
        result.cursor = None if position is None else encode_cursor(position, reverse=False)
        has_failed = False
    except KvGossipError as error:
        if is_dry_run or not _written_count(result):
            raise
        raise partly_applied(error, "only some keys were reverted; repeat it to revert the rest") from None
    finally:
        _log_revert(
            caller, prefix, "prefix", format_time(to_ms), result, is_dry_run=is_dry_run, has_failed=has_failed
        )
    return result


def _parse_time(caller: Caller, text: str, other_formats: str = "") -> int:
    at_ms = parse_time_ms(text, caller.wall_ms())
    if at_ms is None:
        raise OperationError(Reason.BAD_PARAMETER, f"to must be {other_formats}{TIME_FORMATS}")
    if at_ms > caller.wall_ms() + FUTURE_MS_MAX:
        now = format_time(caller.wall_ms())
        raise OperationError(Reason.BAD_PARAMETER, f"{text} is in the future; the node's time is {now}")
    return at_ms


def _check_history_covers(caller: Caller, prefix: Key, at_ms: int) -> bool:
    """Reject a time before history was enabled. Return True if it is beyond a retention period.

    A *policy* enables history for a prefix from ``since_ms`` on, and sets its retention period.
    """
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


def _remaining_phases(prefix: Key, position: Key | None) -> list[Key]:
    """Return the row prefix of each phase, starting with the one that contains ``position``."""
    other_kind = Kind.MV if prefix[0] == Kind.KV else Kind.KV
    other, sets, maps = (Key(bytes([kind]) + name_of(prefix)) for kind in (other_kind, Kind.SET, Kind.MAP))
    records, _ = record_bounds_for_prefix(prefix)
    other_records, _ = record_bounds_for_prefix(other)
    phases = [records, prefix, other_records, other, sets, maps, *map(marker_key, (other, sets, maps))]
    for index, phase in enumerate(phases):
        if not position or position.startswith(phase):
            return phases[index:]
    raise OperationError(
        Reason.BAD_CURSOR, "the cursor belongs to another revert; send it with the same prefix as before"
    )


async def _run_phases(
    caller: Caller, prefix: Key, position: Key | None, result: RevertResult, *, is_dry_run: bool
) -> Key | None:
    """Fill one page. Return the resume position, or None after the last phase."""
    deadline_s = monotonic() + PAGE_TIME_LIMIT_S
    other_kind = RevertResult(result.to_ms)  # a dry run for the kind that was not requested
    for phase in _remaining_phases(prefix, position):
        # The first byte of a row key is its kind. A record's row key is ``RECORD`` followed by the key.
        has_records = phase[0] == Kind.RECORD
        keys = Key(phase[1:]) if has_records else phase
        is_requested = keys == prefix
        page = result if is_requested else other_kind
        scan = Scan(phase, start=position or phase)
        if has_records:
            position = await _revert_recorded(
                caller, keys, position, page, deadline_s, is_dry_run=is_dry_run or not is_requested
            )
        elif phase[0] in (Kind.KV, Kind.MV):
            position = await _find_unrecorded(caller, scan, page, deadline_s)
        else:
            position = await _find_uncovered(caller, scan, result, deadline_s)
        if position is not None:
            break
    # ``EXPIRED`` means that the earlier value's TTL has passed, so no revert would restore it.
    result.not_reverted.update(
        step.key for step in other_kind.steps if step.action is not RevertAction.EXPIRED
    )
    return position


async def _revert_recorded(
    caller: Caller,
    prefix: Key,
    position: Key | None,
    result: RevertResult,
    deadline_s: float,
    *,
    is_dry_run: bool,
) -> Key | None:
    """Revert keys that have records. Return the resume position, or None after the last record."""
    assert result.to_ms is not None
    keys = RecordedKeys(caller, prefix, position)
    planned: list[RevertStep] = []
    size = 0
    while (key := keys.next_key()) is not None:
        history = await read_history(caller, key)
        step = plan_time(caller, history, result.to_ms)
        if step.action is not RevertAction.UNCHANGED:
            planned.append(step)
            size += history.reader.view.size + sum(
                len(write.value.body) for write in step.writes if write.value
            )
        if len(planned) >= KEYS_PER_COMMIT or size >= BYTES_PER_COMMIT:
            await _apply_steps(caller, planned, result, is_dry_run=is_dry_run)
            planned, size = [], 0
        if len(result.steps) >= PAGE_KEYS_MAX or monotonic() >= deadline_s:
            break
    await _apply_steps(caller, planned, result, is_dry_run=is_dry_run)
    return None if key is None else keys.position


async def _find_unrecorded(caller: Caller, scan: Scan, result: RevertResult, deadline_s: float) -> Key | None:
    """Report keys that changed after the target time without a record. Return the resume position.

    They are reported as ``NOT_REACHED``: their history does not reach back to the target time.
    """
    assert result.to_ms is not None
    replica, cutoff = caller.node.replica, last_stamp_of_ms(result.to_ms)
    while not scan.is_done:
        caller.check_may_continue()
        check_complete(caller)
        for key, data in scan.raw_step(replica, STEP_ROWS):
            is_later = decode_entry(key, data).last_stamp > cutoff
            if is_later and not replica.scan_bytes(*record_bounds(key), rows_max=1, bytes_max=STEP_BYTES):
                history = await read_history(caller, key)
                step = plan_time(caller, history, result.to_ms)
                if step.writes:  # without records, the entry alone does not justify a write
                    step = RevertStep(key, RevertAction.NOT_REACHED)
                if step.action is not RevertAction.UNCHANGED:
                    result.steps.append(step)
        if len(result.steps) >= PAGE_KEYS_MAX or monotonic() >= deadline_s:
            break
        await asyncio.sleep(0)
    return None if scan.is_done else scan.position


async def _find_uncovered(caller: Caller, scan: Scan, result: RevertResult, deadline_s: float) -> Key | None:
    """Report data without a history that changed after the target time. Return the resume position."""
    assert result.to_ms is not None
    while not scan.is_done:
        caller.check_may_continue()
        check_complete(caller)
        result.not_reverted.update(read_changed(caller, scan, result.to_ms))
        if len(result.not_reverted) >= PAGE_KEYS_MAX or monotonic() >= deadline_s:
            break
        await asyncio.sleep(0)
    return None if scan.is_done else scan.position


async def _apply_steps(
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


def _written_count(result: RevertResult) -> int:
    return sum(step.action in (RevertAction.RESTORE, RevertAction.DELETE) for step in result.steps)


def _log_revert(
    caller: Caller,
    key: Key,
    scope: str,
    to: str,
    result: RevertResult,
    *,
    is_dry_run: bool,
    has_failed: bool = False,
) -> None:
    count = _written_count(result)
    if count and not is_dry_run:
        details = {"kind": Kind(key[0]).name.lower(), scope: name_of(key).decode(), "to": to}
        caller.node.note_bulk_change(
            "keys-reverted", caller.permit.account_name, count=count, is_complete=not has_failed, **details
        )
