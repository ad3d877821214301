"""Receipts: that an ``add`` was done, with its answer, so that a repeat is answered and not done again.

A repeat counts nothing if the node that gets it holds the receipt. That is the node that was asked first, and
each one that the receipt has reached. At any other node it counts again.
"""

from dataclasses import dataclass
from hashlib import sha256
from typing import Protocol

import msgpack

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.ids import Key, Kind, ReplicaId

IDEMPOTENCY_TTL_MS = 3_600_000
"""How long a receipt is kept."""
_HASH_CHARS = 32


class IncrementResult(Protocol):
    """What a client was told of its ``add``."""

    @property
    def dot(self) -> Dot: ...
    @property
    def stamp(self) -> Stamp: ...
    @property
    def etag(self) -> str: ...
    @property
    def created(self) -> bool: ...
    @property
    def counter_value(self) -> int | None: ...
    @property
    def expires_ms(self) -> int: ...


@dataclass(frozen=True, slots=True)
class IdempotencyRecord:
    """An ``add`` of ``amount``, and its answer."""

    amount: int
    counter_value: int
    dot: Dot
    stamp: Stamp
    etag: str
    created: bool
    expires_ms: int

    @staticmethod
    def from_result(amount: int, result: IncrementResult) -> "IdempotencyRecord":
        number = result.counter_value or 0
        return IdempotencyRecord(
            amount, number, result.dot, result.stamp, result.etag, result.created, result.expires_ms
        )

    def encode(self) -> bytes:
        fields = (
            self.amount,
            self.counter_value,
            *self.dot,
            self.stamp,
            self.etag,
            self.created,
            self.expires_ms,
        )
        packed: bytes = msgpack.packb(fields)
        return packed

    @staticmethod
    def decode(data: bytes) -> "IdempotencyRecord":
        amount, number, writer, counter, stamp, etag, created, expires_ms = msgpack.unpackb(data)
        dot = Dot(ReplicaId(writer), counter)
        return IdempotencyRecord(amount, number, dot, Stamp(stamp), etag, created, expires_ms)


def idempotency_record_key(idempotency_key: str, key: Key) -> Key:
    """Where the receipt of an ``add`` to ``key`` lies. ``name``: what its client calls the request."""
    hashed = sha256(key).hexdigest()[:_HASH_CHARS]
    return Key(bytes([Kind.RECEIPT]) + idempotency_key.encode("ascii") + b"\0" + hashed.encode("ascii"))
