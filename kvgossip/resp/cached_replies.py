"""Runs Redis read commands through the node's read cache, which holds their encoded replies.

The cache key is the command as a client sends it, after a prefix for the protocol version and the database.
This lets ``find_replies`` serve most hits without parsing. Errors are never cached.

The same keys rarely recur in the same order, so ``MGET a b`` is cached as ``MGET a`` and ``MGET b``.
"""

import re
from typing import cast

from kvgossip.model.database_names import DATABASE_COUNT
from kvgossip.model.ids import name_of
from kvgossip.resp.client_state import RedisClient, RedisCommand, as_steps
from kvgossip.resp.replies import EncodedReply, Reply, encode
from kvgossip.runtime.read_cache import VALUE_BYTES_MAX, CachedResponse
from kvgossip.service import cached_reads
from kvgossip.service.cached_reads import accept_hit
from kvgossip.service.keyspace.keyspace import BYTES_PER_COST, ITEM_BYTES, RESERVATION_STEP_BYTES, Steps
from kvgossip.service.keyspace.naming import string_key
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

CACHE_KEY_PREFIXES = {
    protocol: [b"RESP%d/%d " % (protocol, database) for database in range(DATABASE_COUNT)]
    for protocol in (2, 3)
}
ARRAY_OF_ONE = b"*1\r\n"
"""The header that precedes the value in the reply to an MGET of one key."""


_MGET_START = re.compile(rb"\*([0-9]{1,3})\r\n\$4\r\n(MGET|mget)\r\n\$")
"""An MGET up to the length of its first key."""


# -- parsed commands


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
        keyspace.rows, keyspace.caller.recorder = client.node.replica.rows, None
    if keyspace.result.size_bytes - bytes_before > VALUE_BYTES_MAX + ITEM_BYTES:
        return reply
    if isinstance(reply, bytes) and len(reply) > VALUE_BYTES_MAX:
        return reply
    encoded = encode(reply, client.protocol)
    names = tuple([name_of(string_key(keyspace, name)) for name in command.keys_in(arguments)])
    recorder.store(cache_key, CachedResponse(names, encoded, command_name=command.name))
    return EncodedReply(encoded, encoded)


# -- unparsed input


def find_replies(client: RedisClient, data: bytes) -> tuple[bytes, int] | None:
    """Return the replies to unparsed input and their number, if all of them are cached.

    The input of a client that sends one command at a time is looked up as it is. Two other forms are first
    split into pieces. With spaces for CRLF::

        input                              commands looked up
        *2 $3 GET $1 a *2 $3 GET $1 b      *2 $3 GET $1 a     and   *2 $3 GET $1 b      (split at each *)
        *3 $4 MGET $1 a $1 b               *2 $4 MGET $1 a    and   *2 $4 MGET $1 b     (split at each $)

    Splitting needs no parser: if it cuts through an argument, the pieces are not in the cache. To save a
    call, ``accept_hit`` is skipped where it has no permissions or TTLs to check.
    """
    node, caller = client.node, client.keyspace.caller
    prefix = CACHE_KEY_PREFIXES[client.protocol][client.keyspace.database]
    cached = node.read_cache.find(prefix + data)
    if cached is None:
        if not data.startswith(b"*"):
            return None
        return (
            _find_several_commands(client, prefix, data)
            if b"\r\n*" in data
            else _find_mget(client, prefix, data)
        )
    if (caller.permit.is_restricted or cached.valid_period_ms) and not accept_hit(caller, cached):
        return None
    cached.is_used = True  # protects it from eviction
    node.read_cache.hit_count += 1
    client.last_command = cached.command_name
    node.measures.redis_commands[client.last_command] += 1
    return cached.encoded, 1


def _find_several_commands(client: RedisClient, prefix: bytes, data: bytes) -> tuple[bytes, int] | None:
    hits = _find_all(client, prefix + b"*", data[1:].split(b"*"))
    if hits is None:
        return None
    names = [cached.command_name for cached in hits]
    for name in set(names):
        client.node.measures.redis_commands[name] += names.count(name)
    client.last_command = names[-1]
    return b"".join([cached.encoded for cached in hits]), len(hits)


def _find_mget(client: RedisClient, prefix: bytes, data: bytes) -> tuple[bytes, int] | None:
    start = _MGET_START.match(data)
    if start is None:
        return None
    argument_count, name = int(start[1]), start[2]
    encoded_keys = data[start.end() :].split(b"$")
    if argument_count != 1 + len(encoded_keys) or argument_count > ARGUMENTS_MAX:
        return None
    hits = _find_all(client, b"%b*2\r\n$4\r\n%b\r\n$" % (prefix, name), encoded_keys)
    if hits is None:
        return None
    client.last_command = "mget"
    client.node.measures.redis_commands["mget"] += 1
    items = [cached.encoded.removeprefix(ARRAY_OF_ONE) for cached in hits]
    return b"*%d\r\n%b" % (len(items), b"".join(items)), 1


def _find_all(client: RedisClient, prefix: bytes, pieces: list[bytes]) -> list[CachedResponse] | None:
    """Look up each piece after ``prefix``. Return None unless all are valid hits, and small in total."""
    cache, caller = client.node.read_cache, client.keyspace.caller
    find, is_restricted, hits = cache.find, caller.permit.is_restricted, []
    reply_bytes = 0
    for piece in pieces:
        cached = find(prefix + piece)
        if cached is None or ((is_restricted or cached.valid_period_ms) and not accept_hit(caller, cached)):
            return None
        cached.is_used = True
        hits.append(cached)
        reply_bytes += len(cached.encoded)
    if reply_bytes > RESERVATION_STEP_BYTES:
        return None  # so large a reply must reserve memory, for which only a parsed command can wait
    cache.hit_count += len(hits)
    return hits
