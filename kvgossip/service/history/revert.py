"""Reverts a key to a version or a time, or the keys with a prefix to a time, by ordinary writes.

A revert first waits for the other members' latest writes. It then reads each key's version history, plans the
writes that restore it (``revert_plan.py``), and commits them. A prefix takes one request per page of keys
(``revert_page.py``). A revert is safe to repeat, because a key that already has the right value is not
written.

A revert draws conclusions from absent rows, so ``check_complete`` rejects it on a node that has not finished
copying the cluster's data.
"""

from kvgossip.errors import KvGossipError
from kvgossip.model.ids import Key, Kind, name_of
from kvgossip.model.permissions import Action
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
from kvgossip.service.history.revert_page import RevertPage
from kvgossip.service.history.revert_plan import (
    plan_time,
    plan_version,
)
from kvgossip.service.history.revert_result import RevertResult, apply_steps
from kvgossip.service.history.sync import synchronize
from kvgossip.service.history.uncovered import find_collections
from kvgossip.service.history.versions import find_version, read_history
from kvgossip.service.page_cursor import decode_cursor, encode_cursor

FUTURE_MS_MAX = 60_000
"""How far in the future a target time may be. Anything later probably has the wrong time zone."""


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
    if history.current.entry is None and not history.versions:
        raise OperationError(Reason.UNKNOWN_VERSION, "this key has no version, so there is nothing to revert")
    if result.to_ms is None:
        step = plan_version(caller, history, find_version(history.versions, to), ttl)
    else:
        _check_history_was_on(caller, key, result.to_ms)
        step = plan_time(caller, history, result.to_ms)
    try:
        await apply_steps(caller, [step], result, is_dry_run=is_dry_run)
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
    if position is None:  # the first page carries the warnings for the entire revert
        result.unsynchronized = await synchronize(caller)
        _check_history_was_on(caller, prefix, to_ms)
        result.is_beyond_retention = _is_beyond_retention(caller, prefix, to_ms)
        result.is_partly_covered = not caller.node.replica.history_policies.covers_all(prefix)
        result.collections = await find_collections(caller, name_of(prefix))
    has_failed = True
    try:
        position = await RevertPage(caller, prefix, result, is_dry_run=is_dry_run).run(position)
        result.cursor = None if position is None else encode_cursor(position, reverse=False)
        has_failed = False
    except KvGossipError as error:
        if is_dry_run or not result.written_count:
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


def _check_history_was_on(caller: Caller, prefix: Key, at_ms: int) -> None:
    """Reject a time before history was enabled.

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


def _is_beyond_retention(caller: Caller, prefix: Key, at_ms: int) -> bool:
    """True if versions that were current at ``at_ms`` may have expired from the history."""
    policies = caller.node.replica.history_policies.overlapping(prefix)
    return not all(policy.is_complete(at_ms, caller.wall_ms()) for policy in policies)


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
    count = result.written_count
    if count and not is_dry_run:
        details = {"kind": Kind(key[0]).name.lower(), scope: name_of(key).decode(), "to": to}
        caller.node.note_bulk_change(
            "keys-reverted", caller.permit.account_name, count=count, is_complete=not has_failed, **details
        )
