"""Redis hash commands (HSET, HGET, HSCAN and so on). A hash is stored as a replicated map."""

from functools import partial

from kvgossip.model.ids import Key, Kind
from kvgossip.model.permissions import Action
from kvgossip.resp.arguments import SYNTAX_ERROR, decimal_sum, parse_decimal, parse_integer
from kvgossip.resp.client_state import CommandMode, CommandTable, RedisClient, wrong_arity
from kvgossip.resp.commands.scanning import parse_sample_size, parse_scan, sample_elements, scan_collection
from kvgossip.resp.replies import OK, CommandError, Reply
from kvgossip.service.keyspace import collections, strings
from kvgossip.service.keyspace.keyspace import Steps

COMMANDS = CommandTable()


def _set(command: str, client: RedisClient, name: bytes, *pairs: bytes) -> Steps[Reply]:
    if len(pairs) % 2:
        raise wrong_arity(command)
    items = dict(zip(pairs[::2], pairs[1::2], strict=True))
    collection = yield from _open_hash(client, name, Action.WRITE)
    created = yield from collections.put(client.keyspace, collection, items)
    return created if command == "hset" else OK


for _name in ("hset", "hmset"):
    COMMANDS.add(_name, -4, CommandMode.WRITE)(partial(_set, _name))


@COMMANDS.add("hsetnx", 4, CommandMode.WRITE)
def hsetnx(client: RedisClient, name: bytes, field: bytes, body: bytes) -> Steps[Reply]:
    collection = yield from _open_hash(client, name, Action.WRITE)
    return int(collections.create(client.keyspace, collections.element_key(collection, field), body))


@COMMANDS.add("hdel", -3, CommandMode.WRITE)
def hdel(client: RedisClient, name: bytes, *fields: bytes) -> Steps[Reply]:
    collection = yield from _open_hash(client, name, Action.WRITE)
    return (yield from collections.remove(client.keyspace, collection, fields))


@COMMANDS.add("hincrby", 4, CommandMode.WRITE)
def hincrby(client: RedisClient, name: bytes, field: bytes, amount: bytes) -> Steps[Reply]:
    delta = parse_integer(amount)
    collection = yield from _open_hash(client, name, Action.WRITE)
    key = collections.element_key(collection, field)
    old = client.keyspace.read(key).value
    if old is not None:
        parse_integer(old.body, "ERR hash value is not an integer")
    return strings.increment(client.keyspace, key, delta)


@COMMANDS.add("hincrbyfloat", 4, CommandMode.WRITE)
def hincrbyfloat(client: RedisClient, name: bytes, field: bytes, amount: bytes) -> Steps[Reply]:
    delta = parse_decimal(amount)
    if not delta.is_finite():
        raise CommandError("ERR value is NaN or Infinity")
    collection = yield from _open_hash(client, name, Action.WRITE)
    key = collections.element_key(collection, field)
    old = client.keyspace.get(key)
    body = decimal_sum(
        parse_decimal(b"0" if old is None else old.body, "ERR hash value is not a float"), delta
    )
    collections.replace(client.keyspace, key, body)
    return body


@COMMANDS.add("hmget", -3, CommandMode.READ)
def hmget(client: RedisClient, name: bytes, *fields: bytes) -> Steps[list[bytes | None]]:
    return (yield from collections.get_many(client.keyspace, (yield from _open_hash(client, name)), fields))


@COMMANDS.add("hget", 3, CommandMode.READ)
def hget(client: RedisClient, name: bytes, field: bytes) -> Steps[Reply]:
    return (yield from hmget(client, name, field))[0]


@COMMANDS.add("hexists", 3, CommandMode.READ)
def hexists(client: RedisClient, name: bytes, field: bytes) -> Steps[Reply]:
    return int((yield from hmget(client, name, field))[0] is not None)


@COMMANDS.add("hstrlen", 3, CommandMode.READ)
def hstrlen(client: RedisClient, name: bytes, field: bytes) -> Steps[Reply]:
    return len((yield from hmget(client, name, field))[0] or b"")


@COMMANDS.add("hlen", 2, CommandMode.READ)
def hlen(client: RedisClient, name: bytes) -> Steps[Reply]:
    return (yield from collections.count(client.keyspace, (yield from _open_hash(client, name))))


@COMMANDS.add("hgetall", 2, CommandMode.READ)
def hgetall(client: RedisClient, name: bytes, *, has_values: bool = True) -> Steps[dict[bytes, bytes]]:
    collection = yield from _open_hash(client, name)
    return (yield from collections.get_all(client.keyspace, collection, has_values=has_values))


@COMMANDS.add("hkeys", 2, CommandMode.READ)
def hkeys(client: RedisClient, name: bytes) -> Steps[Reply]:
    return list((yield from hgetall(client, name, has_values=False)))


@COMMANDS.add("hvals", 2, CommandMode.READ)
def hvals(client: RedisClient, name: bytes) -> Steps[Reply]:
    return list((yield from hgetall(client, name)).values())


@COMMANDS.add("hscan", -3, CommandMode.READ)
def hscan(client: RedisClient, name: bytes, cursor: bytes, *arguments: bytes) -> Steps[Reply]:
    options = yield from parse_scan(cursor, arguments, b"novalues")
    return (yield from scan_collection(client.keyspace, Kind.MAP, name, options))


@COMMANDS.add("hrandfield", -2, CommandMode.READ)
def hrandfield(
    client: RedisClient, name: bytes, count: bytes | None = None, *arguments: bytes
) -> Steps[Reply]:
    has_values = bool(arguments)
    sample_size = 1 if count is None else parse_sample_size(count, has_values=has_values)
    if [argument.lower() for argument in arguments] not in ([], [b"withvalues"]):
        raise CommandError(SYNTAX_ERROR)
    collection = yield from _open_hash(client, name)
    fields, items = yield from sample_elements(
        client.keyspace, collection, sample_size, has_values=has_values
    )
    if count is None:
        return fields[0] if fields else None
    if not has_values:
        return fields
    reply: list[Reply] = []
    for field in fields:
        pair = [field, items[field]]
        reply += [pair] if client.protocol == 3 else pair
        yield
    return reply


def _open_hash(client: RedisClient, name: bytes, action: Action = Action.READ) -> Steps[Key]:
    return collections.open_collection(client.keyspace, Kind.MAP, name, action)
