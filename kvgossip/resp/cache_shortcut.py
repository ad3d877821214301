"""Answers the input of a Redis client straight from the read cache, without parsing it.

``resp/cached_replies.py`` stores a reply under the bytes of its command, after a prefix for the protocol
version and the database. The input of a client that sends one command at a time can thus be looked up as it
is. Two other forms of input are first split into pieces, which must all be cached. With spaces for CRLF::

    input                              commands looked up
    *2 $3 GET $1 a *2 $3 GET $1 b      *2 $3 GET $1 a     and   *2 $3 GET $1 b      (split at each *)
    *3 $4 MGET $1 a $1 b               *2 $4 MGET $1 a    and   *2 $4 MGET $1 b     (split at each $)

Splitting needs no parser: if it cuts through an argument, the pieces are not in the cache. After any miss,
the connection parses and executes the whole input as usual.

``accept_hit`` checks permissions and TTLs. To save a call, it is skipped where there are none to check.
"""

import re

from kvgossip.resp.cached_replies import ARGUMENTS_MAX, ARRAY_OF_ONE, CACHE_KEY_PREFIXES
from kvgossip.resp.client_state import RedisClient
from kvgossip.runtime.read_cache import CachedResponse
from kvgossip.service.cached_reads import accept_hit
from kvgossip.service.keyspace.result_budget import RESERVATION_STEP_BYTES

_MGET_START = re.compile(rb"\*([0-9]{1,3})\r\n\$4\r\n(MGET|mget)\r\n\$")
"""An MGET up to the length of its first key."""


def find_replies(client: RedisClient, data: bytes) -> bytes | None:
    """Return the replies to unparsed input, if all of them are cached."""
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
    return cached.encoded


def _find_several_commands(client: RedisClient, prefix: bytes, data: bytes) -> bytes | None:
    hits = _find_all(client, prefix + b"*", data[1:].split(b"*"))
    if hits is None:
        return None
    names = [cached.command_name for cached in hits]
    for name in set(names):
        client.node.measures.redis_commands[name] += names.count(name)
    client.last_command = names[-1]
    return b"".join([cached.encoded for cached in hits])


def _find_mget(client: RedisClient, prefix: bytes, data: bytes) -> bytes | None:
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
        return None  # so large a reply must reserve memory, for which only a parsed command can wait
    cache.hit_count += len(hits)
    return hits
