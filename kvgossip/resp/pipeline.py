"""Executes the commands of a Redis client in order, in short runs that do not block the event loop.

The connection calls ``run`` and performs the returned ``NextStep``. For example, a client sends ``GET a``,
``SET b 1`` and ``GET b`` at once:

1. ``run()`` answers ``GET a`` from the committed rows, stops before the write, and returns ``TRANSACTION``.
2. ``run(transaction)`` executes the other two commands, which share one commit. ``GET b`` sees the write.
3. Once the commit is durable, the ``Committer`` lets the connection send their replies.

When a run is used up, the current command is paused at a ``yield``, in a way that keeps this guarantee:

    EXEC and scripts are always atomic. Any other command is atomic up to 500 keys or elements and 16 MiB.

* A command within the guarantee is *suspended* until ``resume``. It keeps its transaction, so other clients
  can read, but their writes wait. Outside a transaction nothing would hold those writes back, so a read
  within the guarantee is not paused at all.
* A larger command, such as an MSET of 50,000 keys, is *interrupted* until the next ``run``. Its writes so far
  are committed, and other clients may write in between. If a later transaction fails, the error says that the
  command was partly applied.

The size of a hash or set is not known in advance, so the guarantee is expressed as limits on the cost.

A command that has written nothing can also be restarted: if its reply must wait for memory, or if it may have
read only a part of another client's transaction.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from time import monotonic

from kvgossip.errors import KvGossipError
from kvgossip.replica.interface.results import Rejected, RejectReason, Result
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.resp import cached_replies
from kvgossip.resp.client_state import CommandMode, RedisClient, RedisCommand, as_steps
from kvgossip.resp.command_reader import CommandReader
from kvgossip.resp.commands.pubsub import SUBSCRIPTION_COMMANDS
from kvgossip.resp.replies import CHUNK_BYTES, EncodedReply, Reply
from kvgossip.resp.reply_buffer import ReplyBuffer
from kvgossip.resp.reply_encoder import with_encoding
from kvgossip.runtime.writes.write_batcher import ABANDONED, Slices
from kvgossip.service.caller import check_ready
from kvgossip.service.errors import OperationError, Reason, partly_applied
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, NoMemoryError, Steps

RUN_S = 0.015
RUN_COST = 2_000
"""The cost limit of a run: a few hundred writes, or 2,000 row reads."""
MANY_ARGUMENTS = 5_000
"""Parsing this many takes a good part of a run, so such a command starts in the next one."""
UNTIMED_COST = 200
"""Up to this cost, a run starts further commands however long it has taken, so that they share a commit."""

ATOMIC_KEYS = 500
ATOMIC_BYTES = 16 << 20
ATOMIC_COST = 10_000
"""In a transaction, a command is not interrupted before it has cost this much, which covers 500 keys."""
ATOMIC_READ_COST = 1_500
"""Covers reading 500 elements, even for a command such as SINTER that counts them first."""
ATOMIC_READ_COST_PER_KEY = 10
"""Covers looking up one key or element that a read names in its arguments."""

SENTINEL_ANNOUNCE_S = 0.2
"""How long a Sentinel client's subscription waits for the other nodes.

Such a client subscribes again just after a node has died, and node-redis holds all commands back until then.
"""

_SCALAR_TYPES = (EncodedReply, bytes, int, type(None))
PARTLY_APPLIED = "the command was only partly applied"


class NextStep(Enum):
    """The step that the connection must take after a run."""

    INPUT = auto()
    YIELD = auto()
    """Run again after other connections have had a time slice."""
    TRANSACTION = auto()
    SUSPEND = auto()
    """Keep the transaction open, and call ``resume`` in the next loop iteration."""
    MEMORY = auto()
    WAIT = auto()
    """Call ``CommandPipeline.wait`` for a blocking command."""
    PUBLISH = auto()
    """Run again once the pub/sub backlog is sent. Only the connection chooses this step, never a run."""
    FAILOVER = auto()
    """Run again once the node knows whether it keeps its Sentinel clients. The connection chooses it too."""
    CLOSE = auto()


@dataclass(slots=True)
class Execution:
    """One attempt to execute a command, from when it is parsed until it has a reply."""

    client: RedisClient
    command: RedisCommand
    arguments: list[bytes]
    is_retry: bool = False
    needs_write_lock: bool = False
    """True for a read that must run in a transaction, because writes disturbed its first attempt."""
    steps: Steps[Reply] | None = None
    """The rest of its work, or None until it has started."""
    cost: int = 0
    was_interrupted: bool = False
    first_write_index: int = 0
    """Where its writes of the current run start in ``Keyspace.uncommitted.writes``."""
    has_committed_writes: bool = False

    def take_steps(self, *, deadline_s: float, is_in_transaction: bool) -> Reply | NextStep:
        """Work until the command has its reply, or the run is used up and the command may be paused."""
        assert self.steps is not None
        keyspace = self.client.keyspace
        while True:
            cost_before = keyspace.cost
            try:
                next(self.steps)
            except StopIteration as finished:
                reply: Reply = finished.value
                return reply
            self.cost += 1 + keyspace.cost - cost_before
            is_out_of_time = monotonic() >= deadline_s
            if not is_out_of_time and keyspace.cost < RUN_COST:
                continue
            if not self.must_stay_atomic(is_in_transaction=is_in_transaction):
                self._record_interruption()
                return NextStep.YIELD
            if is_out_of_time and is_in_transaction:
                return NextStep.SUSPEND

    def must_stay_atomic(self, *, is_in_transaction: bool) -> bool:
        if self.was_interrupted:
            return False
        if not is_in_transaction:
            return self._is_read_within_guarantee()
        is_exec_or_script = self.client.keyspace.is_atomic
        return is_exec_or_script or self.needs_write_lock or not self.is_large

    @property
    def is_large(self) -> bool:
        return self.cost >= ATOMIC_COST

    @property
    def has_written(self) -> bool:
        return (
            self.has_committed_writes or len(self.client.keyspace.uncommitted.writes) > self.first_write_index
        )

    def on_committed(self) -> None:
        """Remember whether the transaction that has just become durable holds a part of this command."""
        if self.was_interrupted and self.has_written:
            self.has_committed_writes = True

    def release(self) -> None:
        client = self.client
        if self.steps is not None:
            self.steps.close()
        if self.was_interrupted:
            client.server.torn_reads.end_read(client.id)
        client.keyspace.is_atomic = False
        client.keyspace.result.reserved_bytes = 0

    def restart(self) -> Execution:
        """Discard this attempt, which must not have written anything, and return a new one."""
        self.release()
        return Execution(
            self.client, self.command, self.arguments, is_retry=True, needs_write_lock=self.needs_write_lock
        )

    def _is_read_within_guarantee(self) -> bool:
        key_count = len(self.arguments) - 2  # without the command, and the name of a hash or set
        if key_count > ATOMIC_KEYS:
            return False
        value_cost = min(self.client.keyspace.result.size_bytes, ATOMIC_BYTES) // BYTES_PER_COST
        return self.cost < ATOMIC_READ_COST + key_count * ATOMIC_READ_COST_PER_KEY + value_cost

    def _record_interruption(self) -> None:
        client, command = self.client, self.command
        if command.mode is CommandMode.READ and not self.was_interrupted:
            # Even a large read must not return only a part of another client's EXEC.
            client.server.torn_reads.begin_read(client.id, command.keys_in(self.arguments))
        if (cache_recorder := client.keyspace.caller.recorder) is not None:
            cache_recorder.track_commits()  # a reply must not be cached if its keys have changed meanwhile
        self.was_interrupted = True


class CommandPipeline:
    def __init__(self, client: RedisClient, reader: CommandReader, replies: ReplyBuffer) -> None:
        self._client = client
        self._keyspace = client.keyspace
        self._torn_reads = client.server.torn_reads
        self._reader = reader
        self._replies = replies
        self.current: Execution | None = None
        """The command that is next, running or paused."""
        self.is_subscribing = False
        """True while confirmations wait until the other nodes know of the changed subscriptions."""
        self._deadline_s = 0.0
        self._is_in_transaction = False

    # -- running

    def run(self, transaction: Transaction | None = None) -> NextStep:
        """Execute one run of commands. Without a ``transaction``, stop before the first write."""
        self._keyspace.cost = 0
        self._deadline_s = monotonic() + RUN_S
        self._is_in_transaction = transaction is not None
        if transaction is not None:
            self._keyspace.begin_run(transaction)
        return self._run_commands()

    def resume(self) -> NextStep:
        """Continue the suspended command, even if its client has gone, and then the rest of the run."""
        assert self.current is not None
        self._deadline_s = monotonic() + RUN_S
        return self._continue(self.current) or self._run_commands()

    @property
    def is_retrying_command(self) -> bool:
        return self.current is not None and self.current.is_retry

    def drop_command(self) -> None:
        if self.current is not None:
            self.current.release()
            self.current = None

    def fail_command(self, execution: Execution, error: Exception, *, is_provisional: bool = False) -> None:
        """Fail a command. Any writes that it has staged will still be committed."""
        if execution.command.name == "exec":
            self._client.queue, self._client.watched = None, {}
        if execution.has_written:
            error = partly_applied(error, PARTLY_APPLIED)
        self._replies.add_error(error, is_provisional=is_provisional)
        self.drop_command()

    # -- the commands of a run

    def _run_commands(self) -> NextStep:
        # ``begin_run`` sets the rows and the time that commands see. ``run`` has called it for a transaction.
        # A read-only run calls it before its first command, because many such runs only find a write.
        has_begun = self._is_in_transaction
        while not self._client.is_quitting:
            if self.current is None and (end_of_run := self._load_next_command()) is not None:
                return end_of_run
            execution = self.current
            assert execution is not None
            mode = execution.command.mode
            if mode is CommandMode.WAIT:
                return NextStep.WAIT
            if not self._is_in_transaction and (mode is CommandMode.WRITE or execution.needs_write_lock):
                return NextStep.TRANSACTION
            if not has_begun:
                self._keyspace.begin_run()
                has_begun = True
            execution.first_write_index = len(self._keyspace.uncommitted.writes)
            pause = self._start(execution) if execution.steps is None else self._continue(execution)
            if pause is not None:
                return pause
        return NextStep.CLOSE

    def _load_next_command(self) -> NextStep | None:
        """Parse the next command into ``current``. Return None if it may start now, or else how to go on."""
        keyspace, reader = self._keyspace, self._reader
        while True:
            has_full_chunk = self._replies.size_bytes >= CHUNK_BYTES
            if has_full_chunk or (keyspace.cost >= UNTIMED_COST and self._is_run_used_up()):
                return NextStep.YIELD
            request = reader.read()
            keyspace.cost += 1
            if request is not None:
                break
            if reader.needs_input:
                return NextStep.INPUT
            # The reader has consumed a blank line or a part of a command, or has answered an invalid one.
            # That costs little but can be slow. Only a transaction, whose commands should share a commit,
            # has a reason to go on past the deadline.
            if self._client.is_quitting or (monotonic() >= self._deadline_s and not self._is_in_transaction):
                return NextStep.YIELD

        command, arguments = request
        self.current = Execution(self._client, command, arguments)
        if len(arguments) >= MANY_ARGUMENTS:
            self._client.node.postpone_python_gc()  # it is slow while so many objects are alive
            return NextStep.YIELD
        return None

    def _is_run_used_up(self) -> bool:
        return self._keyspace.cost >= RUN_COST or monotonic() >= self._deadline_s

    # -- one command. These methods return None once it has a reply, or else the step that it waits for.

    def _start(self, execution: Execution) -> NextStep | None:
        client, command = self._client, execution.command
        uses_data = command.mode is not CommandMode.NO_DATA
        result: Reply | Steps[Reply] | Coroutine[None, None, Reply]
        try:
            if uses_data and not client.node.is_ready:
                check_ready(client.node)
            self._keyspace.result.size_bytes = 0
            reads_committed_rows = not self._is_in_transaction and client.queue is None
            if reads_committed_rows and command.name in cached_replies.CACHEABLE_COMMANDS:
                result = cached_replies.execute(client, command, execution.arguments)
            else:
                result = command.handler(client, *execution.arguments[1:])
            if isinstance(result, _SCALAR_TYPES):  # most commands are done at once
                self._replies.add(result, is_provisional=uses_data and self._is_in_transaction)
                self.current, self._keyspace.result.reserved_bytes = None, 0
                return None
        except Exception as error:
            return self._handle_error(execution, error)
        execution.steps = with_encoding(client, as_steps(result))
        return self._take_steps(execution)

    def _continue(self, execution: Execution) -> NextStep | None:
        """Continue a paused command. An atomic one goes on even if the node is no longer ready."""
        uses_data = execution.command.mode is not CommandMode.NO_DATA
        if uses_data and not execution.must_stay_atomic(is_in_transaction=self._is_in_transaction):
            try:
                check_ready(self._client.node)
            except Exception as error:
                return self._handle_error(execution, error)
        if execution.was_interrupted and self._torn_reads.is_torn(self._client.id):
            self.current = execution.restart()
            self.current.needs_write_lock = True
            return NextStep.YIELD
        return self._take_steps(execution)

    def _take_steps(self, execution: Execution) -> NextStep | None:
        try:
            outcome = execution.take_steps(
                deadline_s=self._deadline_s, is_in_transaction=self._is_in_transaction
            )
        except Exception as error:
            return self._handle_error(execution, error)
        if isinstance(outcome, NextStep):
            has_many_writes = len(self._keyspace.uncommitted.writes) >= MANY_ARGUMENTS
            if self._is_in_transaction and (execution.is_large or has_many_writes):
                self._client.node.postpone_python_gc()  # it is slow while so many objects are alive
            return outcome
        uses_data = execution.command.mode is not CommandMode.NO_DATA
        self._replies.add(outcome, is_provisional=uses_data and self._is_in_transaction)
        execution.release()
        self.current = None
        if self._keyspace.uncommitted.atomic_names:
            # Make other clients restart their interrupted reads of the keys that EXEC or a script wrote.
            self._torn_reads.begin_commit(self._client.id, self._keyspace.uncommitted.atomic_names)
        return None

    def _handle_error(self, execution: Execution, error: Exception) -> NextStep | None:
        if isinstance(error, NoMemoryError) and not execution.has_written:
            self.current = execution.restart()
            return NextStep.MEMORY
        uses_data = execution.command.mode is not CommandMode.NO_DATA
        self.fail_command(execution, error, is_provisional=uses_data and self._is_in_transaction)
        if self._keyspace.uncommitted.atomic_names:
            self._torn_reads.begin_commit(self._client.id, self._keyspace.uncommitted.atomic_names)
        return None

    # -- blocking commands

    async def wait(self) -> None:
        if not self.is_subscription_next:
            await self._execute_blocking()
            return
        # Consecutive subscription commands share one round trip to the other nodes.
        self.is_subscribing = True
        while self.is_subscription_next:
            await self._client.node.streams.time_slices.take()
            await self._execute_blocking()
            self._deadline_s = monotonic() + RUN_S
            self._load_next_command()
        client = self._client
        if client.sentinel.is_sentinel_connection:
            client.server.failover.handle_subscription(client)
        is_urgent = client.sentinel.follows_discovery or client.sentinel.is_sentinel_connection
        with suppress(TimeoutError):
            async with asyncio.timeout(SENTINEL_ANNOUNCE_S if is_urgent else None):
                await client.node.pubsub.wait_until_announced()
        self.is_subscribing = False

    @property
    def is_subscription_next(self) -> bool:
        return self.current is not None and self.current.command.name in SUBSCRIPTION_COMMANDS

    async def _execute_blocking(self) -> None:
        assert self.current is not None
        try:
            coroutine = self.current.command.handler(self._client, *self.current.arguments[1:])
            assert isinstance(coroutine, Coroutine)
            self._replies.add(await coroutine)
        except ConnectionResetError:
            self._client.is_quitting = True
        except Exception as error:
            self._replies.add_error(error)
        self.current = None


class Committer:
    """Ensures that a client gets the OK for a write only once that write is durable.

    The node drives one transaction at a time through two callbacks. ``run`` lets the pipeline execute
    commands. ``handle_result`` follows once the writes are durable or rejected, and calls ``on_settled`` with
    what the pipeline needs next. A rejection can also come before or during ``run``.
    """

    def __init__(
        self,
        client: RedisClient,
        pipeline: CommandPipeline,
        replies: ReplyBuffer,
        on_settled: Callable[[NextStep], None],
    ) -> None:
        self._client = client
        self._pipeline = pipeline
        self._replies = replies
        self._on_settled = on_settled
        self._next_step: NextStep | None = None
        """None until the pipeline has run, ``SUSPEND`` until it has finished, and then what it needs next."""
        self._continues_partial_write = False
        """True if the first command of this transaction has committed writes in an earlier one."""

    @property
    def has_suspended_command(self) -> bool:
        return self._next_step is NextStep.SUSPEND

    def run(self, transaction: Transaction) -> Slices | None:
        """Run the pipeline. If a command is suspended, return a generator with which the node finishes it."""
        first = self._pipeline.current
        self._continues_partial_write = first is not None and first.has_committed_writes
        self._next_step = self._pipeline.run(transaction)
        return self._finish_suspended_command() if self._next_step is NextStep.SUSPEND else None

    def handle_result(self, result: Result | KvGossipError) -> None:
        step, self._next_step = self._next_step, None
        keyspace = self._client.keyspace
        if isinstance(result, Rejected):
            self._fail(result, step)
        else:
            if keyspace.uncommitted.atomic_names:
                self._client.server.torn_reads.end_commit(self._client.id)
                if keyspace.uncommitted.writes:
                    self._client.server.torn_reads.end_doubt()
            keyspace.on_committed()
            if self._pipeline.current is not None:
                self._pipeline.current.on_committed()
            keyspace.uncommitted.writes.clear()
        # An early rejection may come while the connection is still requesting the transaction. ``YIELD``
        # makes it continue in a later event loop iteration instead of recursing.
        self._on_settled(NextStep.YIELD if step is None or step is NextStep.SUSPEND else step)

    def _finish_suspended_command(self) -> Slices:
        while (step := self._pipeline.resume()) is NextStep.SUSPEND:
            yield
        self._next_step = step

    def _fail(self, rejection: Rejected, step: NextStep | None) -> None:
        """Drop the transaction's writes and pub/sub messages, and fail every command that took part."""
        client = self._client
        # A stopping node rejects the transactions that are still queued or suspended. They have stored
        # nothing, so the client gets the same error as for any other command on a node that is not ready.
        is_stopping = step in (None, NextStep.SUSPEND) and (
            client.node.is_handing_off or not client.node.is_ready
        )
        waiting = self._pipeline.current
        if (
            is_stopping
            and client.server.failover.is_following(client)
            and waiting is not None
            and waiting.steps is None
            and step is None
        ):
            client.is_quitting = True  # unlike an error, a close makes it repeat the command at another node
            return
        is_retryable = is_stopping or rejection is ABANDONED
        reason = Reason.NOT_READY if is_retryable else Reason(rejection.reason.value)
        error = OperationError(reason, rejection.detail)
        client.server.broker.discard(client.held_messages)
        client.keyspace.uncommitted.writes.clear()
        if rejection.reason is RejectReason.OUTCOME_UNKNOWN:
            client.server.torn_reads.keep_in_doubt(client.id)
        client.server.torn_reads.end_commit(client.id)
        first_error = partly_applied(error, PARTLY_APPLIED) if self._continues_partial_write else error
        self._replies.fail_provisional(error, first_error=first_error)
        # One command may have no reply yet. It fails too, unless the run has merely parsed it.
        unanswered = self._pipeline.current
        was_waiting_for_transaction = step is None
        if unanswered is not None and (unanswered.steps is not None or was_waiting_for_transaction):
            self._pipeline.fail_command(unanswered, error)
