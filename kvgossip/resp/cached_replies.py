"""Runs Redis read commands through the node's read cache, which holds their encoded replies.

The cache key is the command as a client sends it, after a prefix for the protocol version and the database.
This lets ``resp/cache_shortcut.py`` serve most hits without parsing.

The first ``GET a`` is only noted as a miss. A second one soon afterwards makes the command *hot*: it then
runs with a ``ReadRecorder``, which notes the rows that it reads, and its reply is cached until one of them
changes. Errors are never cached.

The same keys rarely recur in the same order, so ``MGET a b`` is cached as ``MGET a`` and ``MGET b``.

A function that returns ``Steps`` is a generator, which yields wherever it may be paused for other clients.
"""

from typing import cast

from kvgossip.model.database_names import DATABASE_COUNT
from kvgossip.model.ids import name_of
from kvgossip.resp.client_state import RedisClient, RedisCommand, as_steps
from kvgossip.resp.replies import EncodedReply, Reply, encode
from kvgossip.runtime.read_cache import VALUE_BYTES_MAX, CachedResponse
from kvgossip.service import cached_reads
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, Steps
from kvgossip.service.keyspace.naming import string_key
from kvgossip.service.keyspace.result_budget import ITEM_BYTES
from kvgossip.service.read_recorder import ReadRecorder

CACHEABLE_COMMANDS = frozenset(
    {
        *("get", "mget", "strlen", "getrange", "substr", "exists", "type"),
        *("hget", "hmget", "hexists", "hstrlen", "hlen", "hgetall", "hkeys", "hvals"),
        *("sismember", "smismember", "scard", "smembers"),
    }
)
"""Their replies depend only on the live values of their keys. Those of TTL or SRANDMEMBER do not."""
REQUEST_BYTES_MAX = 4 << 10
ARGUMENTS_MAX = 200
"""Larger commands bypass the cache."""

CACHE_KEY_PREFIXES = {
    protocol: [b"RESP%d/%d " % (protocol, database) for database in range(DATABASE_COUNT)]
    for protocol in (2, 3)
}
ARRAY_OF_ONE = b"*1\r\n"
"""The header that precedes the value in the reply to an MGET of one key."""


def execute(client: RedisClient, command: RedisCommand, arguments: list[bytes]) -> Reply | Steps[Reply]:
    """Run one of ``CACHEABLE_COMMANDS`` through the cache. It must not be part of a transaction."""
    is_small = len(arguments) <= ARGUMENTS_MAX and sum(map(len, arguments)) <= REQUEST_BYTES_MAX
    # The task that sends keyspace notifications reads through this client's ``Caller`` too, so its reads
    # would be recorded as those of the command.
    if is_small and client.keyspace_notifier is None:
        if command.name == "mget" and len(arguments) > 2:
            return _execute_mget(client, command, arguments)
        cache_key = _cache_key_of(client, arguments)
        if (reply := _find_reply(client, cache_key)) is not None:
            return reply
        is_hot = client.node.read_cache.record_miss(cache_key)
        if is_hot:
            return _run_and_store(client, command, arguments, cache_key)
    return cast("Reply | Steps[Reply]", command.handler(client, *arguments[1:]))


def _cache_key_of(client: RedisClient, arguments: list[bytes]) -> bytes:
    prefix = CACHE_KEY_PREFIXES[client.protocol][client.keyspace.database]
    encoded = [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments]
    return b"%b*%d\r\n%b" % (prefix, len(arguments), b"".join(encoded))


def _find_reply(client: RedisClient, cache_key: bytes) -> EncodedReply | None:
    """Return a cached reply, and count it toward the client's limits on work and on reply size."""
    keyspace = client.keyspace
    cached = cached_reads.find(keyspace.caller, cache_key)
    if cached is None:
        return None
    keyspace.cost += 1 + len(cached.encoded) // BYTES_PER_COST
    keyspace.result.charge(len(cached.encoded))
    return EncodedReply(cached.encoded, cached.encoded)


def _execute_mget(client: RedisClient, command: RedisCommand, arguments: list[bytes]) -> Steps[Reply]:
    """Run an MGET key by key, unless most of its keys are cold."""
    name, *keys = arguments
    hot_keys = client.node.read_cache.record_misses(keys)
    if len(hot_keys) < len(set(keys)) / 2:
        return (yield from as_steps(command.handler(client, *keys)))
    items: list[Reply] = []
    for key in keys:
        cache_key = _cache_key_of(client, [name, key])
        reply: Reply = _find_reply(client, cache_key)
        if reply is None:
            reply = yield from _run_and_store(client, command, [name, key], cache_key)
        if isinstance(reply, EncodedReply):
            item = encode(reply, client.protocol).removeprefix(ARRAY_OF_ONE)
            items.append(EncodedReply(item, item))
        else:  # the value was too large to cache
            assert isinstance(reply, list)
            items += reply
    return items


def _run_and_store(
    client: RedisClient, command: RedisCommand, arguments: list[bytes], cache_key: bytes
) -> Steps[Reply]:
    """Run a command while recording its reads, and cache its reply unless that is large."""
    keyspace = client.keyspace
    recorder = ReadRecorder(client.node, keyspace.wall_ms)
    bytes_before = keyspace.result.size_bytes
    keyspace.rows = keyspace.caller.recorder = recorder
    try:
        reply = yield from as_steps(command.handler(client, *arguments[1:]))
    finally:
        keyspace.rows, keyspace.caller.recorder = client.node.replica, None
    if keyspace.result.size_bytes - bytes_before > VALUE_BYTES_MAX + ITEM_BYTES:
        return reply
    if isinstance(reply, bytes) and len(reply) > VALUE_BYTES_MAX:
        return reply
    encoded = encode(reply, client.protocol)
    names = tuple([name_of(string_key(keyspace, name)) for name in command.keys_in(arguments)])
    recorder.store(cache_key, CachedResponse(names, encoded, command_name=command.name))
    return EncodedReply(encoded, encoded)
