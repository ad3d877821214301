"""MULTI, EXEC and WATCH. A transaction is isolated, and is a single commit on this node.

After MULTI, each command is validated and added to ``client.queue`` instead of being executed. EXEC then runs
the queue (``transaction_execution.py``). WATCH records a fingerprint of each key, and EXEC runs nothing if
any of them has changed.

If its replies do not fit in the memory budget (``resp/memory_budget.py``), EXEC undoes its work and raises
``NoMemoryError``. The connection then waits without blocking other writes, and runs it again from the start.

A function that returns ``Steps`` is a generator, which yields wherever it may be paused for other clients.
"""

from kvgossip.model.database_names import DatabaseKey
from kvgossip.resp.client_state import (
    ALL_KEYS,
    NO_KEYS,
    CommandMode,
    CommandTable,
    RedisClient,
    RedisCommand,
    TransactionQueue,
)
from kvgossip.resp.commands.pubsub import PUBLISH_COMMANDS, check_publishable
from kvgossip.resp.commands.queued_keys import database_after, keys_of, storage_key
from kvgossip.resp.commands.transaction_execution import execute_queue
from kvgossip.resp.commands.transaction_limits import TOO_LARGE_HINT
from kvgossip.resp.parser import ARGUMENT_OVERHEAD_BYTES, COMMAND_BYTES_MAX
from kvgossip.resp.replies import (
    OK,
    CommandError,
    Reply,
    status,
)
from kvgossip.service.keyspace import staging
from kvgossip.service.keyspace.fingerprint import read_fingerprint
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.result_budget import RESULT_BYTES_MAX, NoMemoryError

COMMANDS = CommandTable()
NEVER_QUEUED = frozenset({"multi", "exec", "discard", "watch", "quit", "reset"})
QUEUED = status("QUEUED")
QUEUED_ARGUMENTS_MAX = 60_000
"""A transaction blocks other writes while it runs, so its size is limited. This allows 20,000 SETs."""
WATCHED_MAX = 10_000
_LARGE_QUEUE_COMMANDS = 2_000
_IRREVERSIBLE = frozenset({"client", "config", "script", "flushdb", "flushall"})
"""These can have effects outside the store, such as a changed setting or a logged flush."""


def as_enqueueing(queue: TransactionQueue, command: RedisCommand, arguments: list[bytes]) -> RedisCommand:
    """Return a command that queues ``command`` for EXEC. If it fails, the whole transaction is aborted."""

    def handler(client: RedisClient, *_: bytes) -> Steps[Reply]:
        try:
            yield from _enqueue(client.keyspace, queue, command, arguments)
        except BaseException:  # including the ``GeneratorExit`` of a command that is dropped
            queue.has_failed = True
            raise
        return QUEUED

    return RedisCommand(command.name, handler, command.arity, CommandMode.NO_DATA, NO_KEYS)


def _enqueue(
    keyspace: Keyspace, queue: TransactionQueue, command: RedisCommand, arguments: list[bytes]
) -> Steps[None]:
    if command.mode is CommandMode.WAIT:
        raise CommandError("ERR Command not allowed inside a transaction")
    queue.argument_count += len(arguments)
    size = queue.size + sum(map(len, arguments)) + ARGUMENT_OVERHEAD_BYTES * len(arguments)
    if queue.argument_count > QUEUED_ARGUMENTS_MAX or size > COMMAND_BYTES_MAX:
        raise CommandError(
            f"ERR a transaction is limited to {QUEUED_ARGUMENTS_MAX} arguments"
            f" and {COMMAND_BYTES_MAX >> 20} MiB; {TOO_LARGE_HINT}"
        )
    for position, key in enumerate(keys_of(command, arguments, queue.database)):
        # ``storage_key`` validates the name and checks the permission.
        storage_key(keyspace, key, command.action_on_key(position))
        yield
    queue.database = database_after(command, arguments, queue.database)
    if command.name in PUBLISH_COMMANDS:
        check_publishable(keyspace, *arguments[1:])
    if len(queue.commands) == _LARGE_QUEUE_COMMANDS:
        keyspace.caller.node.postpone_python_gc()
    queue.size = size
    queue.commands.append((command, arguments))


@COMMANDS.add("multi", 1, CommandMode.NO_DATA)
def multi(client: RedisClient) -> Reply:
    if client.queue is not None:
        client.queue.has_failed = True
        raise CommandError("ERR MULTI calls can not be nested")
    client.queue = TransactionQueue(client.keyspace.database)
    return OK


@COMMANDS.add("discard", 1, CommandMode.NO_DATA)
def discard(client: RedisClient) -> Reply:
    if client.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    client.queue, client.watched = None, {}
    return OK


@COMMANDS.add("watch", -2, CommandMode.READ, ALL_KEYS)
def watch(client: RedisClient, *names: bytes) -> Steps[Reply]:
    if client.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    keys = set[DatabaseKey]()
    for name in names:
        keys.add(DatabaseKey(client.keyspace.database, name))
        if len(keys) > WATCHED_MAX:
            break
        yield
    if len(client.watched.keys() | keys) > WATCHED_MAX:
        raise CommandError(f"ERR a connection can watch at most {WATCHED_MAX} keys; call UNWATCH")
    for key in keys:
        if key not in client.watched:
            client.watched[key] = yield from read_fingerprint(client.keyspace, key.name)
        yield
    return OK


@COMMANDS.add("unwatch", 1, CommandMode.NO_DATA)
def unwatch(client: RedisClient) -> Reply:
    if client.queue is None:  # EXEC needs the watches if it runs again, and clears them itself
        client.watched = {}
    return OK


@COMMANDS.add("exec", 1, CommandMode.WRITE, NO_KEYS)
def exec_(client: RedisClient) -> Steps[Reply]:
    """Run the queued commands. After any error but ``NoMemoryError``, the pipeline ends the transaction."""
    queue, keyspace = client.queue, client.keyspace
    if queue is None:
        raise CommandError("ERR EXEC without MULTI")
    if queue.has_failed:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    if any(command.name in _IRREVERSIBLE for command, _ in queue.commands):
        _reserve_largest_reply(keyspace)  # so that a lack of memory cannot make these commands run twice
    database, message_count = keyspace.database, len(client.held_messages)
    try:
        reply = yield from staging.all_or_nothing(keyspace, execute_queue(client, queue))
    except NoMemoryError:  # the writes are undone; also undo SELECT and PUBLISH
        keyspace.database = database
        client.discard_messages_after(message_count)
        raise
    client.queue, client.watched = None, {}
    return reply


def _reserve_largest_reply(keyspace: Keyspace) -> None:
    """Reserve enough memory for any reply, or raise ``NoMemoryError``."""
    keyspace.result.charge(RESULT_BYTES_MAX, count=0)
    keyspace.result.size_bytes = 0  # the reservation remains, but the reply is still empty
