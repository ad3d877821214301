"""MULTI, EXEC and WATCH. A transaction is isolated, and is a single commit on this node.

As in Redis, a failed command does not undo the others: its error becomes one item of the reply. Whatever can
be checked in advance is therefore checked before the first write. Other clients can read while EXEC is
paused, but not write, so all its work is charged to a ``CostBudget``.

If its replies do not fit in the memory budget, EXEC undoes its work and raises ``NoMemoryError``. The
connection then waits without blocking other writes, and runs it again from the start.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from typing import cast

from kvgossip.model.database_names import DatabaseKey
from kvgossip.model.ids import Key
from kvgossip.model.permissions import Action
from kvgossip.resp.arguments import is_integer, parse_database
from kvgossip.resp.client_state import (
    ALL_KEYS,
    EVAL_COMMANDS,
    NO_KEYS,
    CommandMode,
    CommandTable,
    RedisClient,
    RedisCommand,
    TransactionQueue,
    as_steps,
)
from kvgossip.resp.commands.keys import parse_copy_options
from kvgossip.resp.commands.pubsub import PUBLISH_COMMANDS, check_publishable
from kvgossip.resp.commands.strings import is_unconditional_set
from kvgossip.resp.parser import ARGUMENT_OVERHEAD_BYTES, COMMAND_BYTES_MAX
from kvgossip.resp.replies import (
    NULL_ARRAY,
    OK,
    ChunkedReply,
    CommandError,
    Reply,
    encode_error,
    error_text,
    status,
)
from kvgossip.resp.reply_encoder import ReplyEncoder
from kvgossip.service.completeness import can_report_absence, check_complete
from kvgossip.service.keyspace import databases, generic, staging
from kvgossip.service.keyspace.fingerprint import read_fingerprint
from kvgossip.service.keyspace.keyspace import RESULT_BYTES_MAX, Keyspace, NoMemoryError, Steps
from kvgossip.service.keyspace.naming import string_key

COMMANDS = CommandTable()
NEVER_QUEUED = frozenset({"multi", "exec", "discard", "watch", "quit", "reset"})
QUEUED = status("QUEUED")
QUEUED_ARGUMENTS_MAX = 60_000
"""A transaction blocks other writes while it runs, so its size is limited. This allows 20,000 SETs."""
WATCHED_MAX = 10_000
_LARGE_QUEUE_COMMANDS = 2_000
_IRREVERSIBLE = frozenset({"client", "config", "script", "flushdb", "flushall"})
"""These can have effects outside the store, such as a changed setting or a logged flush."""

EXEC_COST_MAX = 300_000
"""The cost budget for the read commands of one EXEC. Its write commands get twice as much."""
REPLACED_ELEMENTS_MAX = 20_000
"""How many hash fields and set members a transaction may delete or copy through commands on whole keys."""
TOO_LARGE_HINT = "use a pipeline without MULTI, such as pipeline(transaction=False) in redis-py"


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
        # Reserve enough for any reply, so that a lack of memory cannot make these commands run twice.
        keyspace.result.charge(RESULT_BYTES_MAX, count=0)
        keyspace.result.size_bytes = 0  # the reservation remains, but the reply is still empty
    database, message_count = keyspace.database, len(client.held_messages)
    try:
        reply = yield from staging.all_or_nothing(keyspace, execute_queue(client, queue))
    except NoMemoryError:  # the writes are undone; also undo SELECT and PUBLISH
        keyspace.database = database
        client.discard_messages_after(message_count)
        raise
    client.queue, client.watched = None, {}
    return reply


# -- the keys of queued commands


def database_after(command: RedisCommand, arguments: Sequence[bytes], database: int) -> int:
    """An invalid database number is ignored, because its command fails at EXEC without any effect."""
    if command.name == "select":
        with suppress(CommandError):
            return parse_database(arguments[1])
    return database


def with_databases(queue: TransactionQueue, database: int) -> Iterator[tuple[RedisCommand, list[bytes], int]]:
    """Yield each command with its arguments and the database in which it runs, starting in ``database``."""
    for command, arguments in queue.commands:
        yield command, arguments, database
        database = database_after(command, arguments, database)


def keys_of(command: RedisCommand, arguments: Sequence[bytes], database: int) -> list[DatabaseKey]:
    """Return the keys that a command will use. ``MOVE a 2`` in database 1 uses ``a`` in both databases."""
    if command.name in EVAL_COMMANDS:
        return []  # a script may use any keys in any way, so they are checked while it runs
    keys = [DatabaseKey(database, name) for name in command.keys_in(arguments)]
    if command.name == "move":
        with suppress(CommandError):
            keys.append(DatabaseKey(parse_database(arguments[2]), arguments[1]))
    elif command.name == "copy":
        with suppress(CommandError):
            target_database, _ = parse_copy_options(arguments[3:], database)
            keys[1] = DatabaseKey(target_database, arguments[2])
    return keys


def storage_key(keyspace: Keyspace, key: DatabaseKey, action: Action = Action.READ) -> Key:
    """Like ``string_key``, for a key of any database."""
    if key.database == keyspace.database:
        return string_key(keyspace, key.name, action)
    with keyspace.using(key.database):
        return string_key(keyspace, key.name, action)


# -- limits on the work of EXEC


@dataclass(slots=True)
class CostBudget:
    """Limits a transaction's work. Reads and writes have separate budgets, so reads cannot starve writes."""

    keyspace: Keyspace
    remaining: int

    def spend_on[T](self, steps: Steps[T]) -> Steps[T]:
        """Run an operation, and fail it if the budget runs out."""
        while self.remaining > 0:
            yield
            before = self.keyspace.cost
            try:
                next(steps)
            except StopIteration as stop:
                return cast("T", stop.value)
            finally:
                self.remaining -= self.keyspace.cost - before
        raise CommandError(
            f"ERR the transaction reads or writes too much to complete this command; {TOO_LARGE_HINT}"
        )


def check_replaced_elements(client: RedisClient, queue: TransactionQueue, budget: CostBudget) -> Steps[None]:
    """Abort before the first write if the transaction may delete or copy too many elements.

    Each hash field or set member is a row of its own, so ``DEL big`` may take a million writes.
    """
    keyspace = client.keyspace
    count = 0
    for command, arguments, database in with_databases(queue, keyspace.database):
        if command.name == "flushdb":
            with keyspace.using(database):
                count += yield from budget.spend_on(databases.count_rows(keyspace, REPLACED_ELEMENTS_MAX + 1))
        elif command.name == "flushall":
            count += client.node.replica.status().entry_count
        elif command.mode is CommandMode.WRITE and not keeps_elements(command, arguments, keyspace.wall_ms):
            for key in keys_of(command, arguments, database):
                with keyspace.using(key.database):
                    count += yield from budget.spend_on(
                        generic.count_elements(keyspace, key.name, REPLACED_ELEMENTS_MAX + 1 - count)
                    )
        yield
        if count > REPLACED_ELEMENTS_MAX:
            raise CommandError(
                f"EXECABORT a transaction can delete or copy at most {REPLACED_ELEMENTS_MAX} elements;"
                f" {TOO_LARGE_HINT}"
            )


def keeps_elements(command: RedisCommand, arguments: list[bytes], wall_ms: int) -> bool:
    """True for a write that cannot delete or copy a whole hash or set."""
    if "expire" in command.name and is_integer(arguments[2]):
        # The EXPIRE commands delete the key unless the time is in the future.
        unit_ms = 1 if command.name.startswith("p") else 1_000
        time_ms = int(arguments[2]) * unit_ms
        is_unix_time = command.name.endswith("at")
        return time_ms > (wall_ms if is_unix_time else 0)
    is_hash_command = command.name.startswith("h")
    return is_hash_command or command.name in ("sadd", "srem", "spop", "persist")


# -- executing the queue


_SHORT_REPLY_BYTES = 256
"""A reply up to this size, such as the OK of a write, is sent even if the total exceeds the size limit."""
_DELETES = frozenset({"del", "unlink", "getdel", "hdel", "srem", "spop", "flushdb", "flushall"})


def execute_queue(client: RedisClient, queue: TransactionQueue) -> Steps[Reply]:
    """Return the array of replies, or a null array if a watched key has changed."""
    keyspace = client.keyspace
    write_names = {command.name for command, _ in queue.commands if command.mode is CommandMode.WRITE}
    stores_values = not write_names.issubset(_DELETES)
    if stores_values:
        # A node with a full disk accepts only deletes, so it would apply just that part of the transaction.
        staging.check_accepts_values(keyspace)
    read_budget = CostBudget(keyspace, EXEC_COST_MAX)
    if (yield from _has_watched_key_changed(client, read_budget)):
        return NULL_ARRAY
    # Each further check spends a copy of the budget, so that it takes nothing away from the commands.
    yield from check_replaced_elements(client, queue, copy(read_budget))
    if not write_names or can_report_absence(keyspace.caller):
        return (yield from _run_all(client, queue, read_budget))

    # This node is incomplete.
    yield from copy(read_budget).spend_on(check_needs_no_missing_data(keyspace, queue))
    try:
        return (yield from _run_all(client, queue, read_budget, seen_strings=set()))
    finally:
        keyspace.caller.allows_partial = False


def _has_watched_key_changed(client: RedisClient, budget: CostBudget) -> Steps[bool]:
    keyspace = client.keyspace
    for (database, name), fingerprint_at_watch in client.watched.items():
        with keyspace.using(database):
            fingerprint = yield from budget.spend_on(read_fingerprint(keyspace, name))
        if fingerprint.differs_from(fingerprint_at_watch):
            return True
    return False


def _run_all(
    client: RedisClient,
    queue: TransactionQueue,
    read_budget: CostBudget,
    seen_strings: set[Key] | None = None,
) -> Steps[Reply]:
    keyspace = client.keyspace
    write_budget = CostBudget(keyspace, 2 * EXEC_COST_MAX)

    def run(command: RedisCommand, arguments: list[bytes]) -> Steps[Reply]:
        if seen_strings is not None:
            _allow_missing_if_seen(keyspace, command, arguments, seen_strings)
        keyspace.cost += 1
        return (yield from as_steps(command.handler(client, *arguments[1:])))

    replies = ReplyEncoder(keyspace, client.protocol)
    replies.add(ChunkedReply([b"*%d\r\n" % len(queue.commands)]))
    for command, arguments in queue.commands:
        yield
        is_write = command.mode is CommandMode.WRITE
        budget = write_budget if is_write else read_budget
        # A handler adds the size of its reply to this counter, and fails if the sum gets too large. Earlier
        # replies count toward that limit for a read, but must not make a write fail.
        keyspace.result.size_bytes = 0 if is_write else replies.size_bytes
        reply = ReplyEncoder(keyspace, client.protocol)
        try:
            reply.add((yield from budget.spend_on(run(command, arguments))))
            yield from reply.encode_added()
            if reply.size_bytes > _SHORT_REPLY_BYTES:
                _reserve_reply_memory(keyspace, replies.size_bytes + reply.size_bytes)
            replies.add(reply.finish())
        except NoMemoryError:
            raise  # the whole transaction is undone, and runs again once there is memory
        except Exception as error:
            replies.add(ChunkedReply([encode_error(error_text(error))]))
        yield from replies.encode_added()
    yield from replies.encode_added()  # the header, if there are no commands
    return replies.finish()


def _reserve_reply_memory(keyspace: Keyspace, total_bytes: int) -> None:
    """Reserve memory for all replies so far, or raise ``NoMemoryError`` or ``CommandError``."""
    if total_bytes > RESULT_BYTES_MAX:
        raise CommandError(
            f"ERR the command was executed, but its reply is too large for a transaction; {TOO_LARGE_HINT}"
        )
    keyspace.result.size_bytes = 0  # the exact total replaces the handler's estimate
    keyspace.result.charge(total_bytes, count=0)


# -- transactions on an incomplete node


_STRING_WRITES = frozenset({"set", "setex", "psetex", "mset", "incr", "decr", "incrby", "decrby"})
_ELEMENT_WRITES = frozenset({"hset", "hmset", "hincrby", "sadd"})


def check_needs_no_missing_data(keyspace: Keyspace, queue: TransactionQueue) -> Steps[None]:
    """Raise ``OperationError`` if a queued command may depend on data that this node lacks.

    ``SET a 1; GET b`` would otherwise fail halfway, and the client could not safely retry it.

    This assumes that each write succeeds. If one fails, the commands that depend on it fail when they run.
    ``check_complete`` always raises on an incomplete node, so each call below rejects the transaction.
    """
    written_strings = set[Key]()
    written_collections = set[Key]()
    for command, arguments, database in with_databases(queue, keyspace.database):
        keys = [storage_key(keyspace, key) for key in keys_of(command, arguments, database)]
        yield
        if (yield from _always_writes_strings(keyspace, command, arguments)):
            # Replacing a hash or set deletes all of its elements, of which this node may have only a part.
            if not written_collections.isdisjoint(keys):
                check_complete(keyspace.caller)
            written_strings.update(keys)
        elif command.name in _ELEMENT_WRITES:
            written_collections.update(keys)
        elif not keys and _uses_stored_data(command):  # such as DBSIZE, which may depend on any key
            check_complete(keyspace.caller)
        else:
            must_be_stored = [key for key in keys if key not in written_strings]
            if _only_sets_ttl(command, arguments, keyspace.wall_ms):
                # This needs only the existence of a hash or set, not its elements.
                must_be_stored = [key for key in must_be_stored if key not in written_collections]
            yield from keyspace.require_known(must_be_stored)


def _allow_missing_if_seen(
    keyspace: Keyspace, command: RedisCommand, arguments: list[bytes], seen: set[Key]
) -> None:
    """Let a command treat missing keys as nonexistent, if all of them have had a value in the transaction.

    Such a key was deleted, so the GET in ``SET a 1; DEL a; GET a`` can report that it does not exist.
    """
    keys = [storage_key(keyspace, key) for key in keys_of(command, arguments, keyspace.database)]
    seen.update(key for key in keys if keyspace.read(key).value is not None)
    keyspace.caller.allows_partial = bool(keys) and seen.issuperset(keys)


def _always_writes_strings(keyspace: Keyspace, command: RedisCommand, arguments: list[bytes]) -> Steps[bool]:
    if command.name == "set":
        return (yield from is_unconditional_set(keyspace, arguments[3:]))
    return command.name in _STRING_WRITES


def _uses_stored_data(command: RedisCommand) -> bool:
    return command.mode is not CommandMode.NO_DATA and command.name not in PUBLISH_COMMANDS


def _only_sets_ttl(command: RedisCommand, arguments: list[bytes], wall_ms: int) -> bool:
    """Return True for an EXPIRE command with a time in the future, and without a condition such as NX."""
    return "expire" in command.name and len(arguments) == 3 and keeps_elements(command, arguments, wall_ms)
