"""Hashes."""

from functools import partial

from kvgossip.model.ids import Key, Kind
from kvgossip.model.permissions import Act
from kvgossip.resp.arguments import SYNTAX, decimal, decimal_sum, integer
from kvgossip.resp.client_state import Client, Commands, Mode, wrong_arity
from kvgossip.resp.commands.scanning import draw, parse_sample_size, parse_scan, scan_collection
from kvgossip.resp.replies import OK, CommandError, Reply
from kvgossip.service.keyspace import collections, strings
from kvgossip.service.keyspace.keyspace import Steps

COMMANDS = Commands()


def _set(command: str, client: Client, name: bytes, *pairs: bytes) -> Steps[Reply]:
    if len(pairs) % 2:
        raise wrong_arity(command)
    items = dict(zip(pairs[::2], pairs[1::2], strict=True))
    created = yield from collections.put(client.keyspace, (yield from _open(client, name, Act.WRITE)), items)
    return created if command == "hset" else OK


for _name in ("hset", "hmset"):
    COMMANDS.add(_name, -4, Mode.WRITE)(partial(_set, _name))


@COMMANDS.add("hsetnx", 4, Mode.WRITE)
def hsetnx(client: Client, name: bytes, field: bytes, body: bytes) -> Steps[Reply]:
    return int(collections.create(client.keyspace, (yield from _open(client, name, Act.WRITE)), field, body))


@COMMANDS.add("hdel", -3, Mode.WRITE)
def hdel(client: Client, name: bytes, *fields: bytes) -> Steps[Reply]:
    return (
        yield from collections.remove(client.keyspace, (yield from _open(client, name, Act.WRITE)), fields)
    )


@COMMANDS.add("hincrby", 4, Mode.WRITE)
def hincrby(client: Client, name: bytes, field: bytes, amount: bytes) -> Steps[Reply]:
    number, whole = integer(amount), (yield from _open(client, name, Act.WRITE))
    key = collections.element_key(whole, field)
    old = client.keyspace.read(key).value
    if old is not None:
        integer(old.body, "ERR hash value is not an integer")
    return strings.increment(client.keyspace, key, number)


@COMMANDS.add("hincrbyfloat", 4, Mode.WRITE)
def hincrbyfloat(client: Client, name: bytes, field: bytes, amount: bytes) -> Steps[Reply]:
    number = decimal(amount)
    if not number.is_finite():
        raise CommandError("ERR value is NaN or Infinity")
    whole = yield from _open(client, name, Act.WRITE)
    old = collections.get(client.keyspace, whole, field)
    body = decimal_sum(decimal(b"0" if old is None else old.body, "ERR hash value is not a float"), number)
    yield from collections.put(client.keyspace, whole, {field: body})
    return body


@COMMANDS.add("hmget", -3, Mode.READ)
def hmget(client: Client, name: bytes, *fields: bytes) -> Steps[list[bytes | None]]:
    return (yield from collections.get_many(client.keyspace, (yield from _open(client, name)), fields))


@COMMANDS.add("hget", 3, Mode.READ)
def hget(client: Client, name: bytes, field: bytes) -> Steps[Reply]:
    return (yield from hmget(client, name, field))[0]


@COMMANDS.add("hexists", 3, Mode.READ)
def hexists(client: Client, name: bytes, field: bytes) -> Steps[Reply]:
    return int((yield from hmget(client, name, field))[0] is not None)


@COMMANDS.add("hstrlen", 3, Mode.READ)
def hstrlen(client: Client, name: bytes, field: bytes) -> Steps[Reply]:
    return len((yield from hmget(client, name, field))[0] or b"")


@COMMANDS.add("hlen", 2, Mode.READ)
def hlen(client: Client, name: bytes) -> Steps[Reply]:
    return (yield from collections.count(client.keyspace, (yield from _open(client, name))))


@COMMANDS.add("hgetall", 2, Mode.READ)
def hgetall(client: Client, name: bytes, *, has_values: bool = True) -> Steps[dict[bytes, bytes]]:
    whole = yield from _open(client, name)
    return (yield from collections.get_all(client.keyspace, whole, has_values=has_values))


@COMMANDS.add("hkeys", 2, Mode.READ)
def hkeys(client: Client, name: bytes) -> Steps[Reply]:
    return list((yield from hgetall(client, name, has_values=False)))


@COMMANDS.add("hvals", 2, Mode.READ)
def hvals(client: Client, name: bytes) -> Steps[Reply]:
    return list((yield from hgetall(client, name)).values())


@COMMANDS.add("hscan", -3, Mode.READ)
def hscan(client: Client, name: bytes, cursor: bytes, *words: bytes) -> Steps[Reply]:
    return scan_collection(client.keyspace, Kind.MAP, name, parse_scan(cursor, words, b"novalues"))


@COMMANDS.add("hrandfield", -2, Mode.READ)
def hrandfield(client: Client, name: bytes, count: bytes | None = None, *words: bytes) -> Steps[Reply]:
    has_values = bool(words)
    number = 1 if count is None else parse_sample_size(count, has_values=has_values)
    if [word.lower() for word in words] not in ([], [b"withvalues"]):
        raise CommandError(SYNTAX)
    items = yield from hgetall(client, name, has_values=has_values)
    fields = yield from draw(client.keyspace, items, number)
    if count is None:
        return fields[0] if fields else None
    if not has_values:
        return fields
    pairs = [[field, items[field]] for field in fields]
    return pairs if client.protocol == 3 else [part for pair in pairs for part in pair]


def _open(client: Client, name: bytes, act: Act = Act.READ) -> Steps[Key]:
    return collections.open_collection(client.keyspace, Kind.MAP, name, act)
