"""Caches the replies to frequent read commands, and serves them without parsing the commands.

A reply is cached under the bytes of its command, after a tag for the protocol version and the database. If
the input consists of cached commands, ``find_replies`` answers it at once. Otherwise the pipeline parses it
and calls ``execute``, which fills the cache. Errors are never cached.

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

_TAGS = {
    protocol: [b"RESP%d/%d " % (protocol, database) for database in range(DATABASE_COUNT)]
    for protocol in (2, 3)
}
_MGET_HEAD = re.compile(rb"\*([0-9]{1,3})\r\n\$4\r\n(MGET|mget)\r\n\$")
"""An MGET up to the length of its first key."""
_ARRAY_OF_ONE = b"*1\r\n"


def find_replies(client: RedisClient, data: bytes) -> bytes | None:
    """Return the replies to unparsed input, if all of them are cached.

    Splitting the input needs no parser: if it cuts through an argument, the pieces are not in the cache.
    """
    node, caller = client.node, client.keyspace.caller
    tag = _TAGS[client.protocol][client.keyspace.database]
    cached = node.read_cache.find(tag + data)
    if cached is None:
        if not data.startswith(b"*"):
            return None
        return _find_pipeline(client, tag, data) if b"\r\n*" in data else _find_mget(client, tag, data)
    if (caller.permit.is_restricted or cached.valid_period_ms) and not accept_hit(caller, cached):
        return None
    cached.is_used = True
    node.read_cache.hit_count += 1
    client.last_command = cached.command_name
    node.measures.redis_commands[client.last_command] += 1
    return cached.encoded


def execute(client: RedisClient, command: RedisCommand, arguments: list[bytes]) -> Reply | Steps[Reply]:
    """Run one of ``CACHEABLE_COMMANDS`` through the cache. It must not be part of a transaction."""
    is_small = len(arguments) <= ARGUMENTS_MAX and sum(map(len, arguments)) <= REQUEST_BYTES_MAX
    if is_small and client.notifier is None:  # a notifier shares the caller, and would share its recorder
        if command.name == "mget" and len(arguments) > 2:
            return _execute_mget(client, command, arguments)
        request = _request_of(client, arguments)
        if (reply := _find_reply(client, request)) is not None:
            return reply
        if client.node.read_cache.record_miss(request):
            return _run_and_store(client, command, arguments, request)
    return cast("Reply | Steps[Reply]", command.handler(client, *arguments[1:]))


# -- unparsed input


def _find_pipeline(client: RedisClient, tag: bytes, data: bytes) -> bytes | None:
    hits = _find_all(client, tag + b"*", data[1:].split(b"*"))
    if hits is None:
        return None
    names = [cached.command_name for cached in hits]
    for name in set(names):
        client.node.measures.redis_commands[name] += names.count(name)
    client.last_command = names[-1]
    return b"".join([cached.encoded for cached in hits])


def _find_mget(client: RedisClient, tag: bytes, data: bytes) -> bytes | None:
    head = _MGET_HEAD.match(data)
    if head is None:
        return None
    argument_count, name = int(head[1]), head[2]
    encoded_keys = data[head.end() :].split(b"$")
    if not 1 + len(encoded_keys) == argument_count <= ARGUMENTS_MAX:
        return None
    hits = _find_all(client, b"%b*2\r\n$4\r\n%b\r\n$" % (tag, name), encoded_keys)
    if hits is None:
        return None
    client.last_command = "mget"
    client.node.measures.redis_commands["mget"] += 1
    items = [cached.encoded.removeprefix(_ARRAY_OF_ONE) for cached in hits]
    return b"*%d\r\n%b" % (len(items), b"".join(items))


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
        return None  # only the pipeline can wait for the memory budget
    cache.hit_count += len(hits)
    return hits


# -- parsed commands


def _request_of(client: RedisClient, arguments: list[bytes]) -> bytes:
    tag = _TAGS[client.protocol][client.keyspace.database]
    encoded = [b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments]
    return b"%b*%d\r\n%b" % (tag, len(arguments), b"".join(encoded))


def _find_reply(client: RedisClient, request: bytes) -> EncodedReply | None:
    keyspace = client.keyspace
    cached = cached_reads.find(keyspace.caller, request)
    if cached is None:
        return None
    keyspace.cost += 1 + len(cached.encoded) // BYTES_PER_COST
    keyspace.charge_result(len(cached.encoded))
    return EncodedReply(cached.encoded, cached.encoded)


def _execute_mget(client: RedisClient, command: RedisCommand, arguments: list[bytes]) -> Steps[Reply]:
    """Run an MGET key by key, unless most of its keys are cold."""
    name, *keys = arguments
    if 2 * len(client.node.read_cache.record_misses(keys)) < len(set(keys)):
        return (yield from as_steps(command.handler(client, *keys)))
    items: list[Reply] = []
    for key in keys:
        request = _request_of(client, [name, key])
        reply: Reply = _find_reply(client, request)
        if reply is None:
            reply = yield from _run_and_store(client, command, [name, key], request)
        if isinstance(reply, EncodedReply):
            item = encode(reply, client.protocol).removeprefix(_ARRAY_OF_ONE)
            items.append(EncodedReply(item, item))
        else:
            assert isinstance(reply, list)
            items += reply
    return items


def _run_and_store(
    client: RedisClient, command: RedisCommand, arguments: list[bytes], request: bytes
) -> Steps[Reply]:
    """Run a command while recording its reads, and cache its reply unless that is large."""
    keyspace = client.keyspace
    recorder = ReadRecorder(client.node, keyspace.wall_ms)
    bytes_before = keyspace.result_bytes
    keyspace.rows = keyspace.caller.recorder = recorder
    try:
        reply = yield from as_steps(command.handler(client, *arguments[1:]))
    finally:
        keyspace.rows, keyspace.caller.recorder = client.node.replica, None
    if keyspace.result_bytes - bytes_before > VALUE_BYTES_MAX + ITEM_BYTES:
        return reply
    if isinstance(reply, bytes) and len(reply) > VALUE_BYTES_MAX:
        return reply
    encoded = encode(reply, client.protocol)
    names = tuple([name_of(keyspace.key_of(name)) for name in command.keys_in(arguments)])
    recorder.store(request, CachedResponse(names, encoded, command_name=command.name))
    return EncodedReply(encoded, encoded)
