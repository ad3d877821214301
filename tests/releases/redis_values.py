"""Values that a release stores through its Redis port, and the replies that later versions must give."""

from redis import Redis

from kvgossip.lab.local_cluster import NodeProcess, free_addresses
from tests.waiting import DEADLINE_S

BINARY = bytes(range(256))
NOT_UTF_8 = b"\xff\x00name"
LOOKS_ESCAPED = "\ufffdname".encode()
"""Starts with the character that marks the stored form of a name that is not UTF-8."""
EXPIRES_MS = 4_102_444_800_000
"""The start of 2100, which is beyond the longest TTL of the HTTP API."""
FIELDS = {b"user": b"ada", NOT_UTF_8: BINARY, LOOKS_ESCAPED: b""}
STRINGS = {"redis:text": b"hello", "redis:binary": BINARY, "redis:empty": b""}
TYPES = ("counter", "set", "hash")


def redis_flags() -> tuple[str, str]:
    return "--redis-listen", free_addresses(1)[0]


def connect(node: NodeProcess, database: int = 0) -> Redis:
    """Connect to a node that was started with ``redis_flags``."""
    address = node.command[node.command.index("--redis-listen") + 1]
    return Redis.from_url(f"redis://{address}/{database}", socket_timeout=DEADLINE_S)


def write_redis_values(node: NodeProcess) -> None:
    with connect(node) as redis:
        redis.mset({**STRINGS, "redis:old name": b"moved", "redis:deleted": b"gone"})
        redis.set("redis:expires", b"in 2100", pxat=EXPIRES_MS)
        redis.incrby("redis:counter", 41)
        redis.incrbyfloat("redis:float", 1.5)
        redis.hset("redis:hash", mapping=FIELDS)
        redis.hincrby("redis:hash", "visits", 3)
        redis.pexpireat("redis:hash", EXPIRES_MS)
        redis.sadd("redis:set", *FIELDS, b"removed")
        redis.srem("redis:set", b"removed")
        redis.rename("redis:old name", "redis:renamed")
        redis.delete("redis:deleted")
        redis.hset("redis:retyped", "field", "replaced")
        redis.set("redis:retyped", b"a string")
        redis.pipeline(transaction=True).incr("redis:counter").set("redis:transaction", b"done").execute()


def check_redis_values(node: NodeProcess) -> None:
    strings = STRINGS | {
        "redis:expires": b"in 2100",
        "redis:counter": b"42",
        "redis:float": b"1.5",
        "redis:renamed": b"moved",
        "redis:retyped": b"a string",
        "redis:transaction": b"done",
    }
    types = dict.fromkeys(strings, b"string") | {"redis:hash": b"hash", "redis:set": b"set"}
    with connect(node) as redis:
        assert {key.decode(): redis.type(key) for key in redis.scan_iter("redis:*")} == types
        assert {key: redis.get(key) for key in strings} == strings
        assert redis.hgetall("redis:hash") == FIELDS | {b"visits": b"3"}
        assert set(redis.smembers("redis:set")) == set(FIELDS)
        assert redis.pexpiretime("redis:expires") == redis.pexpiretime("redis:hash") == EXPIRES_MS


def write_redis_databases(node: NodeProcess) -> None:
    with connect(node) as default, connect(node, 1) as first, connect(node, 15) as last:
        default.set(NOT_UTF_8, b"in database 0")
        first.mset({NOT_UTF_8: BINARY, "redis:text": b"in database 1", "moved": b"from database 1"})
        first.move("moved", 15)
        first.incrby("counter", 7)
        last.hset("hash", mapping=FIELDS)
        last.sadd(LOOKS_ESCAPED, *FIELDS)
        last.pexpireat("hash", EXPIRES_MS)
    with connect(node, 2) as flushed:
        flushed.set("flushed", b"gone")
        flushed.flushdb()


def check_redis_databases(node: NodeProcess) -> None:
    with connect(node) as default, connect(node, 1) as first, connect(node, 15) as last:
        assert default.get(NOT_UTF_8) == b"in database 0"
        strings = {key: first.get(key) for key in first.scan_iter()}
        assert strings == {NOT_UTF_8: BINARY, b"redis:text": b"in database 1", b"counter": b"7"}
        assert set(last.scan_iter()) == {b"moved", b"hash", LOOKS_ESCAPED}
        assert last.get("moved") == b"from database 1"
        assert (last.hgetall("hash"), last.pexpiretime("hash")) == (FIELDS, EXPIRES_MS)
        assert set(last.smembers(LOOKS_ESCAPED)) == set(FIELDS)
    with connect(node, 2) as flushed:
        assert flushed.dbsize() == 0


def add(node: NodeProcess, name: str, amount: int) -> None:
    """Add ``amount`` to a counter, to a set as a member, and to a hash field."""
    with connect(node) as redis:
        redis.incrby(f"{name}:counter", amount)
        redis.sadd(f"{name}:set", amount)
        redis.hincrby(f"{name}:hash", "field", amount)


def for_each_type(node: NodeProcess, command: str, name: str, *arguments: int) -> list[int]:
    with connect(node) as redis:
        return [redis.execute_command(command, f"{name}:{type_}", *arguments) for type_ in TYPES]


def renew(node: NodeProcess, name: str) -> None:
    assert all(for_each_type(node, "PEXPIREAT", name, EXPIRES_MS))
