"""Pipelines one client's operations in order and in bounded memory. It is not a transaction.

A read sees all earlier writes and no later ones. Many writes can be in flight, but their number and size are
limited, so a client that does not consume its results meets backpressure. Consecutive reads, or consecutive
writes, form a *run* and start together, which at least halves their cost.

Reads are not grouped across writes, even to other keys, because the order of execution would then depend on
which operations arrived together.

With ``copies``, the front end catches up before the first operation. The result of a write is held back
until its replicas have acknowledged it, while later operations go on.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from typing import NamedTuple

from kvgossip.model.ids import Key, collection_of, is_element
from kvgossip.replica.interface.results import NoChange, Written
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.reads.view import View
from kvgossip.replica.writes.operations import Change, Write
from kvgossip.runtime.streams.stream_budget import SMALL_BYTES_MAX, BufferReservation
from kvgossip.runtime.writes.abandoned_writes import CoroutineOrigin, holding
from kvgossip.runtime.writes.write_batcher import STAGING_GROUP_SIZE
from kvgossip.service import operations
from kvgossip.service.caller import Caller
from kvgossip.service.replica_wait import Confirmation, ReplicaWait

IN_FLIGHT_MAX = 256
BYTES_IN_FLIGHT_MAX = 4 << 20
"""Limits on buffered operations and results, beyond which ``add`` blocks."""
UNCONFIRMED_MAX = 4_096
"""With ``copies``, this many operations may be buffered, which is the most per round trip to the replicas."""
CONFIRMATION_BYTES = 64 << 10
"""Writes are confirmed in groups of about this size at most, so that a slow link shows progress."""
RUN_MAX = 64
"""A run of this length takes about a millisecond, after which the pipeline yields."""
READ_BATCH_MAX = 32
"""Reading more at once gains nothing, and 32 values may already take 32 MiB."""


class Unconfirmed(NamedTuple):
    """The outcome of a change that was applied, but has not reached as many nodes as requested."""

    outcome: Written | NoChange
    confirmation: Confirmation


Outcome = View | Written | NoChange | Unconfirmed | Exception
type ResultEncoder[R] = Callable[[Outcome], tuple[R, int]]
"""Converts an operation's outcome to its result and that result's size in bytes. Must not raise."""


class _Slot[R]:
    """One operation and, once it is done, its result.

    ``change`` is None for a read. ``size`` is what the slot counts toward the memory limit: first the bytes
    of the request, and then those of the result.
    """

    __slots__ = ("change", "encode", "is_done", "is_read", "key", "result", "size")
    result: R

    def __init__(self, key: Key, change: Change | None, encode: ResultEncoder[R], size: int) -> None:
        self.key = key
        self.change = change
        self.encode = encode
        self.size = size
        self.is_done = False
        self.is_read = change is None


type _Committed[R] = list[tuple[_Slot[R], Written | NoChange]]


class Pipeline[R]:
    """One task calls ``add``, ``flush`` and ``close``, while another one calls ``take_results``."""

    def __init__(
        self,
        caller: Caller,
        replicas: ReplicaWait | None = None,
        coroutine: CoroutineOrigin | None = None,
        *,
        reservation: BufferReservation | None = None,
    ) -> None:
        """``coroutine`` stands for a caller that has no connection.

        With a ``reservation``, results count against the stream budget, and large reads wait for room in it.
        """
        self._reservation = reservation
        self._lease_bytes = 0
        """What the current run of large reads keeps reserved, so that it waits for memory only once."""
        self._caller = caller
        self._coroutine = coroutine
        self._replicas = replicas
        self._slots: deque[_Slot[R]] = deque()
        self._slots_max = IN_FLIGHT_MAX if replicas is None else UNCONFIRMED_MAX
        self._bytes = 0
        self._run: list[_Slot[R]] = []
        """The latest operations, which have not started: all reads, or all writes."""
        self._read_batch_size = 1
        """Adapts to the size of the values, so that large ones are read a few at a time."""
        self._writes_in_flight: Counter[Key] = Counter()
        self._uncommitted_count = 0
        self._committed: _Committed[R] = []
        """The writes of this event loop iteration that need a confirmation."""
        self._is_closed = False
        self._has_results = asyncio.Event()
        self._has_progress = asyncio.Event()
        """Set when results were taken or writes have ended."""

    async def add(self, operation: Key | Change | Exception, encode: ResultEncoder[R], size: int = 0) -> None:
        """Queue a read of a key, a change of about ``size`` bytes, or an error to report in its place.

        An unauthorized change also fails the changes that are submitted with it, so check each with
        ``require_key`` first.
        """
        while (
            len(self._slots) >= self._slots_max
            or self._uncommitted_count >= IN_FLIGHT_MAX
            or self._bytes >= BYTES_IN_FLIGHT_MAX
        ):
            if self._run:
                await self.flush()
            else:
                await self._wait_for_progress()
        if isinstance(operation, Exception):
            self._slots.append(_Slot(Key(b""), None, encode, 0))
            self._finish(self._slots[-1], operation)
            return
        slot = (
            _Slot(operation, None, encode, 0)
            if isinstance(operation, bytes)
            else _Slot(operation.key, operation, encode, size)
        )
        if self._run and slot.is_read != self._run[0].is_read:
            await self.flush()
        self._slots.append(slot)
        self._bytes += slot.size
        self._run.append(slot)
        if len(self._run) == RUN_MAX:
            await self.flush()
            await asyncio.sleep(0)

    async def flush(self) -> None:
        """Start all operations that were added."""
        if self._caller.wait_for_disk is not None and self._run and not self._run[0].is_read:
            await self._caller.wait_for_disk()
        run, self._run = self._run, []
        if run and run[0].is_read:
            await self._read_run(run)
            return
        self._uncommitted_count += len(run)
        for start in range(0, len(run), STAGING_GROUP_SIZE):
            slots = run[start : start + STAGING_GROUP_SIZE]
            self._writes_in_flight.update([slot.key for slot in slots])
            try:
                changes = [slot.change for slot in slots if slot.change is not None]
                operations.begin_writes(
                    self._caller, changes, partial(self._on_writes_done, slots), self._coroutine
                )
            except Exception as error:
                self._on_writes_done(slots, [error] * len(slots))

    def close(self) -> None:
        """No more operations will be added. Those that were not flushed are dropped."""
        if self._run:
            dropped = set(self._run)
            self._run = []
            self._slots = deque(slot for slot in self._slots if slot not in dropped)
        self._is_closed = True
        self._has_results.set()

    async def take_results(self) -> list[R] | None:
        """Wait for the next results, in the order of their operations. None after the last one."""
        while not self._slots or not self._slots[0].is_done:
            if self._is_closed and not self._slots:
                return None
            self._has_results.clear()
            await self._has_results.wait()
        results, slots = [], self._slots
        while slots and slots[0].is_done:
            slot = slots.popleft()
            results.append(slot.result)
            del slot.result  # a run keeps its slots until its last read
            self._bytes -= slot.size
        self._update_reservation()
        self._has_progress.set()
        return results

    async def _wait_for_progress(self) -> None:
        self._has_progress.clear()
        with holding(self._caller.origin):
            await self._has_progress.wait()

    async def _read_run(self, run: list[_Slot[R]]) -> None:
        start, is_admitted, budget = 0, False, self._caller.node.streams
        while start < len(run):
            while self._must_wait_for_write(run[start]) or self._must_wait_for_memory(run[start]):
                await self._wait_for_progress()
            slots = run[start : start + self._read_batch_size]
            if self._writes_in_flight:
                slots = list(takewhile(lambda slot: not self._must_wait_for_write(slot), slots))
            count = self._read(slots, is_admitted=is_admitted or self._reservation is None)
            start += count
            if start == len(run):
                self._lease_bytes = 0
            elif count and self._bytes > SMALL_BYTES_MAX and not self._lease_bytes:
                self._lease_bytes = min(len(run) * slots[count - 1].size, BYTES_IN_FLIGHT_MAX)
            is_admitted = not count or self._lease_bytes > SMALL_BYTES_MAX
            self._update_reservation()
            if not count:
                with holding(self._caller.origin):
                    await budget.admit()
            elif start < len(run):
                await budget.time_slices.take()

    def _update_reservation(self) -> None:
        if self._reservation is not None:
            self._caller.node.streams.resize(self._reservation, max(self._bytes, self._lease_bytes))

    def _must_wait_for_memory(self, slot: _Slot[R]) -> bool:
        """Return True at the memory limit, if taking the result of an earlier slot will free memory."""
        return self._bytes >= BYTES_IN_FLIGHT_MAX and self._slots[0] is not slot

    def _must_wait_for_write(self, read: _Slot[R]) -> bool:
        """Return True while an earlier write to the key, or to its collection's TTL, is in flight."""
        key = read.key
        return key in self._writes_in_flight or (
            is_element(key) and collection_of(key) in self._writes_in_flight
        )

    def _read(self, slots: list[_Slot[R]], *, is_admitted: bool) -> int:
        """Complete as many reads as the memory limits allow, and return their number, which may be 0."""
        views: Sequence[View | Exception]
        try:
            views = operations.read_many([self._caller] * len(slots), [slot.key for slot in slots])
        except Exception as error:
            views = [error] * len(slots)
        must_stay_small = not (is_admitted or self._caller.node.streams.has_room)
        for count, (slot, view) in enumerate(zip(slots, views, strict=True), start=1):
            if must_stay_small and isinstance(view, View) and self._bytes + view.size > SMALL_BYTES_MAX:
                self._read_batch_size = count
                return count - 1
            self._finish(slot, view)
            if self._bytes >= BYTES_IN_FLIGHT_MAX:
                self._read_batch_size = count
                return count
        self._read_batch_size = min(2 * self._read_batch_size, READ_BATCH_MAX)
        return len(slots)

    def _on_writes_done(
        self, slots: list[_Slot[R]], outcomes: Sequence[Written | NoChange | Exception]
    ) -> None:
        for slot, outcome in zip(slots, outcomes, strict=True):
            remaining = self._writes_in_flight.pop(slot.key) - 1
            if remaining > 0:
                self._writes_in_flight[slot.key] = remaining
            if self._replicas is None or isinstance(outcome, Exception):
                self._finish(slot, outcome)
            else:
                if not self._committed:
                    asyncio.get_running_loop().call_soon(self._begin_confirmations, self._replicas)
                self._committed.append((slot, outcome))
        self._uncommitted_count -= len(slots)
        self._has_progress.set()

    def _begin_confirmations(self, replicas: ReplicaWait) -> None:
        committed, self._committed = self._committed, []
        group: _Committed[R] = []
        group_bytes = 0
        for slot, outcome in committed:
            assert slot.change is not None
            try:
                replicas.record_outcome(slot.change, outcome)
            except Exception as error:
                self._finish(slot, error)
                continue
            group.append((slot, outcome))
            group_bytes += slot.size
            if group_bytes >= CONFIRMATION_BYTES or len(group) >= RUN_MAX:
                replicas.begin_confirm(partial(self._on_confirmed, group))
                group, group_bytes = [], 0
        if group:
            replicas.begin_confirm(partial(self._on_confirmed, group))

    def _on_confirmed(self, group: _Committed[R], acks: WriteAckReport | None) -> None:
        confirmation = Confirmation.of_acks(acks)
        for slot, outcome in group:
            assert slot.change is not None
            is_key_missing = isinstance(outcome, NoChange) and not isinstance(slot.change, Write)
            if confirmation.is_goal_reached or is_key_missing:
                self._finish(slot, outcome)
            else:
                self._finish(slot, Unconfirmed(outcome, confirmation))

    def _finish(self, slot: _Slot[R], outcome: Outcome) -> None:
        slot.result, size = slot.encode(outcome)
        self._bytes += size - slot.size
        slot.size, slot.is_done = size, True
        if slot is self._slots[0]:
            self._has_results.set()
