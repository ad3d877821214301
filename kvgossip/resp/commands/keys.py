"""Commands for keys of any type: deletion, expiry, listing and copying."""

from functools import partial

from kvgossip.model.ids import Kind
from kvgossip.resp.arguments import SYNTAX, expiry_ms, integer, is_integer, literal_prefix, matcher
from kvgossip.resp.client_state import ALL_KEYS, NO_KEYS, Client, Commands, Mode, unknown_subcommand
from kvgossip.resp.commands.scanning import COUNT_MAX, parse_scan
from kvgossip.resp.replies import OK, CommandError, Reply, shown, status
from kvgossip.service.keyspace import generic as names
from kvgossip.service.keyspace import listing
from kvgossip.service.keyspace.keyspace import Steps

COMMANDS = Commands()
ONLY_DATABASE_0 = "ERR DB index is out of range: use database 0 and a key prefix"
_TYPE_NAMES = {None: "none", Kind.KV: "string", Kind.MAP: "hash", Kind.SET: "set"}
_TWO_KEYS = (1, 2, 1)


@COMMANDS.add("unlink", -2, Mode.WRITE, ALL_KEYS)
@COMMANDS.add("del", -2, Mode.WRITE, ALL_KEYS)
def delete(client: Client, *keys: bytes) -> Steps[Reply]:
    client.keyspace.demand_write(keys)
    yield from client.keyspace.demand_known(map(client.keyspace.key_of, keys))
    deleted = 0
    for name in dict.fromkeys(keys):
        deleted += yield from names.delete(client.keyspace, name)
        yield
    return deleted


@COMMANDS.add("touch", -2, Mode.READ, ALL_KEYS)
@COMMANDS.add("exists", -2, Mode.READ, ALL_KEYS)
def exists(client: Client, *keys: bytes) -> Steps[Reply]:
    found = 0
    for name in keys:
        found += (yield from client.keyspace.look_up(name))[0] is not None
        yield
    return found


@COMMANDS.add("type", 2, Mode.READ)
def type_(client: Client, name: bytes) -> Steps[Reply]:
    return status(_TYPE_NAMES[(yield from client.keyspace.look_up(name))[0]])


def _expire(command: str, client: Client, name: bytes, time: bytes, *words: bytes) -> Steps[Reply]:
    keyspace, options = client.keyspace, {word.lower() for word in words}
    for word in words:
        if word.lower() not in (b"nx", b"xx", b"gt", b"lt"):
            raise CommandError(f"ERR Unsupported option {shown(word)}")
    if b"nx" in options and len(options) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"gt", b"lt"} <= options:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    unit_ms, since_ms = 1 if command[0] == "p" else 1_000, 0 if command.endswith("at") else keyspace.wall_ms
    at_ms = expiry_ms(time, command, unit_ms=unit_ms, since_ms=since_ms, must_be_positive=False)
    keyspace.demand_write([name])
    found = yield from names.find(keyspace, name)
    if found is None:
        return 0
    old_ms = found.expires_ms
    holds = {b"nx": not old_ms, b"xx": old_ms, b"gt": 0 < old_ms < at_ms, b"lt": not old_ms or at_ms < old_ms}
    if not all(holds[option] for option in options):
        return 0
    yield from names.expire(keyspace, found.key, at_ms)
    client.port.expired_count += at_ms <= keyspace.wall_ms
    return 1


def _ttl(command: str, client: Client, name: bytes) -> Steps[Reply]:
    found = yield from names.find(client.keyspace, name)
    if found is None or not found.expires_ms:
        return -2 if found is None else -1
    time_ms = found.expires_ms - (client.keyspace.wall_ms if command.endswith("ttl") else 0)
    return time_ms if command[0] == "p" else (time_ms + 500) // 1_000


for _name in ("expire", "pexpire", "expireat", "pexpireat"):
    COMMANDS.add(_name, -3, Mode.WRITE)(partial(_expire, _name))
for _name in ("ttl", "pttl", "expiretime", "pexpiretime"):
    COMMANDS.add(_name, 2, Mode.READ)(partial(_ttl, _name))


@COMMANDS.add("persist", 2, Mode.WRITE)
def persist(client: Client, name: bytes) -> Steps[Reply]:
    client.keyspace.demand_write([name])
    found = yield from names.find(client.keyspace, name)
    if found is None or not found.expires_ms:
        return 0
    names.persist(client.keyspace, found.key)
    return 1


@COMMANDS.add("keys", 2, Mode.READ, NO_KEYS)
def keys_(client: Client, pattern: bytes) -> Steps[Reply]:
    return (yield from _list(client, pattern, None, 0, None))[1]


@COMMANDS.add("scan", -2, Mode.READ, NO_KEYS)
def scan(client: Client, cursor: bytes, *words: bytes) -> Steps[Reply]:
    options = parse_scan(cursor, words, b"type")
    count = COUNT_MAX if literal_prefix(options.pattern) else options.page_size
    next_cursor, found = yield from _list(client, options.pattern, options.own, options.cursor, count)
    return [b"%d" % next_cursor, found]


@COMMANDS.add("dbsize", 1, Mode.READ, NO_KEYS)
def dbsize(client: Client) -> Steps[Reply]:
    return (yield from listing.count_names(client.keyspace))


@COMMANDS.add("randomkey", 1, Mode.READ, NO_KEYS)
def randomkey(client: Client) -> Steps[Reply]:
    return (yield from listing.pick_name(client.keyspace))


def _rename(replaces: bool, client: Client, old: bytes, new: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    keyspace.demand_write((old, new))
    source = yield from names.find(keyspace, old)
    if source is None:
        raise CommandError("ERR no such key")
    if old == new or (not replaces and (yield from names.find(keyspace, new))):
        return OK if replaces else 0
    yield from names.copy(keyspace, source, new)
    yield from names.delete(keyspace, old)
    return OK if replaces else 1


COMMANDS.add("rename", 3, Mode.WRITE, _TWO_KEYS)(partial(_rename, True))
COMMANDS.add("renamenx", 3, Mode.WRITE, _TWO_KEYS)(partial(_rename, False))


@COMMANDS.add("copy", -3, Mode.WRITE, _TWO_KEYS)
def copy(client: Client, old: bytes, new: bytes, *words: bytes) -> Steps[Reply]:
    keyspace, replaces, left = client.keyspace, False, iter(words)
    for word in map(bytes.lower, left):
        if word == b"replace":
            replaces = True
        elif word != b"db" or (database := next(left, None)) is None:
            raise CommandError(SYNTAX)
        elif integer(database):
            raise CommandError(ONLY_DATABASE_0)
    if old == new:
        raise CommandError("ERR source and destination objects are the same")
    keyspace.demand_write([new])
    source = yield from names.find(keyspace, old)
    if source is None or (not replaces and (yield from names.find(keyspace, new))):
        return 0
    yield from names.copy(keyspace, source, new)
    return 1


@COMMANDS.add("object", -2, Mode.READ, (2, 2, 1))
def object_(client: Client, subcommand: bytes, *keys: bytes) -> Steps[Reply]:
    asked = subcommand.lower()
    if asked not in (b"encoding", b"idletime", b"refcount") or len(keys) != 1:
        raise unknown_subcommand("object", subcommand)
    kind, value = yield from client.keyspace.look_up(keys[0])
    if kind is None or asked != b"encoding":
        return None if kind is None else int(asked == b"refcount")
    return b"hashtable" if value is None else b"int" if is_integer(value.body) else b"raw"


@COMMANDS.add("memory", -2, Mode.READ, (2, 2, 1))
def memory(client: Client, subcommand: bytes, *words: bytes) -> Steps[Reply]:
    if subcommand.lower() != b"usage" or len(words) not in (1, 3):
        raise unknown_subcommand("memory", subcommand)
    return (yield from names.read_state(client.keyspace, words[0])).size or None


@COMMANDS.add("flushall", -1, Mode.WRITE, NO_KEYS)
@COMMANDS.add("flushdb", -1, Mode.WRITE, NO_KEYS)
def flush(client: Client, *words: bytes) -> Steps[Reply]:
    if [word.lower() for word in words] not in ([], [b"sync"], [b"async"]):
        raise CommandError(SYNTAX)
    if not client.node.settings.redis_flush:
        raise CommandError(
            "ERR FLUSHDB and FLUSHALL are disabled, because they delete all keys on all nodes; start the node"
            " with --redis-flush to allow them"
        )
    yield from names.flush(client.keyspace)
    return OK


def _list(
    client: Client, pattern: bytes, type_name: bytes | None, cursor: int, count: int | None
) -> Steps[tuple[int, list[bytes]]]:
    keyspace, matches, found = client.keyspace, matcher(pattern), list[bytes]()

    def visit(kind: Kind, name: bytes) -> None:
        keyspace.cost += len(pattern) * len(name) >> 12
        if matches(name) and (type_name is None or type_name == _TYPE_NAMES[kind].encode()):
            keyspace.collect(len(name))
            found.append(name)

    prefix = literal_prefix(pattern)
    return (yield from listing.list_names(keyspace, visit, prefix=prefix, cursor=cursor, count=count)), found
