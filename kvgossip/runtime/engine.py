"""Feeds a replica from the real world and performs its effects.

Everything but ``store.write`` happens on one event loop. Inputs only note that a *pump* is due; it runs once
in the next turn of the loop, takes all effects, performs them, and sets the one timer. So the writes of one
turn share a commit. They are also staged together, when the turn is over, which costs a third less. If very
many come at once, some wait here, because all writes of one commit end in one step. A busy node lets the
writes of several turns share a commit (``commit_delay.py``).

A failure inside one input or effect ends there: it is written to the log and counted, and the next is served.
"""

import asyncio
import time
import traceback
from collections import Counter, deque
from collections.abc import Callable, Sequence
from itertools import chain
from typing import ParamSpec

from kvgossip.errors import KvGossipError, StoreError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.tokens.watch_token import WatchToken
from kvgossip.node.health import Vitals
from kvgossip.node.interface.effects import (
    Arrived,
    Commit,
    Done,
    Effect,
    Event,
    MemberEvent,
    Notify,
    Replicated,
    Send,
    Visible,
)
from kvgossip.node.interface.results import Outcomes, Refusal, Refused, Result, Ticket, Written
from kvgossip.node.replica import Replica
from kvgossip.node.replication.write_acks import Goal
from kvgossip.node.watches.cursor import Target, Watch
from kvgossip.node.write_path.operations import Change, Condition, Write
from kvgossip.node.write_path.transaction import Transaction
from kvgossip.runtime.arrival_recorder import Laboratory
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.disk.commit_delay import CommitDelay
from kvgossip.runtime.disk.disk_writer import StoreWriter
from kvgossip.runtime.read_cache import ReadCache
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.telemetry.metrics import Measures
from kvgossip.runtime.telemetry.nx_conflicts import NxConflicts
from kvgossip.runtime.telemetry.trace import ReadableTrace
from kvgossip.runtime.transport.transport import Transport
from kvgossip.store.interface import Batch, Store

WRITES_WAITING_MAX = 256
"""Client writes that are staged and not yet durable: usually half of them in flight and half in the next
commit. Further ones wait unstaged, because the end of a commit holds the loop for as long as all its writes
take."""
STAGED_TOGETHER = 16
"""Writes that are staged by one call. Each reads the row that it replaces, which may have megabytes."""
STAGING_S = 0.02
"""After this much staging, the remaining writes wait for the next turn of the loop."""
WRITE_BYTES = 512
"""About the memory that a waiting write takes besides its value."""
COMMIT_RETRY_S = 0.2
"""After a commit that failed, the next one waits this long, or a full disk would cause a busy loop."""
HELD_S = 0.05
"""A timer that is late by this much shows that the loop was held, and that frames may wait in its sockets."""
_READ_TURNS = 8
"""Turns of the loop in which these frames are read before the timer is handled."""
_TIMER_S_MIN = 0.001
_TIMER_FAR_MS = 200
_TIMER_EARLY_S = 0.002
"""A timer may ring this much too early: uvloop 0.24 rounds its delay and its clock to milliseconds
(``call_later`` in its ``loop.pyx``)."""

_new = tuple.__new__
"""Makes a named tuple in half the time."""

P = ParamSpec("P")
Reply = Callable[[Result | KvGossipError], None]
"""Called once, on the loop, with the result of a request. With an error, nothing was done."""
Body = Callable[[Transaction], None]
_Asked = Write | Sequence[Change] | Body


class Engine:
    """Drives one replica on the event loop. ``attach`` a transport before ``start``."""

    def __init__(
        self,
        replica: Replica,
        store: Store,
        log: Log,
        trace: ReadableTrace | None,
        measures: Measures,
        publish: Callable[[MemberEvent], None],
        *,
        gathered_bytes_max: int,
        read_cache: ReadCache,
        laboratory: Laboratory | None = None,
        on_commit: Callable[[int], None] | None = None,
    ) -> None:
        """``publish`` gets the changes among the members, and never raises.

        ``gathered_bytes_max`` limits the writes that wait to be staged, behind those that wait for the disk.
        ``on_commit`` gets the number of rows of each commit that begins.
        """
        self.is_started = False
        """True once the first commit has ended: this start is durable, or reads alone are served."""
        self.is_ready = False
        """True once this start has begun, while it lacks nothing that another node is known to hold. Each
        request reads this."""
        self.disk_changed = asyncio.Event()
        """Set when the disk begins to refuse what clients write, and when it takes that again."""
        self.internal_errors = 0
        """Inputs and effects that failed in an unforeseen way; each is in the log."""
        self.nx_conflicts = NxConflicts(log.write)
        self._replica = replica
        self._store = store
        self._read_cache = read_cache
        self._cached_for: tuple[bool, bool, int, int] | None = None
        """What cached responses depend on: readiness, completeness, the digest seed, the clock correction."""
        self._log = log
        self._trace = trace
        self._publish = publish
        self._laboratory = laboratory
        self._on_commit = on_commit
        self._loop = asyncio.get_running_loop()
        self._writer = StoreWriter(store, self._handle_write_ended, measures.commit_duration)
        self._replication_lag = measures.replication_lag
        self._writes = measures.writes
        self._transport: Transport | None = None
        self._first_commit: asyncio.Future[None] = self._loop.create_future()
        self._gathered: deque[tuple[_Asked, int | None, Reply, int]] = deque()
        """Writes that are not staged yet: more may come with them, or too many others wait."""
        self._gathered_before = 0
        """How many the last pump has left."""
        self._gathered_bytes = 0
        self._gathered_bytes_max = gathered_bytes_max
        self._waiting: dict[Ticket, Reply] = {}
        self._writes_waiting = 0
        self._uncommitted_count = 0
        """Writes that were staged since the last commit began."""
        self._commits_in_flight = 0
        self._delay = CommitDelay()
        self._at_rest: list[Callable[[], None]] = []
        """What to call as soon as no commit is in flight."""
        self._has_commit_failed = False
        self._is_refusing = False
        self._logged_failure: str | int | None = None
        self._is_pump_due = False
        self._is_closing = False
        """True once the store may be closed at any moment: only the end of the last commit is still fed."""
        self._is_stopped = False
        self._timer: asyncio.Handle | None = None
        self._timer_planned_s = 0.0
        self._timer_due_ms = 0

    @property
    def is_quiet(self) -> bool:
        """True if nobody waits for a write."""
        return not self._gathered and not self._waiting and not self._commits_in_flight

    def attach(self, transport: Transport) -> None:
        """Set the transport that sends the frames."""
        self._transport = transport

    async def start(self) -> None:
        """Begin, and wait until this start is durable or its first commit has failed."""
        self._want_pump()
        await self._first_commit

    async def stop(self, timeout_s: float) -> bool:
        """Finish the last batch, and close the store. False if the disk is not done after ``timeout_s``."""
        self._is_closing = True
        if self._timer is not None:
            self._timer.cancel()
        has_ended = await self._writer.stop(timeout_s)
        self._is_stopped = True
        waiting, gathered = list(self._waiting.values()), list(self._gathered)
        self._waiting.clear()
        self._gathered.clear()
        for reply in waiting:
            reply(Refused(Refusal.OUTCOME_UNKNOWN, "the node stopped before the disk confirmed the write"))
        for _, _, reply, _ in gathered:
            reply(
                Refused(Refusal.OVERLOADED, "the node stopped before it accepted the write: use another node")
            )
        return has_ended

    # -- inputs: clients

    def put(
        self,
        key: Key,
        value: Value,
        context: VersionVector | None,
        condition: Condition,
        reply: Reply,
        account: str = "",
    ) -> None:
        self._gather(_new(Write, (key, value, context, condition, account)), None, reply, len(value.body))

    def delete(self, key: Key, context: VersionVector | None, condition: Condition, reply: Reply) -> None:
        self._gather(Write(key, None, context, condition), None, reply, 0)

    def write(self, writes: Sequence[Change], reply: Reply) -> None:
        """Many writes, which are staged together; ``reply`` is called with their ``Outcomes``."""
        size = sum(
            len(write.value.body) for write in writes if isinstance(write, Write) and write.value is not None
        )
        self._gather(writes, len(writes), reply, size)

    def transact(self, body: Body, reply: Reply) -> None:
        """Run ``body`` in its turn among the writes. ``reply`` gets ``Unneeded`` once all that it has read
        and written is durable. It may get a ``Refused`` instead, also without a call of ``body``."""
        self._gather(body, None, reply, 0)

    def check(self, reply: Reply) -> None:
        self._answer(self._replica.check(read_now()), reply)

    def find_copies(self, dot: Dot, goal: Goal | None, wait_ms: int, reply: Reply) -> None:
        self._answer(self._replica.find_copies(dot, read_now(), goal=goal, wait_ms=wait_ms), reply)

    def refresh(self) -> None:
        self._replica.refresh(read_now())
        self._want_pump()

    def leave(self, timeout_ms: int, reply: Reply) -> None:
        self._answer(self._replica.leave(read_now(), timeout_ms), reply)

    def call_at_rest(self, look: Callable[[], None]) -> None:
        """Call ``look`` when the disk is given nothing to write: now, or when the commit in flight has ended.

        ``look`` must not raise.
        """
        if self._commits_in_flight:
            self._at_rest.append(look)
        else:
            look()

    def watch(
        self, target: Target, on_news: Callable[[], None], *, seen: WatchToken | None, anew: str
    ) -> Watch:
        """Follow some keys, as ``Replica.watch`` says."""
        watch = self._replica.watch(target, on_news, seen=seen, anew=anew, now=read_now())
        self._want_pump()
        return watch

    def end_watch(self, watch: Watch) -> None:
        self._replica.end_watch(watch)

    def set_tags(self, tags: tuple[tuple[str, str], ...]) -> None:
        """Raises ``EncodingError``; then nothing has changed."""
        self._replica.set_tags(tags, read_now())
        self._want_pump()

    def move(self, peer: Address, api: str) -> None:
        """Raises ``EncodingError``; then nothing has changed."""
        self._replica.move(peer, api, read_now())
        self._want_pump()

    def forget(self, replica: ReplicaId) -> bool:
        is_forgotten = self._replica.forget(replica, read_now())
        self._want_pump()
        return is_forgotten

    def declare_complete(self, reply: Reply) -> None:
        """Accept the local copy as complete. ``reply`` gets ``Unneeded`` once durable, or ``Refused``."""
        self._answer(self._replica.declare_complete(read_now()), reply)

    def note_backup(self, taken_ms: int) -> None:
        self._replica.note_backup(taken_ms, read_now())
        self._want_pump()

    def join(self, address: Address) -> None:
        self._replica.join(address, read_now())
        self._want_pump()

    # -- inputs: the world. None of them raises.

    def receive(self, sender: Address, data: bytes) -> None:
        self._delay.note_input()
        self._feed(self._replica.receive, sender, data, read_now())

    def handle_advertised(self, dialled: Address, advertised: Address) -> None:
        self._replica.handle_advertised(dialled, advertised)

    def handle_refused(self) -> None:
        self._replica.handle_refused(read_now())

    def handle_connected(self, to: Address) -> None:
        self._feed(self._replica.handle_connected, to, read_now())

    def handle_send_failed(self, to: Address) -> None:
        self._feed(self._replica.handle_send_failed, to, read_now())

    def handle_seeds(self, seeds: Sequence[Address]) -> None:
        self._feed(self._replica.handle_seeds, seeds, read_now())

    def handle_pending_seeds(self, seeds: Sequence[Address]) -> None:
        self._feed(self._replica.handle_pending_seeds, seeds, read_now())

    def handle_vitals(self, vitals: Vitals) -> None:
        self._feed(self._replica.handle_vitals, vitals, read_now())

    def _handle_timer(self) -> None:
        """Wake the replica. After a stall, first read what the sockets hold, so that no peer seems silent."""
        if time.monotonic() - self._timer_planned_s < HELD_S:
            self._wake_replica()
        else:
            self._feed(self._replica.handle_late, read_now())
            self._read_on(_READ_TURNS)

    def _read_on(self, turns: int) -> None:
        if turns:
            self._timer = self._loop.call_soon(self._read_on, turns - 1)
        else:
            self._wake_replica()

    def _wake_replica(self) -> None:
        self._timer = None
        self._feed(self._replica.handle_timer, read_now())

    def _handle_write_ended(self, batch: Batch, error: StoreError | None) -> None:
        self._commits_in_flight -= 1
        self._has_commit_failed = error is not None
        if error is None:
            self._read_cache.invalidate(batch.changes)
            self.nx_conflicts.handle_committed(batch.changes)
            self._feed_while_closing(self._replica.handle_committed, batch, read_now())
            self._delay.handle_committed(len(batch.changes), time.monotonic())
        else:
            self._read_cache.clear()  # the store may be reopened, with or without this batch
            self._feed_while_closing(self._replica.handle_commit_failed, batch, error, read_now())
        self._note_disk()
        if not self._commits_in_flight:  # the next one is submitted in another turn of the loop
            waiting, self._at_rest = self._at_rest, []
            for look in waiting:
                look()
        self.is_started = True
        self._note_readiness()
        if not self._first_commit.done():
            self._first_commit.set_result(None)

    def _note_readiness(self) -> None:
        self.is_ready = self.is_started and not self._replica.is_catching_up
        replica = self._replica
        state = self.is_ready, replica.is_incomplete, self._store.digest_seed, replica.clock_correction_ms
        if state != self._cached_for:
            self._cached_for = state
            self._read_cache.clear()

    def _note_disk(self) -> None:
        """Say once that the disk takes no more values, and once that it takes them again."""
        why = self._replica.read_only_because
        if (why is not None) == self._is_refusing:
            return
        self._is_refusing = why is not None
        self.disk_changed.set()
        if why is None:
            self._logged_failure = None
            self._log.write(Event("commits-again", {}))
        elif not self._has_commit_failed:  # else the replica says so
            self._log.write(Event("disk-full", {"reason": why}))

    def _answer(self, ticket: Ticket, reply: Reply) -> None:
        self._waiting[ticket] = reply
        self._want_pump()

    def _feed(self, take: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
        """One input of the replica; whatever fails in it ends there. None comes after the stop."""
        if not self._is_closing:
            self._feed_while_closing(take, *args, **kwargs)

    def _feed_while_closing(self, take: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
        """The same for the end of a commit, which the writer reports before it closes the store."""
        if self._is_stopped:
            return
        try:
            take(*args, **kwargs)
        except Exception:
            self._note_internal_error()
        self._want_pump()

    def _gather(self, asked: _Asked, count: int | None, reply: Reply, size: int) -> None:
        """``count`` is None for one write; ``size`` that of its values."""
        size += WRITE_BYTES if count is None else count * WRITE_BYTES
        if self._gathered and self._gathered_bytes + size > self._gathered_bytes_max:
            detail = f"the write queue is full ({self._gathered_bytes_max} bytes): try again"
            reply(Refused(Refusal.OVERLOADED, detail))
            return
        self._gathered.append((asked, count, reply, size))
        self._gathered_bytes += size
        if not self._is_pump_due:
            self._want_pump()

    def _stage_gathered(self) -> None:
        """Stage what was asked for, in groups, as far as there is room and time."""
        until_s = time.monotonic() + STAGING_S
        while self._may_stage():
            if callable(self._gathered[0][0]):
                self._stage_transactions(until_s)
            else:
                self._stage_group()
            if time.monotonic() >= until_s:
                return

    def _may_stage(self) -> bool:
        """True if there are writes to stage, and room for them.

        Renewals of large values are small requests that stage much. So a run of writes without values waits
        for the commit of the earlier ones, and is not refused because of them.
        """
        if not self._gathered or self._writes_waiting >= WRITES_WAITING_MAX:
            return False
        _, count, _, size = self._gathered[0]
        has_no_values = count is not None and size == count * WRITE_BYTES
        return not (has_no_values and self._writes_waiting and self._replica.is_overloaded)

    def _stage_group(self) -> None:
        writes: list[Change] = []
        replies: list[tuple[int | None, Reply]] = []
        count_max = min(STAGED_TOGETHER, WRITES_WAITING_MAX - self._writes_waiting)
        while self._gathered and len(writes) < count_max and not callable(self._gathered[0][0]):
            asked, count, reply, size = self._gathered.popleft()
            self._gathered_bytes -= size
            if isinstance(asked, Write):
                writes.append(asked)
            elif not callable(asked):
                writes += asked
            replies.append((count, reply))

        def reply_to_each(result: Result | KvGossipError) -> None:
            self._writes_waiting -= len(writes)
            of_each = result.of_each if isinstance(result, Outcomes) else None
            start = 0
            for count, reply in replies:
                outcome: Result | KvGossipError
                if of_each is None:
                    outcome = result
                elif count is None:
                    outcome = of_each[start]
                else:
                    outcome = Outcomes(of_each[start : start + count])
                start += 1 if count is None else count
                try:
                    reply(outcome)
                except Exception:
                    self._note_internal_error()

        self._writes_waiting += len(writes)
        self._uncommitted_count += len(writes)
        try:
            ticket = self._replica.write(writes, read_now())
        except Exception as error:
            self._note_internal_error()
            detail = (
                "a write failed unexpectedly, and other writes submitted with it may have been stored:"
                f" {error!r}"
            )
            reply_to_each(Refused(Refusal.OUTCOME_UNKNOWN, detail))
        else:
            self._waiting[ticket] = reply_to_each

    def _stage_transactions(self, until_s: float) -> None:
        """Run the transactions at the head of the queue as one."""
        replies: list[Reply] = []
        count = 0

        def run_each(transaction: Transaction) -> None:
            nonlocal count
            while self._gathered and callable(body := self._gathered[0][0]):
                _, _, reply, size = self._gathered.popleft()
                self._gathered_bytes -= size
                replies.append(reply)
                body(transaction)
                count = len(transaction.outcomes)
                is_full = self._writes_waiting + count >= WRITES_WAITING_MAX or self._replica.is_overloaded
                if is_full or time.monotonic() >= until_s:
                    return

        def reply_to_each(result: Result | KvGossipError) -> None:
            self._writes_waiting -= count
            for reply in replies:
                try:
                    reply(result.of_each[0] if isinstance(result, Outcomes) else result)
                except Exception:
                    self._note_internal_error()

        try:
            self._waiting[self._replica.transact(run_each, read_now())] = reply_to_each
        except Exception as error:
            self._note_internal_error()
            count, detail = 0, f"a transaction failed unexpectedly, and may have been stored: {error!r}"
            reply_to_each(Refused(Refusal.OUTCOME_UNKNOWN, detail))
        self._writes_waiting += count
        self._uncommitted_count += count

    # -- effects

    def _want_pump(self) -> None:
        if not self._is_pump_due:
            self._is_pump_due = True
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        self._is_pump_due = False
        if self._is_stopped:
            return
        if len(self._gathered) > self._gathered_before:
            self._delay.note_input()
        may_commit = self._delay.is_over(self._uncommitted_count + len(self._gathered), time.monotonic())
        if self._is_closing:  # staging reads the store, and the writer takes no more batches
            may_commit = False
        elif not may_commit:
            self._want_pump()
        elif self._gathered:
            self._stage_gathered()
        self._gathered_before = len(self._gathered)
        try:
            effects = self._replica.take_effects(may_commit=may_commit)
            self._set_timer()
        except Exception:
            self._note_internal_error()
            return
        self._note_readiness()
        for effect in effects:
            try:
                self._perform(effect)
            except Exception:
                self._note_internal_error()
        if self._may_stage() and not self._is_closing:
            self._want_pump()

    def _perform(self, effect: Effect) -> None:
        match effect:
            case Send(to, data, lane):
                assert self._transport is not None
                self._transport.send(to, data, lane)
            case Done(ticket, result):
                self._count(result)
                reply = self._waiting.pop(ticket, None)
                if reply is not None:
                    reply(result)
            case Commit(batch):
                self._commits_in_flight += 1
                self._uncommitted_count = 0
                if self._has_commit_failed:
                    self._loop.call_later(COMMIT_RETRY_S, self._writer.submit, batch)
                else:
                    self._writer.submit(batch)
                if self._on_commit is not None:
                    self._on_commit(len(batch.changes))
            case Notify(Visible(dots=dots)):
                if self._trace is not None:
                    self._trace.note_visible(chain.from_iterable(dots.values()))
            case Notify(Replicated(lags_ms)):
                for lag_ms, count in Counter(lags_ms).items():
                    self._replication_lag.observe(lag_ms / 1_000, count)
            case Notify(Arrived() as arrived):
                if self._laboratory is not None:
                    self._laboratory.note(arrived)
            case Notify(MemberEvent() as event):
                self._write_event(event)
                self._publish(event)
            case Notify(Event() as event):
                self._write_event(event)

    def _count(self, result: Result) -> None:
        for outcome in result.of_each if isinstance(result, Outcomes) else (result,):
            if isinstance(outcome, Written):
                self._writes["written"] += 1
            elif isinstance(outcome, Refused):
                self._writes[outcome.reason.value] += 1

    def _write_event(self, event: Event) -> None:
        # A disk that stays full fails every commit: that is one change of state, and logged once.
        if event.name == "commit-failed":
            if event.fields.get("final") == self._logged_failure:
                return
            self._logged_failure = event.fields.get("final")
        self._log.write(event)

    def _set_timer(self) -> None:
        """Wake up at the replica's next deadline.

        An earlier timer does no harm, so it stays if it rings soon. One that is far off would wake an idle
        node in vain, which costs more than to set it anew.
        """
        due_ms = self._replica.next_deadline_ms()
        if due_ms is None or self._is_closing:
            return
        now_s = time.monotonic()
        if self._timer is not None:
            is_near = self._timer_due_ms < now_s * 1_000 + _TIMER_FAR_MS
            if due_ms == self._timer_due_ms or (due_ms > self._timer_due_ms and is_near):
                return
            self._timer.cancel()
        delay_s = max(due_ms / 1_000 - now_s, _TIMER_S_MIN)
        if delay_s * 1_000 >= _TIMER_FAR_MS:
            delay_s += _TIMER_EARLY_S  # or an idle node would wake twice
        self._timer = self._loop.call_later(delay_s, self._handle_timer)
        self._timer_planned_s = now_s + delay_s
        self._timer_due_ms = due_ms

    def _note_internal_error(self) -> None:
        self.internal_errors += 1
        self._log.write(Event("internal-error", {"trace": traceback.format_exc()}))
