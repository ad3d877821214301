"""The context of an ``mv`` key, in the signed form that clients hold.

The MAC binds the context to its data type and key. Without it, a forged context could hide all later writes
to a key (Riak's doomstones), and the context of another key could delete values that no client has seen.

    context = base64url(1 (replica counter)* mac16)                                 vector only
            | base64url(2 count (replica counter)* (replica first last)* mac16)     with a dot cloud

The leading 1 or 2 is the format byte, and ``mac16`` is the 16-byte MAC.

Release 0.1.0 issues no dot cloud, so the context that it returns after a write can also cover a sibling that
the client has not read. Such a context looks like any other, and is accepted.
"""

import struct
from base64 import b64decode, urlsafe_b64encode

from kvgossip.errors import ContextError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_identity import ClusterSecret, mac, mac_is_valid
from kvgossip.model.ids import Key, ReplicaId

VECTOR_FORMAT = 1
CLOUD_FORMAT = 2
CONTEXT_CHARS_MAX = 64 << 10
"""Room for a vector of 3,000 replicas."""

_COUNT = struct.Struct(">I")
_DOT = struct.Struct(">QQ")
_INTERVAL = struct.Struct(">QQQ")
_MAC_BYTES = 16


def encode_context(secret: ClusterSecret, key: Key, version_vector: VersionVector) -> str:
    vector, cloud = version_vector.vector, version_vector.cloud
    body = b"".join(_DOT.pack(*dot) for dot in vector)
    if cloud:
        intervals = b"".join(_INTERVAL.pack(*interval) for interval in cloud)
        body = bytes([CLOUD_FORMAT]) + _COUNT.pack(len(vector)) + body + intervals
    else:
        body = bytes([VECTOR_FORMAT]) + body
    return urlsafe_b64encode(body + mac(secret.context_key, _mac_input(key, body))).decode()


def decode_context(secret: ClusterSecret, key: Key, text: str) -> VersionVector:
    """Verify and decode a context.

    Raises ``ContextError`` (the client's fault) unless this cluster issued it for ``key``.
    """
    if len(text) > CONTEXT_CHARS_MAX:
        raise ContextError(
            f"the context is {len(text)} characters long, but the limit is {CONTEXT_CHARS_MAX}"
        )
    try:
        raw = b64decode(text.encode("ascii"), altchars=b"-_", validate=True)
    except ValueError:
        raise ContextError(
            "the context is not valid base64; send the value of Kv-Context back unchanged"
        ) from None
    body, signature = raw[:-_MAC_BYTES], raw[-_MAC_BYTES:]
    if not any(mac_is_valid(mac_key, _mac_input(key, body), signature) for mac_key in secret.context_keys):
        raise ContextError(
            "the context was issued for another key, data type or cluster, or before the cluster secret was"
            " changed; read the key again"
        )
    try:
        return _decode(body)
    except struct.error:
        raise ContextError("the context has an unknown format version; read the key again") from None


def _decode(body: bytes) -> VersionVector:
    """Raises ``struct.error`` if ``body`` has neither of the two forms."""
    if body[:1] == bytes([VECTOR_FORMAT]):
        return _decode_vector(body[1:])
    if body[:1] != bytes([CLOUD_FORMAT]):
        raise struct.error
    start = 1 + _COUNT.size
    end = start + _COUNT.unpack(body[1:start])[0] * _DOT.size
    version_vector = _decode_vector(body[start:end])
    for replica, first, last in _INTERVAL.iter_unpack(body[end:]):
        version_vector = version_vector.with_interval(ReplicaId(replica), first, last)
    return version_vector


def _decode_vector(data: bytes) -> VersionVector:
    return VersionVector.up_to(Dot(ReplicaId(writer), counter) for writer, counter in _DOT.iter_unpack(data))


def _mac_input(key: Key, body: bytes) -> bytes:
    return b"%d:%b%b" % (len(key), key, body)
