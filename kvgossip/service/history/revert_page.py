"""Runs one page of the revert of a prefix, which ends after a limited time or number of keys.

Take a revert of the last-write-wins (``kv``) keys under ``app/`` to 11:00. Its phases (``revert_phases.py``)
treat the data that has changed since then as follows:

    ``kv`` keys with history records        restored or deleted, and listed in ``result.steps``
    ``kv`` keys without records             listed in ``result.steps`` as failed
    multi-value (``mv``) keys               listed in ``result.not_reverted``; they need a revert of their own
    sets and maps, which have no history    listed in ``result.not_reverted``

To find the ``mv`` keys that differ, their revert is planned as a dry run. If the client asks for ``mv`` keys,
the two kinds swap roles.
"""

import asyncio
from time import monotonic

from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.history.record import record_bounds
from kvgossip.model.ids import Key
from kvgossip.node.read_path.prefix_delete import BYTES_PER_COMMIT
from kvgossip.node.read_path.scan import STEP_BYTES, STEP_ROWS, Scan
from kvgossip.service.caller import Caller
from kvgossip.service.completeness import check_complete
from kvgossip.service.history.past_state import last_stamp_of_ms
from kvgossip.service.history.revert_phases import Phase, Rows, remaining_phases
from kvgossip.service.history.revert_plan import RevertAction, RevertStep, plan_time
from kvgossip.service.history.revert_result import RevertResult, apply_steps
from kvgossip.service.history.uncovered import read_changed
from kvgossip.service.history.versions import PAGE_TIME_LIMIT_S, RecordedKeys, read_history

PAGE_KEYS_MAX = 1_000
KEYS_PER_COMMIT = 64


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
        for phase in remaining_phases(self._prefix, position):
            position = await self._run_phase(phase, position)
            if position is not None:
                break
        # ``EXPIRED`` means that the earlier value's TTL has passed, so no revert would restore it.
        self._result.not_reverted.update(
            step.key for step in self._other_kind_result.steps if step.action is not RevertAction.EXPIRED
        )
        return position

    async def _run_phase(self, phase: Phase, position: Key | None) -> Key | None:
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
        cutoff = last_stamp_of_ms(self._to_ms)
        while not scan.is_done:
            self._check_may_continue()
            for key, data in scan.raw_step(self._caller.node.replica, STEP_ROWS):
                if decode_entry(key, data).last_stamp > cutoff and not self._has_records(key):
                    step = await self._plan_without_records(key)
                    if step.action is not RevertAction.UNCHANGED:
                        result.steps.append(step)
            if self._should_end(len(result.steps)):
                break
            await asyncio.sleep(0)
        return None if scan.is_done else scan.position

    def _has_records(self, key: Key) -> bool:
        replica = self._caller.node.replica
        return bool(replica.scan_bytes(*record_bounds(key), rows_max=1, bytes_max=STEP_BYTES))

    async def _plan_without_records(self, key: Key) -> RevertStep:
        """Plan from the key's own row. That can show a mere renewal of the TTL, but justifies no write."""
        step = plan_time(self._caller, await read_history(self._caller, key), self._to_ms)
        if step.writes:
            return RevertStep(key, RevertAction.NOT_REACHED)  # the history does not reach the target time
        return step

    async def _report_not_reverted(self, scan: Scan) -> Key | None:
        while not scan.is_done:
            self._check_may_continue()
            self._result.not_reverted.update(read_changed(self._caller, scan, self._to_ms))
            if self._should_end(len(self._result.not_reverted)):
                break
            await asyncio.sleep(0)
        return None if scan.is_done else scan.position

    def _should_end(self, key_count: int) -> bool:
        return key_count >= PAGE_KEYS_MAX or monotonic() >= self._deadline_s

    def _check_may_continue(self) -> None:
        self._caller.check_may_continue()
        check_complete(self._caller)  # an absent row proves nothing on a node that is still copying data
