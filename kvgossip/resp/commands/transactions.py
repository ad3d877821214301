"""MULTI, EXEC and WATCH. A transaction runs in one step and one commit of this node."""

from dataclasses import dataclass, replace
from typing import cast

from kvgossip.model.permissions import Act
from kvgossip.resp.arguments import is_integer
from kvgossip.resp.client_state import ALL_KEYS, NO_KEYS, Client, Command, Commands, Mode, Queue, as_steps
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
from kvgossip.service.completeness import can_report_absence, check_complete
from kvgossip.service.keyspace import generic as names
from kvgossip.service.keyspace.keyspace import RESULT_BYTES_MAX, Keyspace, Steps, T

COMMANDS = Commands()
NEVER_QUEUED = frozenset({"multi", "exec", "discard", "watch", "quit", "reset"})
QUEUED = status("QUEUED")
QUEUED_WORDS_MAX = 60_000
"""A transaction holds up the node while it runs. This allows 20,000 SETs."""
EXEC_COST_MAX = 300_000
REPLACED_MAX = 20_000
_SHORT_REPLY_BYTES = 256
WATCHED_MAX = 10_000
_DELETES = frozenset({"del", "unlink", "getdel", "hdel", "srem", "flushdb", "flushall"})
_STRING_WRITES = frozenset({"set", "setex", "psetex", "mset", "incr", "decr", "incrby", "decrby"})
_ELEMENT_WRITES = frozenset({"hset", "hmset", "hincrby", "sadd"})
_SET_CONDITIONS = frozenset({b"nx", b"xx", b"ifeq", b"get", b"keepttl"})
_TOO_LARGE = "use a pipeline without MULTI, such as pipeline(transaction=False) in redis-py"


def enqueue(keyspace: Keyspace, queue: Queue, command: Command, words: list[bytes]) -> None:
    """What is rejected here aborts the whole transaction."""
    if command.mode is Mode.WAIT:
        raise CommandError("ERR Command not allowed inside a transaction")
    queue.words += len(words)
    size = queue.size + sum(map(len, words)) + ARGUMENT_OVERHEAD_BYTES * len(words)
    if queue.words > QUEUED_WORDS_MAX or size > COMMAND_BYTES_MAX:
        raise CommandError(
            f"ERR a transaction is limited to {QUEUED_WORDS_MAX} arguments and {COMMAND_BYTES_MAX >> 20} MiB;"
            f" {_TOO_LARGE}"
        )
    for position, name in enumerate(command.keys_in(words)):
        is_written = command.mode is Mode.WRITE and (command.name, position) != ("copy", 0)
        keyspace.key_of(name, Act.WRITE if is_written else Act.READ)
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
    reads, writes = _Budget(keyspace, EXEC_COST_MAX), _Budget(keyspace, 2 * EXEC_COST_MAX)
    for name, state in watched.items():
        if reads.finish(names.read_state(keyspace, name)).differs_from(state):
            return NULL_ARRAY
    _check_size(client, queue, reads)
    caller = keyspace.caller
    if not can_report_absence(caller) and any(command.mode is Mode.WRITE for command, _ in queue.commands):
        replace(reads).finish(_demand_known(keyspace, queue))
        caller.allows_partial = True  # from here on, a key is absent only if this transaction deleted it
    try:
        return _run_all(client, queue, reads, writes)
    finally:
        caller.allows_partial = False


def _run_all(client: Client, queue: Queue, reads: "_Budget", writes: "_Budget") -> Reply:
    keyspace = client.keyspace
    replies, size = [b"*%d\r\n" % len(queue.commands)], 0
    for command, words in queue.commands:
        budget = writes if command.mode is Mode.WRITE else reads
        keyspace.result_bytes = 0 if budget is writes else size
        try:
            reply = encode(budget.finish(_run(client, command, words)), client.protocol)
            if size + len(reply) > RESULT_BYTES_MAX and len(reply) > _SHORT_REPLY_BYTES:
                raise CommandError(f"ERR the command was executed, but its reply is too large; {_TOO_LARGE}")
        except Exception as error:
            reply = encode_error(error_text(error))
        replies.append(reply)
        size += len(reply)
    data = b"".join(replies)
    return Encoded(data, data)


@dataclass(slots=True)
class _Budget:
    """Reads and writes have one each, so that no read can make a later write fail."""

    keyspace: Keyspace
    left: int

    def finish(self, steps: Steps[T]) -> T:
        """Run an operation without interruption."""
        while self.left > 0:
            before = self.keyspace.cost
            try:
                next(steps)
            except StopIteration as stop:
                return cast("T", stop.value)
            finally:
                self.left -= self.keyspace.cost - before
        raise CommandError(
            f"ERR the transaction reads or writes too much to complete this command; {_TOO_LARGE}"
        )


def _run(client: Client, command: Command, words: list[bytes]) -> Steps[Reply]:
    client.keyspace.cost += 1
    return (yield from as_steps(command.handler(client, *words[1:])))


def _demand_known(keyspace: Keyspace, queue: Queue) -> Steps[None]:
    """Abort before the first write if a command may depend on data that an incomplete node lacks.

    There is no rollback, so a client could not safely retry a transaction that failed halfway.
    """
    strings, collections = set[bytes](), set[bytes]()
    for command, words in queue.commands:
        keys = command.keys_in(words)
        is_conditional = command.name == "set" and not _SET_CONDITIONS.isdisjoint(map(bytes.lower, words[3:]))
        if command.name in _STRING_WRITES and not is_conditional:
            strings.update(keys)
        elif command.name in _ELEMENT_WRITES:
            collections.update(keys)
        elif not keys and command.mode is not Mode.PLAIN:
            check_complete(keyspace.caller)
        else:
            sets_ttl = (
                "expire" in command.name
                and len(words) == 3
                and _keeps_elements(command, words, keyspace.wall_ms)
            )
            unknown = [name for name in keys if not (name in strings or (sets_ttl and name in collections))]
            yield from keyspace.demand_known(map(keyspace.key_of, unknown))


def _check_size(client: Client, queue: Queue, budget: _Budget) -> None:
    """Abort before the first write if the transaction may delete or copy too many elements for one step."""
    keyspace, count, budget = client.keyspace, 0, replace(budget)
    for command, words in queue.commands:
        if command.name.startswith("flush"):
            count += client.node.replica.status().entry_count
        elif command.mode is Mode.WRITE and not _keeps_elements(command, words, keyspace.wall_ms):
            for name in command.keys_in(words):
                count += budget.finish(names.count_elements(keyspace, name, REPLACED_MAX + 1 - count))
        if count > REPLACED_MAX:
            raise CommandError(
                f"EXECABORT a transaction can delete or copy at most {REPLACED_MAX} elements; {_TOO_LARGE}"
            )


def _keeps_elements(command: Command, words: list[bytes], wall_ms: int) -> bool:
    """True for a write that cannot delete or copy a whole hash or set."""
    if "expire" in command.name and is_integer(words[2]):
        unit_ms = 1 if command.name.startswith("p") else 1_000
        return int(words[2]) * unit_ms > (wall_ms if command.name.endswith("at") else 0)
    return command.name.startswith("h") or command.name in ("sadd", "srem", "persist")
