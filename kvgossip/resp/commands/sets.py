"""Redis set commands (SADD, SMEMBERS, SINTER and so on), backed by replicated add-wins sets.

Sets share the code for hashes, so a member appears as an element with an empty value.
"""

from collections.abc import Callable, Sequence
from functools import partial

from kvgossip.model.ids import Key, Kind
from kvgossip.model.permissions import Action
from kvgossip.resp.arguments import SYNTAX_ERROR, parse_integer
from kvgossip.resp.client_state import ALL_KEYS, NO_KEYS, CommandMode, CommandTable, RedisClient
from kvgossip.resp.commands.scanning import parse_sample_size, parse_scan, sample_elements, scan_collection
from kvgossip.resp.replies import CommandError, Reply, SetReply
from kvgossip.service.keyspace import collections, sets, staging
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import require_writable

COMMANDS = CommandTable()
type _Operation = Callable[[Keyspace, Sequence[Key]], Steps[list[bytes]]]
_BAD_KEY_COUNT = "ERR numkeys should be greater than 0"
_BAD_POP_COUNT = "ERR value is out of range, must be positive"
_BAD_LIMIT = "ERR LIMIT can't be negative"


@COMMANDS.add("sadd", -3, CommandMode.WRITE)
def sadd(client: RedisClient, name: bytes, *members: bytes) -> Steps[Reply]:
    collection = yield from _open_set(client, name, Action.WRITE)
    return (yield from collections.put(client.keyspace, collection, dict.fromkeys(members, b"")))


@COMMANDS.add("srem", -3, CommandMode.WRITE)
def srem(client: RedisClient, name: bytes, *members: bytes) -> Steps[Reply]:
    collection = yield from _open_set(client, name, Action.WRITE)
    return (yield from collections.remove(client.keyspace, collection, members))


@COMMANDS.add("smismember", -3, CommandMode.READ)
def smismember(client: RedisClient, name: bytes, *members: bytes) -> Steps[list[int]]:
    bodies = yield from collections.get_many(client.keyspace, (yield from _open_set(client, name)), members)
    return [int(body is not None) for body in bodies]


@COMMANDS.add("sismember", 3, CommandMode.READ)
def sismember(client: RedisClient, name: bytes, member: bytes) -> Steps[Reply]:
    return (yield from smismember(client, name, member))[0]


@COMMANDS.add("scard", 2, CommandMode.READ)
def scard(client: RedisClient, name: bytes) -> Steps[Reply]:
    return (yield from collections.count(client.keyspace, (yield from _open_set(client, name))))


@COMMANDS.add("smembers", 2, CommandMode.READ)
def smembers(client: RedisClient, name: bytes) -> Steps[Reply]:
    collection = yield from _open_set(client, name)
    return SetReply((yield from collections.get_all(client.keyspace, collection)))


@COMMANDS.add("sscan", -3, CommandMode.READ)
def sscan(client: RedisClient, name: bytes, cursor: bytes, *arguments: bytes) -> Steps[Reply]:
    options = yield from parse_scan(cursor, arguments)
    return (yield from scan_collection(client.keyspace, Kind.SET, name, options))


@COMMANDS.add("srandmember", -2, CommandMode.READ)
def srandmember(client: RedisClient, name: bytes, *count: bytes) -> Steps[Reply]:
    if len(count) > 1:
        raise CommandError(SYNTAX_ERROR)
    sample_size = parse_sample_size(count[0]) if count else 1
    collection = yield from _open_set(client, name)
    members, _ = yield from sample_elements(client.keyspace, collection, sample_size)
    return members if count else members[0] if members else None


@COMMANDS.add("spop", -2, CommandMode.WRITE)
def spop(client: RedisClient, name: bytes, *count: bytes) -> Steps[Reply]:
    if len(count) > 1:
        raise CommandError(SYNTAX_ERROR)
    pop_count = parse_integer(count[0], _BAD_POP_COUNT) if count else 1
    if pop_count < 0:
        raise CommandError(_BAD_POP_COUNT)

    def steps() -> Steps[list[bytes]]:
        collection = yield from _open_set(client, name, Action.WRITE)
        return (yield from sets.pop(client.keyspace, collection, pop_count))

    members = yield from _atomically(client.keyspace, steps())
    if count:
        return SetReply(members)
    return members[0] if members else None


def _combine(operation: _Operation, client: RedisClient, *names: bytes) -> Steps[SetReply]:
    operands = []
    for name in names:
        operands.append((yield from _open_set(client, name)))
        yield
    return SetReply((yield from operation(client.keyspace, operands)))


def _combine_and_store(
    operation: _Operation, client: RedisClient, target: bytes, *names: bytes
) -> Steps[Reply]:
    def steps() -> Steps[int]:
        members = yield from _combine(operation, client, *names)
        yield from sets.store(client.keyspace, target, members)
        return len(members)

    require_writable(client.keyspace, [target])
    return (yield from _atomically(client.keyspace, steps()))


_OPERATIONS: dict[str, _Operation] = {
    "sinter": sets.intersection,
    "sunion": sets.union,
    "sdiff": sets.difference,
}
for _name, _operation in _OPERATIONS.items():
    COMMANDS.add(_name, -2, CommandMode.READ, ALL_KEYS)(partial(_combine, _operation))
    COMMANDS.add(f"{_name}store", -3, CommandMode.WRITE, ALL_KEYS)(partial(_combine_and_store, _operation))


@COMMANDS.add("sintercard", -3, CommandMode.READ, NO_KEYS)
def sintercard(client: RedisClient, key_count: bytes, *arguments: bytes) -> Steps[Reply]:
    count = parse_integer(key_count, _BAD_KEY_COUNT)
    if count < 1:
        raise CommandError(_BAD_KEY_COUNT)
    if count > len(arguments):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit = yield from _parse_limit(arguments[count:])
    intersection = partial(sets.intersection, limit=limit)
    return len((yield from _combine(intersection, client, *arguments[:count])))


def _parse_limit(arguments: Sequence[bytes]) -> Steps[int]:
    limit = 0
    remaining = iter(arguments)
    for argument in remaining:
        if argument.lower() != b"limit" or (operand := next(remaining, None)) is None:
            raise CommandError(SYNTAX_ERROR)
        if (limit := parse_integer(operand, _BAD_LIMIT)) < 0:
            raise CommandError(_BAD_LIMIT)
        yield
    return limit


def _atomically[T](keyspace: Keyspace, steps: Steps[T]) -> Steps[T]:
    """Keep other writes out until ``steps`` ends, unless an enclosing transaction or script already does."""
    return steps if keyspace.is_atomic else staging.all_or_nothing(keyspace, steps)


def _open_set(client: RedisClient, name: bytes, action: Action = Action.READ) -> Steps[Key]:
    return collections.open_collection(client.keyspace, Kind.SET, name, action)
