"""Reverts a key to a version or a time, or the keys with a prefix to a time, by ordinary writes.

A revert first waits for the other members' latest writes. It then reads each key's history, plans the writes
that restore it (``revert_plan.py``), and commits them. It is safe to repeat, because a key that already has
the right value is not written.

A prefix takes one request per *page*, which ends after a limited time or number of keys. The revert restores
the keys of one data type, and scans all other data under the prefix in order to report what it has not
restored. Take a revert of the ``kv`` keys under ``app/`` to 11:00. Its *phases* treat the data that has
changed since then as follows::

    ``kv`` keys with history records     restored or deleted, and listed in ``result.steps``
    ``kv`` keys without records          listed in ``result.steps`` as failed
    ``mv`` keys                          listed in ``result.not_reverted``; they need a revert of their own
    sets and maps                        listed in ``result.not_reverted``

To find the ``mv`` keys that differ, their revert is planned as a dry run. If the client asks for ``mv`` keys,
the two kinds swap roles. A cursor is a row key, so it identifies both the phase and the position within it.
"""

import asyncio
from enum import Enum, auto
from time import monotonic
from typing import NamedTuple

from kvgossip.errors import KvGossipError
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.record import (
    decode_marker,
    marked_key,
    marker_key,
    record_bounds,
    record_bounds_for_prefix,
)
from kvgossip.model.ids import (
    COLLECTIONS,
    Key,
    Kind,
    ReplicaId,
    collection_of,
    element_bounds,
    is_element,
    name_of,
)
from kvgossip.model.permissions import Action
from kvgossip.replica.history.history_rows import as_register
from kvgossip.replica.reads.range_delete import BYTES_PER_COMMIT
from kvgossip.replica.reads.scan import STEP_BYTES, STEP_ROWS, Scan
from kvgossip.runtime.writes.abandoned_writes import waiting
from kvgossip.service import ranges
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
from kvgossip.service.history.past_state import last_timestamp_of_ms
from kvgossip.service.history.revert_plan import (
    RevertAction,
    RevertResult,
    RevertStep,
    apply_steps,
    plan_time,
    plan_version,
)
from kvgossip.service.history.versions import PAGE_TIME_LIMIT_S, RecordedKeys, find_version, read_history
from kvgossip.service.ranges import decode_cursor, encode_cursor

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
    with waiting(caller.origin):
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
        with waiting(caller.origin):
            result.unsynchronized = await synchronize(caller)
        _check_history_was_on(caller, prefix, to_ms)
        result.is_beyond_retention = _is_beyond_retention(caller, prefix, to_ms)
        result.is_partly_covered = not caller.node.replica.policy_table.policies.covers_all(prefix)
        result.collections = await _find_collections(caller, name_of(prefix))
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
    policies = caller.node.replica.policy_table.policies.overlapping(prefix)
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
    policies = caller.node.replica.policy_table.policies.overlapping(prefix)
    return any(at_ms < policy.complete_since_ms(caller.wall_ms()) for policy in policies)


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


# -- catching up with the cluster


SYNC_TIMEOUT_S = 8.0
POLL_S = 0.05
SLOW_SURVEY_DELAY_MS = SYNC_TIMEOUT_S * 1_000 / 2
"""A survey is slow if it must wait for an unreachable member, so it is then repeated only after this time."""


class _Survey(NamedTuple):
    names: dict[ReplicaId, str]
    unreachable: set[ReplicaId]
    in_sync: set[ReplicaId]
    """The members that have applied exactly the same writes as this node."""


async def synchronize(caller: Caller) -> list[str]:
    """Wait for the writes that each member has now. Return the names of members that were not synced.

    A revert plans from local data, and would overlook a write that has not replicated here yet. A member is
    synced once it has the same writes as this node, or an anti-entropy round with it has completed. The wait
    is best effort: it ends after a timeout, or once only unreachable members are left.
    """
    node = caller.node
    deadline_s = monotonic() + SYNC_TIMEOUT_S
    started_ms = node.now().monotonic_ms
    survey = await _survey_members(caller)
    if survey is None:
        return []
    names, unreachable = survey.names, survey.unreachable
    pending = set(names)
    while survey is not None:
        pending -= survey.in_sync
        pending -= node.replica.convergence_checks.synchronized_since(started_ms)  # by anti-entropy
        if pending.issubset(unreachable) or monotonic() >= deadline_s:
            break
        node.refresh()  # requests an anti-entropy round
        await asyncio.sleep(POLL_S)
        caller.check_may_continue()
        if not unreachable or node.now().monotonic_ms - started_ms > SLOW_SURVEY_DELAY_MS:
            survey = await _survey_members(caller)
    return sorted(names[replica] for replica in pending)


async def _survey_members(caller: Caller) -> _Survey | None:
    """Ask every member for its Merkle root and node clock hash. Return None if this node is shutting down."""
    report = await caller.node.check(roots_only=True)
    if not report.members:
        return None
    local, *others = report.members
    return _Survey(
        names={member.replica: member.name for member in others},
        unreachable={member.replica for member in report.members if member.root is None},
        in_sync={member.replica for member in others if member.clock_hash == local.clock_hash},
    )


# -- the pages of a prefix


PAGE_KEYS_MAX = 1_000
KEYS_PER_COMMIT = 64


class Rows(Enum):
    HISTORY_RECORDS = auto()
    CURRENT_VALUES = auto()
    """The keys' own rows, which reveal keys that have changed but have no records."""
    COLLECTIONS = auto()
    CHANGE_MARKERS = auto()
    """The rows that say when a key without a history last changed, after GC has removed its tombstones."""


class RevertPhase(NamedTuple):
    rows: Rows
    key_prefix: Key
    """The client's keys that the rows describe: a byte for the data type, and the prefix of their names."""

    @property
    def row_prefix(self) -> Key:
        if self.rows is Rows.HISTORY_RECORDS:
            start, _ = record_bounds_for_prefix(self.key_prefix)
            return start
        return marker_key(self.key_prefix) if self.rows is Rows.CHANGE_MARKERS else self.key_prefix


def _remaining_phases(prefix: Key, position: Key | None) -> list[RevertPhase]:
    """Return the phases from the one that contains ``position`` on. Raises ``OperationError``."""
    other_kind = Kind.MV if prefix[0] == Kind.KV else Kind.KV
    other, sets, maps = (Key(bytes([kind]) + name_of(prefix)) for kind in (other_kind, Kind.SET, Kind.MAP))
    phases = [
        RevertPhase(Rows.HISTORY_RECORDS, prefix),  # only this phase writes
        RevertPhase(Rows.CURRENT_VALUES, prefix),
        RevertPhase(Rows.HISTORY_RECORDS, other),
        RevertPhase(Rows.CURRENT_VALUES, other),
        RevertPhase(Rows.COLLECTIONS, sets),
        RevertPhase(Rows.COLLECTIONS, maps),
        RevertPhase(Rows.CHANGE_MARKERS, other),
        RevertPhase(Rows.CHANGE_MARKERS, sets),
        RevertPhase(Rows.CHANGE_MARKERS, maps),
    ]
    for index, phase in enumerate(phases):
        if not position or position.startswith(phase.row_prefix):
            return phases[index:]
    raise OperationError(
        Reason.BAD_CURSOR, "the cursor belongs to another revert; send it with the same prefix as before"
    )


class RevertPage:
    """Fills ``result``. Each scan returns the row key at which to resume, or None if it has finished."""

    def __init__(self, caller: Caller, prefix: Key, result: RevertResult, *, is_dry_run: bool) -> None:
        assert result.to_ms is not None
        self._caller = caller
        self._prefix = prefix
        self._to_ms = result.to_ms
        self._is_dry_run = is_dry_run
        self._result = result
        self._other_kind_result = RevertResult(result.to_ms)
        self._deadline_s = monotonic() + PAGE_TIME_LIMIT_S

    async def run(self, position: Key | None) -> Key | None:
        """Continue from ``position``, which is None for the first page. Raises ``KvGossipError``."""
        for phase in _remaining_phases(self._prefix, position):
            position = await self._run_phase(phase, position)
            if position is not None:
                break
        # ``EXPIRED`` means that the earlier value's TTL has passed, so no revert would restore it.
        self._result.not_reverted.update(
            step.key for step in self._other_kind_result.steps if step.action is not RevertAction.EXPIRED
        )
        return position

    async def _run_phase(self, phase: RevertPhase, position: Key | None) -> Key | None:
        if phase.key_prefix == self._prefix:
            result, is_dry_run = self._result, self._is_dry_run
        else:
            result, is_dry_run = self._other_kind_result, True
        scan = Scan(phase.row_prefix, start=position or phase.row_prefix)
        match phase.rows:
            case Rows.HISTORY_RECORDS:
                keys = RecordedKeys(self._caller, phase.key_prefix, position)
                return await self._revert_keys(keys, result, is_dry_run=is_dry_run)
            case Rows.CURRENT_VALUES:
                return await self._report_keys_without_records(scan, result)
            case Rows.COLLECTIONS | Rows.CHANGE_MARKERS:
                return await self._report_not_reverted(scan)

    async def _revert_keys(self, keys: RecordedKeys, result: RevertResult, *, is_dry_run: bool) -> Key | None:
        batch: list[RevertStep] = []
        batch_bytes = 0
        while (key := keys.next_key()) is not None:
            history = await read_history(self._caller, key)
            step = plan_time(self._caller, history, self._to_ms)
            if step.action is not RevertAction.UNCHANGED:
                batch.append(step)
                written_bytes = sum(len(write.value.body) for write in step.writes if write.value)
                batch_bytes += history.current.size + written_bytes
            if len(batch) >= KEYS_PER_COMMIT or batch_bytes >= BYTES_PER_COMMIT:
                await apply_steps(self._caller, batch, result, is_dry_run=is_dry_run)
                batch, batch_bytes = [], 0
            if self._should_end(len(result.steps)):
                break
        await apply_steps(self._caller, batch, result, is_dry_run=is_dry_run)
        return None if key is None else keys.position

    async def _report_keys_without_records(self, scan: Scan, result: RevertResult) -> Key | None:
        cutoff = last_timestamp_of_ms(self._to_ms)
        while not scan.is_done:
            self._check_may_continue()
            for key, data in scan.raw_step(self._caller.node.replica.rows, STEP_ROWS):
                if decode_entry(key, data).last_timestamp > cutoff and not self._has_records(key):
                    step = await self._plan_without_records(key)
                    if step.action is not RevertAction.UNCHANGED:
                        result.steps.append(step)
            if self._should_end(len(result.steps)):
                break
            await asyncio.sleep(0)
        return None if scan.is_done else scan.position

    def _has_records(self, key: Key) -> bool:
        replica = self._caller.node.replica
        return bool(replica.rows.scan_bytes(*record_bounds(key), rows_max=1, bytes_max=STEP_BYTES))

    async def _plan_without_records(self, key: Key) -> RevertStep:
        """Plan from the key's own row. That can show a mere renewal of the TTL, but justifies no write."""
        step = plan_time(self._caller, await read_history(self._caller, key), self._to_ms)
        if step.writes:
            return RevertStep(key, RevertAction.NOT_REACHED)  # the history does not reach the target time
        return step

    async def _report_not_reverted(self, scan: Scan) -> Key | None:
        while not scan.is_done:
            self._check_may_continue()
            self._result.not_reverted.update(_read_changed(self._caller, scan, self._to_ms))
            if self._should_end(len(self._result.not_reverted)):
                break
            await asyncio.sleep(0)
        return None if scan.is_done else scan.position

    def _should_end(self, key_count: int) -> bool:
        return key_count >= PAGE_KEYS_MAX or monotonic() >= self._deadline_s

    def _check_may_continue(self) -> None:
        self._caller.check_may_continue()
        check_complete(self._caller)


# -- sets and maps, which have no history


COLLECTIONS_MAX = 100
"""The maximum number of existing sets, and of maps, that a revert reports as not covered."""


async def _find_collections(caller: Caller, prefix: bytes) -> list[Key]:
    """Return the first sets and maps under ``prefix``, whether or not they have changed."""
    collections: list[Key] = []
    for kind in COLLECTIONS:
        scan = ranges.scan_names(caller, kind, prefix)
        keys, _ = await ranges.read_page(caller, scan, COLLECTIONS_MAX, lambda view: collection_of(view.key))
        collections += keys
    return collections


def _read_changed(caller: Caller, scan: Scan, since_ms: int) -> list[Key]:
    """Read one step of a scan over sets, maps or change markers. Return what changed after ``since_ms``.

    A set or map has changed if one of its rows is newer, tombstones included.
    """
    changed = []
    for row_key, data in scan.raw_step(caller.node.replica.rows, STEP_ROWS):
        entry = decode_entry(row_key, data)
        # Change markers share this kind with idempotency records.
        if row_key[0] == Kind.IDEMPOTENCY:
            if decode_marker(as_register(entry).value) > since_ms:
                changed.append(marked_key(row_key))
        elif timestamp_ms(entry.last_timestamp) > since_ms:
            # The row is either an element, or holds the TTL of the whole collection.
            collection = collection_of(row_key) if is_element(row_key) else row_key
            changed.append(collection)
            _, end = element_bounds(collection)
            scan.seek(max(scan.position, end))  # its other elements no longer matter
    return changed
