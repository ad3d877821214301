"""Serves GETs of hot keys from the read cache, without parsing the commands.

On the wire, ``GET foo`` is a fixed header (``*2 $3 GET``) followed by the encoded key (``$3 foo``), with CRLF
after each part. The reply is cached under exactly those key bytes. The input is split at each GET header. If
every piece is a cached key, the input must be exactly that sequence of GETs. Only strings are cached, because
the reply for a missing key also depends on the hashes and sets of that name.
"""

from kvgossip.node.read_path.view import View
from kvgossip.resp.client_state import RedisClient
from kvgossip.resp.replies import encode
from kvgossip.runtime.read_cache import CachedResponse
from kvgossip.service.cached_reads import accept_hit, is_cacheable

GET_HEADS = frozenset({b"*2\r\n$3\r\nGET\r\n", b"*2\r\n$3\r\nget\r\n"})
HEAD_BYTES = 13
REQUEST_BYTES_MAX = 4 << 10
"""Together with the largest cached value, this limits the replies to 7 MB."""
_LABEL = ("redis", "get", 0)
"""Marks the entries of this module in the read cache, which also holds HTTP responses."""


def cached_replies(client: RedisClient, data: bytes) -> bytes | None:
    """Return the replies to ``data``, which starts with one of ``GET_HEADS``, if all of them are cached."""
    node, caller = client.node, client.keyspace.caller
    cache, is_restricted, replies = node.read_cache, caller.permit.is_restricted, []
    for encoded_key in data.split(data[:HEAD_BYTES])[1:]:
        cached = cache.find(encoded_key)
        if cached is None or cached.label is not _LABEL:
            return None
        # Check the read permission and the TTL, unless there is neither an account nor a TTL.
        if (is_restricted or cached.expires_ms) and not accept_hit(caller, cached):
            return None
        cached.is_used = True
        replies.append(cached.head)
    cache.hit_count += len(replies)
    node.measures.redis_commands["get"] += len(replies)
    return b"".join(replies)


def store(client: RedisClient, view: View) -> None:
    """Cache the reply for a string that was just read from committed rows, if the cache admits it."""
    node, value = client.node, view.value
    if value is not None and node.read_cache.admit((view.key,)) and is_cacheable(node, view):
        # The whole reply goes into ``head``. A bulk string is the same in RESP2 and RESP3, so protocol 2
        # serves both. ``key[1:]`` is the client's key, without the leading byte for its data type.
        cached = CachedResponse(view.key, encode(value.body, 2), b"", _LABEL, (), value.expires_ms)
        node.read_cache.store(encode(view.key[1:], 2), cached)
