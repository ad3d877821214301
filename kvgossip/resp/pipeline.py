"""Executes the commands of one connection in order, in runs.

A run ends when no complete command is left, or when it has done its share of work. Reads run on the committed
rows. From the first write on, a run is one transaction: all its commands share a commit, each sees the
earlier ones, and their replies wait until that commit is durable. A long command continues in the next run.
"""

from collections.abc import Coroutine
from enum import Enum, auto

from kvgossip.errors import KvGossipError
from kvgossip.node.write_path.transaction import Transaction
from kvgossip.resp.client_state import Client, Command, Mode, as_steps, wrong_arity
from kvgossip.resp.commands.transactions import NEVER_QUEUED, QUEUED, enqueue
from kvgossip.resp.parser import NOAUTH, Parser, ProtocolError
from kvgossip.resp.replies import (
    ENCODED_TOGETHER,
    CommandError,
    Encoded,
    Members,
    Pushes,
    Reply,
    encode,
    encode_error,
    encode_in_steps,
    error_text,
    shown,
)
from kvgossip.service.caller import check_ready
from kvgossip.service.errors import partly_applied
from kvgossip.service.keyspace.keyspace import Steps

RUN_COST = 2_000
"""A few hundred writes, or 2,000 rows that are read."""
ATOMIC_COST = 10_000
"""A command is not interrupted before it has cost this much, which is at least 500 small keys."""
RUN_REPLY_BYTES = 256 << 10

_SIMPLE = (Encoded, bytes, int, type(None))
_AGGREGATES = (list, dict, Members)
_PARTLY = "the command was only partly applied"
_BEFORE_AUTH = frozenset({"auth", "hello", "quit", "reset"})
_WHILE_SUBSCRIBED = frozenset(
    {"subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset"}
)
_LEFT_OUT = dict.fromkeys((b"eval", b"evalsha", b"eval_ro", b"script", b"fcall"), "there is no Lua") | {
    b"publish": "channels carry only keyspace notifications",
    b"spop": "two nodes would hand out the same member",
}


class Next(Enum):
    """What a pipeline needs after a run."""

    INPUT = auto()
    TURN = auto()
    """Another run, after others have had their turn."""
    TRANSACTION = auto()
    WAIT = auto()
    """A call of ``wait``."""
    CLOSE = auto()


class Pipeline:
    def __init__(self, client: Client, parser: Parser) -> None:
        self.replies: list[bytes] = []
        """The connection takes them, unless a transaction waits for its commit."""
        self.command_count = 0
        """The connection resets it."""
        self._client = client
        self._parser = parser
        self._keyspace = client.keyspace
        self._measures = client.node.measures
        self._head: tuple[Command, list[bytes]] | None = None
        """The command that is next, or that was interrupted."""
        self._steps: Steps[Reply] | None = None
        self._spent = 0
        """What that command cost in earlier runs."""
        self._has_written = False
        """True if some of its writes are stored."""
        self._staged_last = False
        """True if it was interrupted with writes that wait for the commit."""
        self._began_partial = False
        """True if the transaction continues a command that has stored writes."""
        self._reply_bytes = 0
        self._tentative: list[int] = []
        """The positions of the replies that depend on the commit."""

    def run(self, transaction: Transaction | None = None) -> Next:
        client, keyspace = self._client, self._keyspace
        self._reply_bytes = keyspace.cost = 0
        is_begun = transaction is not None
        if is_begun:
            keyspace.begin(transaction)
            self._began_partial, self._staged_last = self._steps is not None and self._has_written, False
        while not client.is_quitting:
            if self._head is None:
                if keyspace.cost >= RUN_COST or self._reply_bytes >= RUN_REPLY_BYTES:
                    return Next.TURN
                if not self._take_command():
                    return Next.INPUT
                if self._head is None:
                    keyspace.cost += 1
                    continue
            command, words = self._head
            mode = command.mode
            if mode is Mode.WAIT:
                return Next.WAIT
            if mode is Mode.WRITE and transaction is None:
                return Next.TRANSACTION
            if not is_begun:
                keyspace.begin()
                is_begun = True
            position = len(self.replies)
            if not self._execute(command, words):
                return Next.TURN
            if transaction is not None and mode is not Mode.PLAIN and position < len(self.replies):
                self._tentative.append(position)
        return Next.CLOSE

    async def wait(self) -> None:
        """Execute a command that waits."""
        assert self._head is not None
        command, words = self._head
        try:
            waiting = command.handler(self._client, *words[1:])
            assert isinstance(waiting, Coroutine)
            self._reply(await waiting)
        except ConnectionResetError:
            self._client.is_quitting = True
        except Exception as error:
            self._reply_error(error)
        self._head = None

    def confirm(self) -> None:
        """The transaction is durable."""
        self._keyspace.confirm()
        self._has_written = self._has_written or self._staged_last
        self._tentative.clear()

    def fail(self, error: Exception, *, has_run: bool) -> None:
        """The transaction was refused or lost, so nothing that it has read or written may be reported."""
        for position in self._tentative:
            is_partial = self._began_partial and position == self._tentative[0]
            self.replies[position] = self._encode_error(
                partly_applied(error, _PARTLY) if is_partial else error
            )
        self._tentative.clear()
        if self._head is not None and (self._steps is not None or not has_run):
            self._has_written = self._has_written and self._steps is not None
            self._abort(error)

    def drop_command(self) -> None:
        if self._steps is not None:
            self._steps.close()
        self._head = self._steps = None

    def _take_command(self) -> bool:
        """False if there is none. It is answered at once if it is invalid or only queued."""
        client, parser = self._client, self._parser
        parser.is_anonymous, command = client.is_anonymous, None
        try:
            words = parser.next()
            if not words:
                return words is not None
            self.command_count += 1
            command = client.port.commands.get(words[0].lower())
            self._measures.redis_commands["unknown" if command is None else command.name] += 1
            if command is None:
                raise _unknown(words)
            if len(words) != command.arity and not 0 < -command.arity <= len(words):
                raise wrong_arity(command.name)
            if client.is_anonymous or client.queue is not None or client.channels or client.patterns:
                self._check_state(command)
                if client.queue is not None and command.name not in NEVER_QUEUED:
                    enqueue(self._keyspace, client.queue, command, words)
                    self._reply(QUEUED)
                    return True
        except KvGossipError as error:
            client.is_quitting = isinstance(error, ProtocolError)
            if client.queue is not None:
                client.queue.has_failed = True
            self._reply_error(error)
            return True
        client.last_command, self._head = command.name, (command, words)
        return True

    def _check_state(self, command: Command) -> None:
        client = self._client
        if client.is_anonymous and command.name not in _BEFORE_AUTH:
            raise CommandError(NOAUTH)
        if client.subscription_count and client.protocol == 2 and command.name not in _WHILE_SUBSCRIBED:
            raise CommandError(
                f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT /"
                " RESET are allowed in this context"
            )

    def _execute(self, command: Command, words: list[bytes]) -> bool:
        """Start or resume a command. False if it was interrupted."""
        client, keyspace, steps = self._client, self._keyspace, self._steps
        cost_before, staged_before = keyspace.cost, len(keyspace.staged)
        keyspace.cost += 1
        try:
            if steps is None:
                keyspace.result_bytes, self._spent, self._has_written = 0, 0, False
            if command.mode is not Mode.PLAIN and not client.node.is_ready:
                check_ready(client.node)
            if steps is None:
                result = command.handler(client, *words[1:])
                if isinstance(result, _SIMPLE):
                    self._reply(result)
                    self._head = None
                    return True
                steps = self._steps = as_steps(result)
            while True:
                try:
                    next(steps)
                except StopIteration as stop:
                    reply = stop.value
                    if type(reply) not in _AGGREGATES or len(reply) < ENCODED_TOGETHER:
                        self._reply(reply)
                        self._head = self._steps = None
                        return True
                    steps = self._steps = encode_in_steps(reply, client.protocol, keyspace)
                if keyspace.cost >= RUN_COST and self._spent + keyspace.cost - cost_before >= ATOMIC_COST:
                    self._spent += keyspace.cost - cost_before
                    self._staged_last = len(keyspace.staged) > staged_before
                    return False
        except Exception as error:
            self._has_written = self._has_written or len(keyspace.staged) > staged_before
            self._abort(error)
            return True

    def _abort(self, error: Exception) -> None:
        """End the command at the head with an error."""
        assert self._head is not None
        if self._head[0].name == "exec":
            self._client.queue, self._client.watched = None, {}
        self._reply_error(partly_applied(error, _PARTLY) if self._has_written else error)
        self.drop_command()

    def _reply(self, reply: Reply) -> None:
        if self._wants_reply() or isinstance(reply, Pushes):
            data = encode(reply, self._client.protocol)
            self.replies.append(data)
            self._reply_bytes += len(data)

    def _reply_error(self, error: Exception) -> None:
        data = self._encode_error(error)
        if self._wants_reply():
            self.replies.append(data)
            self._reply_bytes += len(data)

    def _wants_reply(self) -> bool:
        client = self._client
        if client.skipped_replies:
            client.skipped_replies -= 1
            return False
        return not client.is_silent

    def _encode_error(self, error: Exception) -> bytes:
        text = error_text(error)
        self._measures.redis_errors[text.partition(" ")[0]] += 1
        return encode_error(text)


def _unknown(words: list[bytes]) -> CommandError:
    arguments = "".join(f"'{shown(word)}' " for word in words[1:9])[:128]
    why = _LEFT_OUT.get(words[0].lower())
    text = f"ERR unknown command '{shown(words[0])}', with args beginning with: {arguments}"
    return CommandError(text if why is None else f"{text}(not supported by kvgossip: {why})")
