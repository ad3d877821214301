"""MULTI, EXEC and WATCH. A transaction runs in one step and one commit of this node."""

from typing import cast

from kvgossip.resp.client import ALL_KEYS, NO_KEYS, Client, Command, Commands, Mode, Queue, as_steps
from kvgossip.resp.parser import ARGUMENT_OVERHEAD_BYTES, COMMAND_BYTES_MAX
from kvgossip.resp.replies import (
    NULL_ARRAY,
    OK,
    CommandError,
    Encoded,
    Reply,
    encode,
    encode_error,
    error_text,
    status,
)
from kvgossip.service.keyspace import names
from kvgossip.service.keyspace.keyspace import Steps, T

COMMANDS = Commands()
NEVER_QUEUED = frozenset({"multi", "exec", "discard", "watch", "quit", "reset"})
QUEUED = status("QUEUED")
QUEUED_WORDS_MAX = 60_000
"""A transaction holds up the node while it runs. This allows 20,000 SETs, which take half a second."""
EXEC_COST_MAX = 300_000
WATCHED_MAX = 10_000
_DELETES = frozenset({"del", "unlink", "getdel", "hdel", "srem", "flushdb", "flushall"})
_TOO_LARGE = "use a pipeline without MULTI, such as pipeline(transaction=False) in redis-py"


def enqueue(queue: Queue, command: Command, words: list[bytes]) -> None:
    if command.mode is Mode.WAIT:
        raise CommandError("ERR Command not allowed inside a transaction")
    queue.words += len(words)
    size = queue.size + sum(map(len, words)) + ARGUMENT_OVERHEAD_BYTES * len(words)
    if queue.words > QUEUED_WORDS_MAX or size > COMMAND_BYTES_MAX:
        raise CommandError(
            f"ERR a transaction is limited to {QUEUED_WORDS_MAX} arguments and {COMMAND_BYTES_MAX >> 20} MiB;"
            f" {_TOO_LARGE}"
        )
    queue.size = size
    queue.commands.append((command, words))


@COMMANDS.add("multi", 1, Mode.PLAIN)
def multi(client: Client) -> Reply:
    if client.queue is not None:
        client.queue.has_failed = True
        raise CommandError("ERR MULTI calls can not be nested")
    client.queue = Queue()
    return OK


@COMMANDS.add("discard", 1, Mode.PLAIN)
def discard(client: Client) -> Reply:
    if client.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    client.queue, client.watched = None, {}
    return OK


@COMMANDS.add("watch", -2, Mode.READ, ALL_KEYS)
def watch(client: Client, *keys: bytes) -> Steps[Reply]:
    if client.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    if len(client.watched.keys() | keys) > WATCHED_MAX:
        raise CommandError(f"ERR a connection can watch at most {WATCHED_MAX} keys; call UNWATCH")
    for name in keys:
        if name not in client.watched:
            client.watched[name] = yield from names.read_state(client.keyspace, name)
        yield
    return OK


@COMMANDS.add("unwatch", 1, Mode.PLAIN)
def unwatch(client: Client) -> Reply:
    client.watched = {}
    return OK


@COMMANDS.add("exec", 1, Mode.WRITE, NO_KEYS)
def exec_(client: Client) -> Reply:
    queue, watched, keyspace = client.queue, client.watched, client.keyspace
    if queue is None:
        raise CommandError("ERR EXEC without MULTI")
    client.queue, client.watched = None, {}
    if queue.has_failed:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    if any(command.mode is Mode.WRITE and command.name not in _DELETES for command, _ in queue.commands):
        keyspace.check_room()  # otherwise its deletes would be stored without its values
    cost_max = keyspace.cost + EXEC_COST_MAX
    for name, state in watched.items():
        if _finish(client, names.read_state(keyspace, name), cost_max).differs_from(state):
            return NULL_ARRAY
    replies, size = [b"*%d\r\n" % len(queue.commands)], 0
    for command, words in queue.commands:
        keyspace.result_bytes, keyspace.cost = size, keyspace.cost + 1
        try:
            keyspace.collect(0)
            _check_cost(client, cost_max)
            reply = _finish(client, as_steps(command.handler(client, *words[1:])), cost_max)
            replies.append(encode(reply, client.protocol))
        except Exception as error:
            replies.append(encode_error(error_text(error)))
        size += len(replies[-1])
    data = b"".join(replies)
    return Encoded(data, data)


def _finish(client: Client, steps: Steps[T], cost_max: int) -> T:
    """Run an operation without interruption."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return cast("T", stop.value)
        _check_cost(client, cost_max)


def _check_cost(client: Client, cost_max: int) -> None:
    if client.keyspace.cost > cost_max:
        raise CommandError(
            "ERR the transaction reads or writes too many elements, so this command was not completed;"
            f" {_TOO_LARGE}"
        )
