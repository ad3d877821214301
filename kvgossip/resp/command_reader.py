"""Turns parsed input into the commands that ``resp/pipeline.py`` executes.

Some commands get their reply here and are never executed: unknown ones, and those with the wrong number of
arguments or in the wrong state.
"""

from kvgossip.errors import KvGossipError
from kvgossip.resp.client_state import RedisClient, RedisCommand, wrong_arity
from kvgossip.resp.commands.connection import CHECK_LOGIN
from kvgossip.resp.commands.pubsub import SUBSCRIPTION_COMMANDS
from kvgossip.resp.commands.scripts import SCRIPT, SCRIPT_LOAD
from kvgossip.resp.commands.transactions import NEVER_QUEUED, as_enqueueing
from kvgossip.resp.parser import NOAUTH, CommandParser, ProtocolError
from kvgossip.resp.replies import CommandError
from kvgossip.resp.reply_buffer import ReplyBuffer
from kvgossip.resp.unsupported import unknown_command

_BEFORE_AUTH = frozenset({"auth", "hello", "quit", "reset"})
_WHILE_SUBSCRIBED = SUBSCRIPTION_COMMANDS | {"ping", "quit", "reset"}


class CommandReader:
    def __init__(self, client: RedisClient, parser: CommandParser, replies: ReplyBuffer) -> None:
        self.needs_input = False
        """True if the last ``read`` found no input to consume."""
        self.command_count = 0
        """The number of commands parsed since the connection last reset this counter."""
        self._client = client
        self._parser = parser
        self._replies = replies
        self._counts_by_name = client.node.measures.redis_commands

    def read(self) -> tuple[RedisCommand, list[bytes]] | None:
        """Consume at most one command, and return it with its arguments if it must be executed now."""
        client, parser = self._client, self._parser
        self.needs_input = parser.is_drained
        if self.needs_input:
            return None
        parser.needs_auth = needs_auth = client.needs_auth
        if needs_auth and client.unchecked_login is not None:
            return CHECK_LOGIN, [b"auth"]
        try:
            arguments = parser.next()
            if not arguments:
                self.needs_input = arguments is None
                return None
            command = self._look_up(arguments)
            if needs_auth or client.subscription_count:
                self._check_state(command)
            if client.queue is not None and command.name not in NEVER_QUEUED:
                command = as_enqueueing(client.queue, command, arguments)
        except KvGossipError as error:
            client.is_quitting = isinstance(error, ProtocolError)
            if client.queue is not None:
                client.queue.has_failed = True
            self._replies.add_error(error)
            return None
        client.last_command = command.name
        return command, arguments

    def _look_up(self, arguments: list[bytes]) -> RedisCommand:
        self.command_count += 1
        command = self._client.server.commands.get(arguments[0].lower())
        self._counts_by_name["unknown" if command is None else command.name] += 1
        if command is None:
            raise unknown_command(self._client, *arguments)
        if command.arity < 0:
            matches_arity = len(arguments) >= -command.arity
        else:
            matches_arity = len(arguments) == command.arity
        if not matches_arity:
            raise wrong_arity(command.name)
        if command is SCRIPT and arguments[1].lower() == b"load":
            return SCRIPT_LOAD
        return command

    def _check_state(self, command: RedisCommand) -> None:
        client = self._client
        if client.needs_auth and command.name not in _BEFORE_AUTH:
            raise CommandError(NOAUTH)
        if client.subscription_count and client.protocol == 2 and command.name not in _WHILE_SUBSCRIBED:
            raise CommandError(
                f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT /"
                " RESET are allowed in this context"
            )
