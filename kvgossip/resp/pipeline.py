"""Executes the commands of one connection in order, in short *runs* that do not block the event loop.

``resp/connection.py`` calls ``run`` and performs the returned ``NextStep``. For example, a client sends
``GET a``, ``SET b 1`` and ``GET b`` at once:

1. ``run()`` answers ``GET a`` from the committed rows, stops before the write, and returns ``TRANSACTION``.
2. ``run(transaction)`` executes the other two commands, which share one commit. ``GET b`` sees the write.
3. Their replies are *provisional* until the commit is durable. If it fails, ``resp/committer.py`` replaces
   both with errors.

A run is limited in time and in *cost*, which handlers add to ``Keyspace.cost`` in units of one row read. A
handler that may take long is a generator (``Steps``), so a run can end in the middle of a command. That
command is then either suspended, which keeps its transaction open, or interrupted, which commits its writes
so far. ``resp/execution.py`` decides which. A command that has written nothing can also be restarted: if its
reply must wait for memory, or if it may have read only a part of another client's transaction.
"""

from collections.abc import Coroutine
from enum import Enum, auto
from time import monotonic

from kvgossip.node.write_path.transaction import Transaction
from kvgossip.resp import cached_replies
from kvgossip.resp.client_state import CommandMode, RedisClient, as_steps
from kvgossip.resp.command_reader import CommandReader
from kvgossip.resp.commands.pubsub import SUBSCRIPTION_COMMANDS
from kvgossip.resp.execution import Execution, Pause
from kvgossip.resp.replies import CHUNK_BYTES, EncodedReply, Reply
from kvgossip.resp.reply_buffer import ReplyBuffer
from kvgossip.resp.reply_encoder import with_encoding
from kvgossip.service.caller import check_ready
from kvgossip.service.errors import partly_applied
from kvgossip.service.keyspace.keyspace import Steps
from kvgossip.service.keyspace.result_budget import NoMemoryError

RUN_S = 0.015
RUN_COST = 2_000
"""The cost limit of a run: a few hundred writes, or 2,000 row reads."""
MANY_ARGUMENTS = 5_000
"""Parsing this many takes a good part of a run, so such a command starts in the next one."""
UNTIMED_COST = 200
"""Up to this cost, a run starts further commands however long it has taken, so that they share a commit."""

_SCALAR_TYPES = (EncodedReply, bytes, int, type(None))
PARTLY_APPLIED = "the command was only partly applied"


class NextStep(Enum):
    """The step that the connection must take after a run."""

    INPUT = auto()
    """Wait for more input from the client."""
    YIELD = auto()
    """Run again after other connections have had a time slice."""
    TRANSACTION = auto()
    """Run again inside a transaction."""
    SUSPEND = auto()
    """Keep the transaction open, and call ``resume`` in the next loop iteration."""
    MEMORY = auto()
    """Run again once the memory budget allows."""
    WAIT = auto()
    """Call ``CommandPipeline.wait`` for a blocking command."""
    PUBLISH = auto()
    """Run again once the published messages have left the broker's queue, which is congested."""
    CLOSE = auto()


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
            self._keyspace.begin(transaction)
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
        # Outside a transaction, ``Keyspace.begin`` is put off, because many runs only find a write.
        has_begun = self._is_in_transaction
        while not self._client.is_quitting:
            execution = self.current or self._read_next()
            if execution is None:
                return NextStep.INPUT if self._reader.needs_input else NextStep.YIELD
            mode = execution.command.mode
            if mode is CommandMode.WAIT:
                return NextStep.WAIT
            if not self._is_in_transaction and (mode is CommandMode.WRITE or execution.needs_write_lock):
                return NextStep.TRANSACTION
            if not has_begun:
                self._keyspace.begin()
                has_begun = True
            execution.first_write_index = len(self._keyspace.uncommitted.writes)
            pause = self._start(execution) if execution.steps is None else self._continue(execution)
            if pause is not None:
                return pause
        return NextStep.CLOSE

    def _read_next(self) -> Execution | None:
        """Return the next command, or None if the input or the run is at its end."""
        keyspace, reader = self._keyspace, self._reader
        reader.needs_input = False
        while self._replies.size_bytes < CHUNK_BYTES:
            if keyspace.cost >= UNTIMED_COST and (keyspace.cost >= RUN_COST or self._is_out_of_time()):
                break
            request = reader.read()
            keyspace.cost += 1
            if request is not None:
                command, arguments = request
                self.current = Execution(self._client, command, arguments)
                if len(arguments) < MANY_ARGUMENTS:
                    return self.current
                self._client.node.on_large_request()
                break
            if reader.needs_input or self._client.is_quitting:
                break
            if self._is_out_of_time() and not self._is_in_transaction:  # parsing can be slow too
                break
        return None

    def _is_out_of_time(self) -> bool:
        return monotonic() >= self._deadline_s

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
            # An EXEC or a script wrote its keys during the pause, so it would mix old and new values.
            self.current = execution.restart()
            self.current.needs_write_lock = True
            return NextStep.YIELD
        return self._take_steps(execution)

    def _take_steps(self, execution: Execution) -> NextStep | None:
        try:
            outcome = execution.take_steps(
                deadline_s=self._deadline_s, cost_max=RUN_COST, is_in_transaction=self._is_in_transaction
            )
        except Exception as error:
            return self._handle_error(execution, error)
        if isinstance(outcome, Pause):
            if self._is_in_transaction and execution.is_large:
                self._client.node.on_large_request()
            return NextStep.SUSPEND if outcome is Pause.SUSPENDED else NextStep.YIELD
        uses_data = execution.command.mode is not CommandMode.NO_DATA
        self._replies.add(outcome, is_provisional=uses_data and self._is_in_transaction)
        execution.release()
        self.current = None
        if self._keyspace.uncommitted.atomic_names:
            self._report_atomic_writes()
        return None

    def _handle_error(self, execution: Execution, error: Exception) -> NextStep | None:
        if isinstance(error, NoMemoryError) and not execution.has_written:
            self.current = execution.restart()
            return NextStep.MEMORY
        uses_data = execution.command.mode is not CommandMode.NO_DATA
        self.fail_command(execution, error, is_provisional=uses_data and self._is_in_transaction)
        if self._keyspace.uncommitted.atomic_names:
            self._report_atomic_writes()
        return None

    def _report_atomic_writes(self) -> None:
        """Make other clients restart their interrupted reads of the keys that EXEC or a script wrote."""
        if self._is_in_transaction:
            self._torn_reads.begin_commit(self._client.id, self._keyspace.uncommitted.atomic_names)

    # -- blocking commands

    async def wait(self) -> None:
        """Execute a blocking command, such as AUTH or WAIT."""
        if not self._is_subscription_next:
            await self._execute_blocking()
            return
        # Consecutive subscription commands share one round trip to the other nodes.
        self.is_subscribing = True
        while self._is_subscription_next:
            await self._client.node.streams.time_slices.take()
            await self._execute_blocking()
            self._deadline_s = monotonic() + RUN_S
            self._read_next()
        await self._client.node.pubsub.wait_until_announced()
        self.is_subscribing = False

    @property
    def _is_subscription_next(self) -> bool:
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
