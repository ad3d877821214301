"""EVAL, EVALSHA, their read-only forms, and SCRIPT.

A script is atomic on this node, like a transaction: other writes wait for it, and its writes share a commit.
The commands that it calls go through their ordinary handlers with the client's own keyspace, which checks the
permission for every key, declared or not. Their writes are ordinary writes, so peers receive effects and
never scripts.
"""

from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import cast

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.errors import KvGossipError
from kvgossip.resp.arguments import parse_integer
from kvgossip.resp.client_state import (
    EVAL_COMMANDS,
    NO_KEYS,
    CommandMode,
    CommandTable,
    RedisClient,
    RedisCommand,
    as_steps,
)
from kvgossip.resp.commands.transactions import keys_of, storage_key
from kvgossip.resp.replies import (
    AGGREGATE_TYPES,
    CHUNK_BYTES,
    OK,
    ChunkedReply,
    CommandError,
    EncodedReply,
    Reply,
    encode,
    encode_error,
    error_text,
    format_argument,
)
from kvgossip.resp.reply_encoder import ReplyEncoder
from kvgossip.resp.scripting.cache import Script, ScriptCache, sha1_hex
from kvgossip.resp.scripting.interpreter import MEMORY_BYTES_MAX, ScriptStoppedError
from kvgossip.resp.unsupported import record_disabled, record_unsupported, unknown_subcommand
from kvgossip.runtime.addresses.address_discovery import is_within_host
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace import generic, staging
from kvgossip.service.keyspace.keyspace import NoMemoryError, Steps

COMMANDS = CommandTable()
COST_PER_S = 40_000
"""The ``Keyspace.cost`` of running scripts. The budget of a transaction then covers 15 seconds of them."""


def _eval(by_sha: bool, is_read_only: bool, client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _uninterrupted(client, _evaluate(client, arguments, by_sha=by_sha, is_read_only=is_read_only))


# The read-only forms have the mode WRITE too, because no write may come between their reads.
for _name in sorted(EVAL_COMMANDS):
    COMMANDS.add(_name, -3, CommandMode.WRITE, NO_KEYS)(partial(_eval, "sha" in _name, _name.endswith("_ro")))


@COMMANDS.add("script", -2, CommandMode.NO_DATA)
def script_(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Steps[Reply]:
    _check_enabled(client)
    match subcommand.lower():
        case b"load" if len(arguments) == 1:
            script = yield from _uninterrupted(client, _load(client, arguments[0], is_loaded=True))
            return script.sha
        case b"exists" if arguments:
            return (yield from _which_exist(client, arguments))
        case b"show" if len(arguments) == 1:
            return _find(client, arguments[0]).source
        case b"flush" if len(arguments) <= 1:
            if arguments and arguments[0].lower() not in (b"sync", b"async"):
                raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
            _require_operate(client)
            client.server.scripts = ScriptCache()
            return OK
        case b"kill" if not arguments:
            _require_operate(client)
            if not client.server.interpreter.is_busy:
                raise CommandError("NOTBUSY No scripts in execution right now.")
            client.server.interpreter.request_kill()
            return OK
    raise unknown_subcommand(client, "script", subcommand)


SCRIPT = COMMANDS[b"script"]
SCRIPT_LOAD = SCRIPT._replace(mode=CommandMode.WRITE)
"""This subcommand needs the interpreter, so it waits for a running script, which SCRIPT KILL must not do."""


def _evaluate(
    client: RedisClient, arguments: tuple[bytes, ...], *, by_sha: bool, is_read_only: bool
) -> Steps[Reply]:
    _check_enabled(client)
    source_or_sha, count_text, *operands = arguments
    key_count = parse_integer(count_text)
    if key_count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    if key_count > len(operands):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if by_sha:
        script = _find(client, source_or_sha)
    else:
        script = yield from _load(client, source_or_sha, is_loaded=False)
    return (yield from ScriptExecution(client, script, is_read_only=is_read_only).run(key_count, operands))


def _uninterrupted[T](client: RedisClient, steps: Steps[T]) -> Steps[T]:
    """Hold the write lock for all steps, and charge their cost only at the end.

    EXEC abandons a command once its cost exceeds a budget, which must not happen in the middle of a script.
    """
    keyspace = client.keyspace
    keyspace.is_atomic = True
    cost_before, started_s = keyspace.cost, monotonic()

    def defer_cost() -> None:
        keyspace.cost = cost_before

    try:
        return (yield from after_each_step(steps, defer_cost))
    finally:
        keyspace.cost = cost_before + int((monotonic() - started_s) * COST_PER_S)


def _load(client: RedisClient, source: bytes, *, is_loaded: bool) -> Steps[Script]:
    """Add a script to the cache, if it compiles."""
    script = Script.parse(source)
    if client.server.scripts.get(script.sha) is None:
        yield from ScriptExecution(client, script).compile()
    client.server.scripts.add(script, is_loaded=is_loaded)
    return script


def _find(client: RedisClient, sha: bytes) -> Script:
    script = client.server.scripts.get(sha.lower())
    if script is None:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    return script


def _which_exist(client: RedisClient, shas: tuple[bytes, ...]) -> Steps[Reply]:
    client.keyspace.result.charge(0, len(shas))
    flags = []
    for sha in shas:
        flags.append(int(client.server.scripts.get(sha.lower()) is not None))
        client.keyspace.cost += 1
        yield
    return flags


def _check_enabled(client: RedisClient) -> None:
    setting = client.node.settings.redis_scripts
    is_authenticated = client.keyspace.caller.permit.is_restricted
    if setting == "never":
        error = "ERR scripts are disabled on this node by --redis-scripts never"
    elif (
        setting == "auto"
        and not is_authenticated
        and not is_within_host(client.address, client.local_address)
    ):
        error = (
            "NOPERM only local or authenticated clients may run scripts; start the node with --accounts,"
            " or with --redis-scripts always if you trust its network"
        )
    else:
        return
    record_disabled(client, "scripts")
    if not client.server.has_refused_script:  # many libraries swallow the error
        client.server.has_refused_script = True
        client.node.log_event("script-refused", address=client.address[0], reason=error)
    raise CommandError(error)


def _require_operate(client: RedisClient) -> None:
    """Guard a subcommand that affects the scripts of other accounts."""
    if not client.keyspace.caller.permit.permissions.may_operate:
        raise CommandError("NOPERM this account lacks the permission: operate")


# -- running one script


_STOPPING_REASONS = frozenset({Reason.INCOMPLETE, Reason.OVERLOADED, Reason.DISK_FULL})
"""Clients retry after these errors, which is safe only if the script's earlier writes are undone."""
_LOG_BYTES_MAX = 1_024
_ALLOWED_SERVER_COMMANDS = frozenset({"command", "echo", "info", "ping", "pubsub", "select", "time"})
_WAIT_REPLIES: dict[str, Reply] = {"wait": 0, "waitaof": (0, 0)}
"""As in Redis, these do not block a script. Its writes are on no disk and no other node until it ends."""
_FORBIDDEN_READS_AND_WRITES = EVAL_COMMANDS | {"exec", "watch"}


class ScriptExecution:
    """Compiles or runs one script.

    After either request, the interpreter sends these messages::

        source          asks for the text of the script
        call, check     ask the node to execute ``redis.call`` or ``redis.acl_check_cmd``
        list            is a ``call`` of KEYS or SCAN, which also asks whether all its names can be deleted
        delete          carries the DEL or UNLINK commands for such names that ``lua/redis.lua`` has deferred
        sha1, log       ask the node to execute ``redis.sha1hex`` or ``redis.log``
        part, result    carry a piece of the encoded reply; ``result`` is the last piece
        error           ends a script that has failed
        out-of-memory   ends a script that has exceeded the interpreter's memory limit
    """

    def __init__(self, client: RedisClient, script: Script, *, is_read_only: bool = False) -> None:
        self._client = client
        self._keyspace = client.keyspace
        self._interpreter = client.server.interpreter
        self._script = script
        self._is_read_only = is_read_only or script.is_read_only

    def compile(self) -> Steps[None]:
        """Raise ``CommandError`` unless the script is valid Lua."""
        try:
            outcome = yield from self._request([b"compile", self._script.sha])
        except ScriptStoppedError as error:  # for example, the interpreter cannot be started
            self._client.node.log_event("script-stopped", script=self._script.sha.decode(), reason=str(error))
            raise
        if isinstance(outcome, CommandError):
            raise outcome

    def run(self, key_count: int, arguments: Sequence[bytes]) -> Steps[Reply]:
        """Return the script's reply, or raise ``CommandError`` if it was stopped and its writes were undone.

        As in Redis, a script that fails by itself keeps its writes. Its error is returned as a reply.
        """
        client, keyspace = self._client, self._keyspace
        request = self._request([b"run", self._script.sha, client.protocol, key_count, *arguments])
        message_count, database = len(client.held_messages), keyspace.database
        try:
            outcome = yield from staging.all_or_nothing(keyspace, request)
        except Exception as error:
            client.discard_messages_after(message_count)
            if isinstance(error, NoMemoryError):
                raise  # the pipeline runs the script again once there is memory
            reason = error_text(error)
            client.node.log_event("script-stopped", script=self._script.sha.decode(), reason=reason)
            raise CommandError(f"{reason} (the script has changed nothing)") from None
        finally:
            keyspace.database = database  # a SELECT lasts until the script ends
        if isinstance(outcome, CommandError):
            # Scripts can invent any number of error codes, so the metric does not tell them apart.
            client.node.measures.redis_errors["ERR"] += 1
            return _error_reply(outcome)
        return outcome

    def _request(self, request: list[bytes | int]) -> Steps[ChunkedReply | CommandError]:
        """Send a request, and serve the interpreter's messages until it reports a result or an error."""
        interpreter = self._interpreter
        parts: list[bytes] = []
        kind = b""
        interpreter.reserve()
        try:
            yield from interpreter.start(self._client.node.settings.tuning.script_timeout_ms)
            yield from self._send(request)
            while True:
                kind, fields = yield from interpreter.receive()
                if kind == b"error":
                    return CommandError(fields[0].decode("utf-8", "replace").strip())
                if kind in (b"part", b"result"):
                    self._keyspace.result.charge(len(fields[0]))
                    parts += fields  # all but the last have at least ``CHUNK_BYTES``
                else:
                    yield from self._answer(kind, fields)
                if kind == b"result":
                    return ChunkedReply(parts)
                yield
        finally:
            interpreter.release(is_finished=kind in (b"error", b"result"))

    def _answer(self, kind: bytes, fields: list[bytes]) -> Steps[None]:
        match kind, fields:
            case b"call" | b"list", [protocol, *arguments]:
                call = self._call if kind == b"call" else self._list
                result_bytes = self._keyspace.result.size_bytes
                yield from self._send((yield from call(arguments)), int(protocol))
                self._keyspace.result.size_bytes = result_bytes  # the node no longer holds that reply
            case b"delete", [command, count, *names]:
                # The script has had its replies, so it cannot handle an error, which therefore stops it.
                self._client.node.measures.redis_commands[command.decode()] += int(count)
                with self._interpreter.untimed():  # bounded by the listing, which was timed
                    yield from after_each_step(generic.delete_many(self._keyspace, names), self._check_limits)
                yield from self._send(None)
            case b"check", [_, *arguments]:
                yield from self._send(self._check_permissions(arguments))
            case b"source", []:
                yield from self._send(self._script.source)
            case b"sha1", [data]:
                yield from self._send(sha1_hex(data))
            case b"log", [message]:
                text = message[:_LOG_BYTES_MAX].decode("utf-8", "replace")
                self._client.node.log_event("script-log", script=self._script.sha.decode(), text=text)
                yield from self._send(None)
            case b"out-of-memory", []:
                raise ScriptStoppedError(
                    f"ERR the script exceeded its memory limit of {MEMORY_BYTES_MAX >> 20} MiB;"
                    " process less data in each call"
                )
            case _:
                raise ScriptStoppedError("ERR the Lua interpreter sent an invalid message")

    def _send(self, value: Reply, protocol: int = 2) -> Steps[None]:
        if type(value) not in AGGREGATE_TYPES:
            yield from self._interpreter.send(encode(value, protocol))
            return
        encoder = ReplyEncoder(self._keyspace, protocol)
        encoder.add(value)
        del value  # lets the encoder free each item
        yield from encoder.encode_added()
        for chunk in encoder.finish().chunks:
            yield from self._interpreter.send(chunk)
            if len(chunk) >= CHUNK_BYTES:
                yield

    def _call(self, arguments: list[bytes]) -> Steps[Reply]:
        """Execute ``redis.call``. An error of the command becomes a reply, which the script may handle."""
        try:
            command = self._find_command(arguments)
            self._check_allowed(command, arguments)
            self._client.node.measures.redis_commands[command.name] += 1
            if command.name in _WAIT_REPLIES:
                return _WAIT_REPLIES[command.name]
            steps = as_steps(command.handler(self._client, *arguments[1:]))
            self._check_limits()
            return (yield from after_each_step(steps, self._check_limits))
        except KvGossipError as error:
            is_node_unable = isinstance(error, OperationError) and error.reason in _STOPPING_REASONS
            if is_node_unable or isinstance(error, ScriptStoppedError):
                raise
            return _error_reply(error)

    def _list(self, arguments: list[bytes]) -> Steps[Reply]:
        """Return the reply of KEYS or SCAN, and 1 if DEL is certain to succeed for each of its names."""
        reply = yield from self._call(arguments)
        assert self._keyspace.transaction is not None
        if not isinstance(reply, list) or self._is_read_only or self._keyspace.transaction.write_rejection:
            return [reply, 0]
        names = reply[1] if arguments[0].lower() == b"scan" else reply
        try:
            yield from generic.check_deletable(self._keyspace, names)
        except KvGossipError:
            return [reply, 0]
        return [reply, 1]

    def _check_limits(self) -> None:
        """Stop a script that is out of time, or whose uncommitted writes could exhaust the node's memory."""
        self._interpreter.check_may_continue()
        bytes_max = self._client.node.streams.bytes_max
        if staging.undoable_bytes(self._keyspace) > bytes_max:
            raise ScriptStoppedError(
                f"OOM the writes of the script need more than {bytes_max >> 20} MiB of memory; write less in"
                " each call, or raise stream_bytes_max"
            )

    def _find_command(self, arguments: list[bytes]) -> RedisCommand:
        command = self._client.server.commands.get(arguments[0].lower())
        if command is None:
            record_unsupported(self._client, arguments[0])
            raise CommandError(f"ERR Unknown command called from script: '{format_argument(arguments[0])}'")
        is_variadic = command.arity < 0
        if len(arguments) < abs(command.arity) or (not is_variadic and len(arguments) > command.arity):
            raise CommandError("ERR Wrong number of args calling command from script")
        return command

    def _check_allowed(self, command: RedisCommand, arguments: list[bytes]) -> None:
        if command.mode in (CommandMode.READ, CommandMode.WRITE):
            is_allowed = command.name not in _FORBIDDEN_READS_AND_WRITES
        else:
            is_allowed = command.name in _ALLOWED_SERVER_COMMANDS or command.name in _WAIT_REPLIES
        if not is_allowed:
            raise CommandError("ERR This command is not allowed from script")
        if self._is_read_only and (command.mode is CommandMode.WRITE or command.name.endswith("publish")):
            raise CommandError("ERR Write commands are not allowed from read-only scripts.")
        if (longest := max(map(len, arguments))) > VALUE_BYTES_MAX:
            raise CommandError(
                f"ERR string exceeds maximum allowed size: an argument is {longest} bytes long, but the limit"
                f" is {VALUE_BYTES_MAX}; compress the value or split it"
            )

    def _check_permissions(self, arguments: list[bytes]) -> Reply:
        """Execute ``redis.acl_check_cmd``: return 1 if the account may use the keys of a command, else 0."""
        try:
            command = self._find_command(arguments)
        except CommandError as error:
            return _error_reply(error)
        keyspace = self._keyspace
        if command.name.endswith("publish"):
            return int(keyspace.caller.permit.permissions.may_write(arguments[1]))
        try:
            for index, key in enumerate(keys_of(command, arguments, keyspace.database)):
                storage_key(keyspace, key, command.action_on_key(index))
        except KvGossipError:
            return 0
        return 1


def after_each_step[T](steps: Steps[T], action: Callable[[], None]) -> Steps[T]:
    """Run ``steps``, and call ``action`` before each of their yields."""
    try:
        while True:
            next(steps)
            action()
            yield
    except StopIteration as finished:
        return cast("T", finished.value)
    finally:
        steps.close()


def _error_reply(error: Exception) -> Reply:
    line = encode_error(error_text(error).replace("\0", " "))  # Lua cannot read a line with a zero byte
    return EncodedReply(line, line)
