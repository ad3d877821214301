"""Commands for keys of any type: deletion, expiry, listing and copying.

There is no rollback, so the checks of permissions and of an incomplete node come before the first write.
"""

from collections.abc import Sequence
from functools import partial

from kvgossip.model.database_names import DatabaseKey
from kvgossip.model.ids import Kind, kind_of
from kvgossip.replica.reads.view import View
from kvgossip.resp.arguments import (
    SYNTAX_ERROR,
    expiry_ms,
    is_integer,
    literal_prefix,
    metered_glob,
    parse_database,
)
from kvgossip.resp.client_state import (
    ALL_KEYS,
    NO_KEYS,
    CommandMode,
    CommandTable,
    RedisClient,
)
from kvgossip.resp.commands.scanning import COUNT_MAX, parse_scan
from kvgossip.resp.replies import OK, CommandError, Reply, format_argument, status
from kvgossip.resp.unsupported import record_disabled, unknown_subcommand
from kvgossip.service.keyspace import databases, generic, listing
from kvgossip.service.keyspace.fingerprint import read_fingerprint
from kvgossip.service.keyspace.key_types import look_up, require_no_collection
from kvgossip.service.keyspace.keyspace import Keyspace, Steps
from kvgossip.service.keyspace.naming import available_databases, require_writable

COMMANDS = CommandTable()
_TYPE_NAMES = {None: "none", Kind.KV: "string", Kind.MAP: "hash", Kind.SET: "set"}
_TWO_KEYS = (1, 2, 1)
_KEY_AFTER_SUBCOMMAND = (2, 2, 1)
_TTL_OF_MISSING_KEY = -2
_TTL_OF_PERSISTENT_KEY = -1


@COMMANDS.add("unlink", -2, CommandMode.WRITE, ALL_KEYS)
@COMMANDS.add("del", -2, CommandMode.WRITE, ALL_KEYS)
def delete(client: RedisClient, *keys: bytes) -> Steps[Reply]:
    return generic.delete_many(client.keyspace, keys)


@COMMANDS.add("touch", -2, CommandMode.READ, ALL_KEYS)
@COMMANDS.add("exists", -2, CommandMode.READ, ALL_KEYS)
def exists(client: RedisClient, *keys: bytes) -> Steps[Reply]:
    count = 0
    for name in keys:
        kind, _ = yield from look_up(client.keyspace, name)
        if kind is not None:
            count += 1
        yield
    return count


@COMMANDS.add("type", 2, CommandMode.READ)
def type_(client: RedisClient, name: bytes) -> Steps[Reply]:
    kind, _ = yield from look_up(client.keyspace, name)
    return status(_TYPE_NAMES[kind])


def _expire(command: str, client: RedisClient, name: bytes, time: bytes, *arguments: bytes) -> Steps[Reply]:
    """Run EXPIRE or a variant. The prefix ``p`` means milliseconds, and the suffix ``at`` a Unix time."""
    keyspace = client.keyspace
    options = _parse_expire_options(arguments) if arguments else ()
    unit_ms = 1 if command.startswith("p") else 1_000
    since_ms = 0 if command.endswith("at") else keyspace.wall_ms
    expires_ms = expiry_ms(time, command, unit_ms=unit_ms, since_ms=since_ms, must_be_positive=False)
    require_writable(keyspace, [name])
    existing = yield from generic.find(keyspace, name, needs_ttl=bool(options))
    if existing is None:
        if expires_ms <= keyspace.wall_ms and not options:  # like DEL, it covers writes that have not arrived
            yield from generic.delete(keyspace, name)
        return 0
    old_ms = existing.expires_ms
    has_ttl = old_ms > 0
    for option in options:
        if option == b"gt":
            holds = has_ttl and expires_ms > old_ms
        elif option == b"lt":
            holds = not has_ttl or expires_ms < old_ms
        else:
            holds = has_ttl == (option == b"xx")
        if not holds:
            return 0
    yield from generic.expire(keyspace, existing.key, expires_ms)
    if expires_ms <= keyspace.wall_ms:
        client.server.expired_count += 1
    return 1


def _parse_expire_options(arguments: Sequence[bytes]) -> set[bytes]:
    for argument in arguments:
        if argument.lower() not in (b"nx", b"xx", b"gt", b"lt"):
            raise CommandError(f"ERR Unsupported option {format_argument(argument)}")
    options = {argument.lower() for argument in arguments}
    if b"nx" in options and len(options) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"gt", b"lt"} <= options:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return options


def _ttl(command: str, client: RedisClient, name: bytes) -> Steps[Reply]:
    """Run TTL or a variant. The prefix ``p`` means milliseconds, and ``expiretime`` a Unix time."""
    existing = yield from generic.find(client.keyspace, name)
    if existing is None:
        return _TTL_OF_MISSING_KEY
    if not existing.expires_ms:
        return _TTL_OF_PERSISTENT_KEY
    time_ms = existing.expires_ms
    if command.endswith("ttl"):
        time_ms -= client.keyspace.wall_ms
    return time_ms if command.startswith("p") else (time_ms + 500) // 1_000


for _name in ("expire", "pexpire", "expireat", "pexpireat"):
    COMMANDS.add(_name, -3, CommandMode.WRITE)(partial(_expire, _name))
for _name in ("ttl", "pttl", "expiretime", "pexpiretime"):
    COMMANDS.add(_name, 2, CommandMode.READ)(partial(_ttl, _name))


@COMMANDS.add("persist", 2, CommandMode.WRITE)
def persist(client: RedisClient, name: bytes) -> Steps[Reply]:
    require_writable(client.keyspace, [name])
    existing = yield from generic.find(client.keyspace, name)
    if existing is None or not existing.expires_ms:
        return 0
    generic.persist(client.keyspace, existing.key)
    return 1


@COMMANDS.add("keys", 2, CommandMode.READ, NO_KEYS)
def keys_(client: RedisClient, pattern: bytes) -> Steps[Reply]:
    _, matched = yield from _list_keys(client, pattern, type_name=None, cursor=0, count=None)
    return matched


@COMMANDS.add("scan", -2, CommandMode.READ, NO_KEYS)
def scan(client: RedisClient, cursor: bytes, *arguments: bytes) -> Steps[Reply]:
    options = yield from parse_scan(cursor, arguments, b"type")
    # Keys are stored in order, so a scan with a prefix reads only that range and can use the largest page.
    count = COUNT_MAX if literal_prefix(options.pattern) else options.page_size
    next_cursor, matched = yield from _list_keys(
        client, options.pattern, options.extra_operand, options.cursor, count
    )
    return [b"%d" % next_cursor, matched]


@COMMANDS.add("dbsize", 1, CommandMode.READ, NO_KEYS)
def dbsize(client: RedisClient) -> Steps[Reply]:
    return (yield from listing.count_names(client.keyspace))


@COMMANDS.add("randomkey", 1, CommandMode.READ, NO_KEYS)
def randomkey(client: RedisClient) -> Steps[Reply]:
    return (yield from listing.random_name(client.keyspace))


def _rename(replaces: bool, client: RedisClient, old: bytes, new: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    require_writable(keyspace, (old, new))
    source = yield from generic.find(keyspace, old)
    if source is None:
        raise CommandError("ERR no such key")
    if old == new:
        return OK if replaces else 0
    if not replaces and (yield from generic.find(keyspace, new, needs_ttl=False)):
        return 0
    if keyspace.is_incomplete:
        yield from require_no_collection(keyspace, old)
    yield from generic.copy(keyspace, source, new)
    yield from generic.delete(keyspace, old)
    return OK if replaces else 1


COMMANDS.add("rename", 3, CommandMode.WRITE, _TWO_KEYS)(partial(_rename, True))
COMMANDS.add("renamenx", 3, CommandMode.WRITE, _TWO_KEYS)(partial(_rename, False))


def parse_copy_options(arguments: Sequence[bytes], selected: int) -> tuple[int, bool]:
    """Parse ``[DB number] [REPLACE]``. Return the target database, and whether to replace a key."""
    database, replaces = selected, False
    remaining = iter(arguments)
    for argument in map(bytes.lower, remaining):
        if argument == b"replace":
            replaces = True
        elif argument == b"db" and (number := next(remaining, None)) is not None:
            database = parse_database(number)
        else:
            raise CommandError(SYNTAX_ERROR)
    return database, replaces


@COMMANDS.add("copy", -3, CommandMode.WRITE, _TWO_KEYS)
def copy(client: RedisClient, old: bytes, new: bytes, *arguments: bytes) -> Steps[Reply]:
    database, replaces = parse_copy_options(arguments, client.keyspace.database)
    is_copied = yield from _copy(client.keyspace, old, DatabaseKey(database, new), replaces=replaces)
    return int(is_copied)


@COMMANDS.add("move", 3, CommandMode.WRITE)
def move(client: RedisClient, name: bytes, database: bytes) -> Steps[Reply]:
    keyspace = client.keyspace
    target = DatabaseKey(parse_database(database), name)
    require_writable(keyspace, [name])
    is_copied = yield from _copy(keyspace, name, target, replaces=False)
    if is_copied:
        yield from generic.delete(keyspace, name)
    return int(is_copied)


def _copy(keyspace: Keyspace, name: bytes, target: DatabaseKey, *, replaces: bool) -> Steps[bool]:
    """Copy a key of the selected database. Return False if it is missing, or if the target is kept."""
    if target == (keyspace.database, name):
        raise CommandError("ERR source and destination objects are the same")
    with keyspace.using(target.database):
        require_writable(keyspace, [target.name])
    source = yield from generic.find(keyspace, name)
    if source is None:
        return False
    with keyspace.using(target.database):
        if not replaces and (yield from generic.find(keyspace, target.name, needs_ttl=False)):
            return False
        yield from generic.copy(keyspace, source, target.name)
    return True


@COMMANDS.add("object", -2, CommandMode.READ, _KEY_AFTER_SUBCOMMAND)
def object_(client: RedisClient, subcommand: bytes, *keys: bytes) -> Steps[Reply]:
    attribute = subcommand.lower()
    if attribute not in (b"encoding", b"idletime", b"refcount") or len(keys) != 1:
        raise unknown_subcommand(client, "object", subcommand)
    kind, value = yield from look_up(client.keyspace, keys[0])
    if kind is None:
        return None
    if attribute == b"refcount":
        return 1
    if attribute == b"idletime":
        return 0
    if value is None:  # a hash or set
        return b"hashtable"
    return b"int" if is_integer(value.body) else b"raw"


@COMMANDS.add("memory", -2, CommandMode.READ, _KEY_AFTER_SUBCOMMAND)
def memory(client: RedisClient, subcommand: bytes, *arguments: bytes) -> Steps[Reply]:
    if subcommand.lower() != b"usage" or len(arguments) not in (1, 3):
        raise unknown_subcommand(client, "memory", subcommand)
    return (yield from read_fingerprint(client.keyspace, arguments[0])).size or None


@COMMANDS.add("flushdb", -1, CommandMode.WRITE, NO_KEYS)
def flushdb(client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _flush(client, [client.keyspace.database], arguments)


@COMMANDS.add("flushall", -1, CommandMode.WRITE, NO_KEYS)
def flushall(client: RedisClient, *arguments: bytes) -> Steps[Reply]:
    return _flush(client, available_databases(client.keyspace), arguments)


def _flush(client: RedisClient, numbers: Sequence[int], arguments: Sequence[bytes]) -> Steps[Reply]:
    if [argument.lower() for argument in arguments] not in ([], [b"sync"], [b"async"]):
        raise CommandError(SYNTAX_ERROR)
    if 0 in numbers and not client.node.settings.redis_flush:
        record_disabled(client, "flush of database 0")
        raise CommandError(
            "ERR flushing database 0 is disabled, because it also deletes the keys of HTTP clients on all"
            " nodes; use FLUSHDB in databases 1 to 15, or start the node with --redis-flush"
        )
    yield from databases.flush(client.keyspace, numbers)
    return OK


def _list_keys(
    client: RedisClient, pattern: bytes, type_name: bytes | None, cursor: int, count: int | None
) -> Steps[tuple[int, list[bytes]]]:
    """Return the next cursor, and the names on this page that match the pattern and the type."""
    keyspace = client.keyspace
    matches = metered_glob(keyspace, pattern)
    matched: list[bytes] = []

    def visit(view: View, name: bytes) -> None:
        if matches(name) and (type_name is None or type_name == _TYPE_NAMES[kind_of(view.key)].encode()):
            keyspace.result.charge(len(name))
            matched.append(name)

    prefix = literal_prefix(pattern)
    next_cursor = yield from listing.list_names(keyspace, visit, prefix=prefix, cursor=cursor, count=count)
    return next_cursor, matched
