"""Sets."""

from collections.abc import Callable, Sequence
from functools import partial

from kvgossip.model.ids import Key, Kind
from kvgossip.model.permissions import Act
from kvgossip.resp.arguments import SYNTAX, integer
from kvgossip.resp.client_state import ALL_KEYS, NO_KEYS, Client, Commands, Mode
from kvgossip.resp.commands.scanning import draw, parse_sample_size, parse_scan, scan_collection
from kvgossip.resp.replies import CommandError, Members, Reply
from kvgossip.service.keyspace import collections
from kvgossip.service.keyspace.keyspace import Steps

COMMANDS = Commands()
_BAD_KEY_COUNT = "ERR numkeys should be greater than 0"
_BAD_LIMIT = "ERR LIMIT can't be negative"


@COMMANDS.add("sadd", -3, Mode.WRITE)
def sadd(client: Client, name: bytes, *members: bytes) -> Steps[Reply]:
    whole = yield from _open(client, name, Act.WRITE)
    return (yield from collections.put(client.keyspace, whole, dict.fromkeys(members, b"")))


@COMMANDS.add("srem", -3, Mode.WRITE)
def srem(client: Client, name: bytes, *members: bytes) -> Steps[Reply]:
    return (
        yield from collections.remove(client.keyspace, (yield from _open(client, name, Act.WRITE)), members)
    )


@COMMANDS.add("smismember", -3, Mode.READ)
def smismember(client: Client, name: bytes, *members: bytes) -> Steps[list[int]]:
    found = yield from collections.get_many(client.keyspace, (yield from _open(client, name)), members)
    return [int(body is not None) for body in found]


@COMMANDS.add("sismember", 3, Mode.READ)
def sismember(client: Client, name: bytes, member: bytes) -> Steps[Reply]:
    return (yield from smismember(client, name, member))[0]


@COMMANDS.add("scard", 2, Mode.READ)
def scard(client: Client, name: bytes) -> Steps[Reply]:
    return (yield from collections.count(client.keyspace, (yield from _open(client, name))))


@COMMANDS.add("smembers", 2, Mode.READ)
def smembers(client: Client, name: bytes) -> Steps[Reply]:
    return Members((yield from _read(client, name)))


@COMMANDS.add("sscan", -3, Mode.READ)
def sscan(client: Client, name: bytes, cursor: bytes, *words: bytes) -> Steps[Reply]:
    return scan_collection(client.keyspace, Kind.SET, name, parse_scan(cursor, words))


@COMMANDS.add("srandmember", -2, Mode.READ)
def srandmember(client: Client, name: bytes, *count: bytes) -> Steps[Reply]:
    if len(count) > 1:
        raise CommandError(SYNTAX)
    number = parse_sample_size(count[0]) if count else 1
    members = yield from draw(client.keyspace, (yield from _read(client, name)), number)
    return members if count else members[0] if members else None


def _combine(
    update: Callable[[set[bytes], dict[bytes, bytes]], None], client: Client, *names: bytes
) -> Steps[Members]:
    members = set((yield from _read(client, names[0])))
    for name in names[1:]:
        update(members, (yield from _read(client, name)))
    return Members(members)


COMMANDS.add("sinter", -2, Mode.READ, ALL_KEYS)(partial(_combine, set.intersection_update))
COMMANDS.add("sunion", -2, Mode.READ, ALL_KEYS)(partial(_combine, set.update))
COMMANDS.add("sdiff", -2, Mode.READ, ALL_KEYS)(partial(_combine, set.difference_update))


@COMMANDS.add("sintercard", -3, Mode.READ, NO_KEYS)
def sintercard(client: Client, key_count: bytes, *words: bytes) -> Steps[Reply]:
    count = integer(key_count, _BAD_KEY_COUNT)
    if count < 1:
        raise CommandError(_BAD_KEY_COUNT)
    if count > len(words):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit = _parse_limit(words[count:])
    size = len((yield from _combine(set.intersection_update, client, *words[:count])))
    return min(size, limit or size)


def _parse_limit(words: Sequence[bytes]) -> int:
    limit, left = 0, iter(words)
    for word in left:
        if word.lower() != b"limit" or (operand := next(left, None)) is None:
            raise CommandError(SYNTAX)
        if (limit := integer(operand, _BAD_LIMIT)) < 0:
            raise CommandError(_BAD_LIMIT)
    return limit


def _open(client: Client, name: bytes, act: Act = Act.READ) -> Steps[Key]:
    return collections.open_collection(client.keyspace, Kind.SET, name, act)


def _read(client: Client, name: bytes) -> Steps[dict[bytes, bytes]]:
    return (yield from collections.get_all(client.keyspace, (yield from _open(client, name))))
