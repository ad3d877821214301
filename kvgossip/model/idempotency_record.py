"""Idempotency records: the stored result of an increment, which is replayed if the client retries.

A retry is deduplicated only on a node that has the record: the node that served the first request, and every
node to which the record has replicated. Any other node applies the increment again.

A record is an ordinary replicated row with a TTL, of the data type ``Kind.IDEMPOTENCY``.
"""

from hashlib import sha256
from typing import NamedTuple

import msgpack

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.ids import Key, Kind, ReplicaId

IDEMPOTENCY_TTL_MS = 3_600_000
_HASH_CHARS = 32


class IdempotencyRecord(NamedTuple):
    """An increment by ``amount`` and its result. ``counter_value`` is the counter's value afterwards.

    The other fields reproduce the original response. ``created`` is True if this created the counter.
    The order of the fields is that of the encoding.
    """

    amount: int
    counter_value: int
    dot: Dot
    timestamp: Timestamp
    etag: str
    created: bool
    expires_ms: int

    def encode(self) -> bytes:
        amount, counter_value, dot, *other_fields = self
        packed: bytes = msgpack.packb((amount, counter_value, *dot, *other_fields))
        return packed

    @staticmethod
    def decode(data: bytes) -> IdempotencyRecord:
        amount, counter_value, writer, dot_counter, timestamp, etag, created, expires_ms = msgpack.unpackb(
            data
        )
        dot = Dot(ReplicaId(writer), dot_counter)
        return IdempotencyRecord(amount, counter_value, dot, Timestamp(timestamp), etag, created, expires_ms)


def idempotency_record_key(idempotency_key: str, key: Key) -> Key:
    """Return the row key of the record for a client's ``Idempotency-Key`` on an increment of ``key``."""
    hashed = sha256(key).hexdigest()[:_HASH_CHARS]
    return Key(bytes([Kind.IDEMPOTENCY]) + idempotency_key.encode("ascii") + b"\0" + hashed.encode("ascii"))
