"""Executes the commands of one connection in order, in bounded slices of work called runs.

A run ends when no complete command is left, or when it has used up its cost budget. Reads see the committed
rows. From the first write on, a run is one transaction: all its commands share a commit, each sees the
earlier ones, and their replies wait until that commit is durable. A long command continues in the next run.

The budget keeps one client from blocking the event loop. Handlers add their work to ``Keyspace.cost``, in
units of one row read (``service/keyspace/keyspace.py``). A handler that may take long is a generator
(``Steps``), and can be interrupted at each ``yield``. An interrupted command spans several commits, so if a
later part fails, its error says that it was only partly applied.

``resp/connection.py`` calls ``run`` and performs the returned ``NextStep``. After a transaction, it calls
``confirm`` or ``fail``.
"""

from collections.abc import Coroutine
from enum import Enum, auto

from kvgossip.errors import KvGossipError
from kvgossip.node.write_path.transaction import Transaction
from kvgossip.resp.client_state import CommandMode, RedisClient, RedisCommand, as_steps, wrong_arity
from kvgossip.resp.commands.transactions import NEVER_QUEUED, QUEUED, enqueue
from kvgossip.resp.parser import NOAUTH, CommandParser, ProtocolError
from kvgossip.resp.replies import (
    ENCODE_BATCH_SIZE,
    CommandError,
    EncodedReply,
    PushMessages,
    Reply,
    SetReply,
    encode,
    encode_error,
    encode_in_steps,
    error_text,
    format_argument,
)
from kvgossip.service.caller import check_ready
from kvgossip.service.errors import partly_applied
from kvgossip.service.keyspace.keyspace import Steps

RUN_COST = 2_000
"""The cost budget of a run: a few hundred writes, or 2,000 row reads."""
ATOMIC_COST = 10_000
"""A command is not interrupted before it has cost this much, so one with up to 500 small keys is atomic."""
RUN_REPLY_BYTES = 256 << 10

_SCALAR_REPLY_TYPES = (EncodedReply, bytes, int, type(None))
_AGGREGATE_REPLY_TYPES = (list, dict, SetReply)
_PARTLY_APPLIED = "the command was only partly applied"
_BEFORE_AUTH = frozenset({"auth", "hello", "quit", "reset"})
_WHILE_SUBSCRIBED = frozenset(
    {"subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset"}
)
_UNSUPPORTED_REASONS = dict.fromkeys(
    (b"eval", b"evalsha", b"eval_ro", b"script", b"fcall"), "there is no Lua"
) | {
    b"publish": "channels carry only keyspace notifications",
    b"spop": "two nodes would hand out the same member",
}


class NextStep(Enum):
    """The step that the connection must take after a run."""

    INPUT = auto()
    """Wait for more input from the client."""
    YIELD = auto()
    """Run again after other connections have had a time slice."""
    TRANSACTION = auto()
    """Run again inside a transaction, because the next command writes."""
    WAIT = auto()
    """Call ``CommandPipeline.wait`` for a blocking command."""
    CLOSE = auto()


class CommandPipeline:
    def __init__(self, client: RedisClient, parser: CommandParser) -> None:
        self.replies: list[bytes] = []
        """The encoded replies. The connection drains them, except while a transaction awaits its commit."""
        self.command_count = 0
        """The number of commands parsed since the connection last reset this counter."""
        self._client = client
        self._parser = parser
        self._keyspace = client.keyspace
        self._metrics = client.node.measures
        self._current: tuple[RedisCommand, list[bytes]] | None = None
        """The command that is next, or that was interrupted."""
        self._steps: Steps[Reply] | None = None
        """The generator of the current command, or None if the command has not started."""
        self._earlier_cost = 0
        """The cost of the current command in earlier runs."""
        self._has_written = False
        """True if some of the current command's writes are already stored."""
        self._has_staged_writes = False
        """True if the current command was interrupted with writes that await the commit."""
        self._resumes_partial_write = False
        """True if the transaction continues a command that has stored writes."""
        self._reply_bytes = 0
        self._uncommitted_replies: list[int] = []
        """The positions of the replies that depend on the commit."""

    def run(self, transaction: Transaction | None = None) -> NextStep:
        """Execute one run of commands. Without a ``transaction``, stop before the first write."""
        client, keyspace = self._client, self._keyspace
        self._reply_bytes = keyspace.cost = 0
        is_started = transaction is not None
        if is_started:
            keyspace.begin(transaction)
            self._resumes_partial_write, self._has_staged_writes = (
                self._steps is not None and self._has_written,
                False,
            )
        while not client.is_quitting:
            if self._current is None:
                if keyspace.cost >= RUN_COST or self._reply_bytes >= RUN_REPLY_BYTES:
                    return NextStep.YIELD
                if not self._take_command():
                    return NextStep.INPUT
                if self._current is None:
                    keyspace.cost += 1
                    continue
            command, arguments = self._current
            mode = command.mode
            if mode is CommandMode.WAIT:
                return NextStep.WAIT
            if mode is CommandMode.WRITE and transaction is None:
                return NextStep.TRANSACTION
            if not is_started:
                keyspace.begin()
                is_started = True
            position = len(self.replies)
            if not self._execute(command, arguments):
                return NextStep.YIELD
            if transaction is not None and mode is not CommandMode.NO_DATA and position < len(self.replies):
                self._uncommitted_replies.append(position)
        return NextStep.CLOSE

    async def wait(self) -> None:
        """Execute a blocking command, such as AUTH or WAIT."""
        assert self._current is not None
        command, arguments = self._current
        try:
            coroutine = command.handler(self._client, *arguments[1:])
            assert isinstance(coroutine, Coroutine)
            self._reply(await coroutine)
        except ConnectionResetError:
            self._client.is_quitting = True
        except Exception as error:
            self._reply_error(error)
        self._current = None

    def confirm(self) -> None:
        """Record that the transaction is durable, which makes its replies final."""
        self._keyspace.on_committed()
        self._has_written = self._has_written or self._has_staged_writes
        self._uncommitted_replies.clear()

    def fail(self, error: Exception, *, has_run: bool) -> None:
        """Handle a rejected or lost transaction: replace all replies that depend on it with errors.

        ``has_run`` is False if the transaction was rejected before ``run`` was called. The write command that
        needed it then fails. A command that was interrupted in the transaction fails too.
        """
        for position in self._uncommitted_replies:
            is_partial = self._resumes_partial_write and position == self._uncommitted_replies[0]
            self.replies[position] = self._encode_error(
                partly_applied(error, _PARTLY_APPLIED) if is_partial else error
            )
        self._uncommitted_replies.clear()
        if self._current is not None and (self._steps is not None or not has_run):
            self._has_written = self._has_written and self._steps is not None
            self._abort(error)

    def drop_command(self) -> None:
        if self._steps is not None:
            self._steps.close()
        self._current = self._steps = None

    def _take_command(self) -> bool:
        """Parse the next command, or return False if there is none.

        A command that is invalid, or is queued by MULTI, gets its reply here.
        """
        client, parser = self._client, self._parser
        parser.needs_auth, command = client.needs_auth, None
        try:
            arguments = parser.next()
            if not arguments:
                return arguments is not None
            self.command_count += 1
            command = client.server.commands.get(arguments[0].lower())
            self._metrics.redis_commands["unknown" if command is None else command.name] += 1
            if command is None:
                raise _unknown_command_error(arguments)
            # As in Redis, an arity of -N means at least N arguments.
            if len(arguments) != command.arity and not 0 < -command.arity <= len(arguments):
                raise wrong_arity(command.name)
            if client.needs_auth or client.queue is not None or client.channels or client.patterns:
                self._check_state(command)
                if client.queue is not None and command.name not in NEVER_QUEUED:
                    enqueue(self._keyspace, client.queue, command, arguments)
                    self._reply(QUEUED)
                    return True
        except KvGossipError as error:
            client.is_quitting = isinstance(error, ProtocolError)
            if client.queue is not None:
                client.queue.has_failed = True
            self._reply_error(error)
            return True
        client.last_command, self._current = command.name, (command, arguments)
        return True

    def _check_state(self, command: RedisCommand) -> None:
        client = self._client
        if client.needs_auth and command.name not in _BEFORE_AUTH:
            raise CommandError(NOAUTH)
        if client.subscription_count and client.protocol == 2 and command.name not in _WHILE_SUBSCRIBED:
            raise CommandError(
                f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT /"
                " RESET are allowed in this context"
            )

    def _execute(self, command: RedisCommand, arguments: list[bytes]) -> bool:
        """Start or resume a command. False if it was interrupted."""
        client, keyspace, steps = self._client, self._keyspace, self._steps
        cost_before, staged_before = keyspace.cost, len(keyspace.staged)
        keyspace.cost += 1
        try:
            if steps is None:
                keyspace.result_bytes, self._earlier_cost, self._has_written = 0, 0, False
            if command.mode is not CommandMode.NO_DATA and not client.node.is_ready:
                check_ready(client.node)
            if steps is None:
                result = command.handler(client, *arguments[1:])
                if isinstance(result, _SCALAR_REPLY_TYPES):
                    self._reply(result)
                    self._current = None
                    return True
                steps = self._steps = as_steps(result)
            while True:
                try:
                    next(steps)
                except StopIteration as stop:
                    reply = stop.value
                    if type(reply) not in _AGGREGATE_REPLY_TYPES or len(reply) < ENCODE_BATCH_SIZE:
                        self._reply(reply)
                        self._current = self._steps = None
                        return True
                    steps = self._steps = encode_in_steps(reply, client.protocol, keyspace)
                if (
                    keyspace.cost >= RUN_COST
                    and self._earlier_cost + keyspace.cost - cost_before >= ATOMIC_COST
                ):
                    self._earlier_cost += keyspace.cost - cost_before
                    self._has_staged_writes = len(keyspace.staged) > staged_before
                    return False
        except Exception as error:
            self._has_written = self._has_written or len(keyspace.staged) > staged_before
            self._abort(error)
            return True

    def _abort(self, error: Exception) -> None:
        """Fail the current command with an error."""
        assert self._current is not None
        if self._current[0].name == "exec":
            self._client.queue, self._client.watched = None, {}
        self._reply_error(partly_applied(error, _PARTLY_APPLIED) if self._has_written else error)
        self.drop_command()

    def _reply(self, reply: Reply) -> None:
        if self._wants_reply() or isinstance(reply, PushMessages):
            data = encode(reply, self._client.protocol)
            self.replies.append(data)
            self._reply_bytes += len(data)

    def _reply_error(self, error: Exception) -> None:
        data = self._encode_error(error)
        if self._wants_reply():
            self.replies.append(data)
            self._reply_bytes += len(data)

    def _wants_reply(self) -> bool:
        """Return False if CLIENT REPLY suppresses the next reply. Each call uses up one pending skip."""
        client = self._client
        if client.skipped_replies:
            client.skipped_replies -= 1
            return False
        return not client.are_replies_off

    def _encode_error(self, error: Exception) -> bytes:
        text = error_text(error)
        self._metrics.redis_errors[text.partition(" ")[0]] += 1
        return encode_error(text)


def _unknown_command_error(words: list[bytes]) -> CommandError:
    arguments = "".join(f"'{format_argument(argument)}' " for argument in words[1:9])[:128]
    reason = _UNSUPPORTED_REASONS.get(words[0].lower())
    text = f"ERR unknown command '{format_argument(words[0])}', with args beginning with: {arguments}"
    return CommandError(text if reason is None else f"{text}(not supported by kvgossip: {reason})")
