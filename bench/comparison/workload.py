"""The requests that every server receives, whatever its protocol.

A value starts with bytes that depend only on its key, so that the response to every read can be checked. It
ends with a tag that is new for each measurement, so that a write can be told from earlier ones.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from operator import contains
from random import Random, random

from bench.harness.prefilled_store import VALUE_BYTES

TAG_BYTES = 8
TTL_S = 86_400
"""Long enough that nothing expires during a benchmark."""
_FIXED_BYTES = VALUE_BYTES - TAG_BYTES
KEY = b"k/%018d"
_OFFSETS = 1_000_003
_POOL = Random(1).randbytes(_OFFSETS + VALUE_BYTES)
"""Values are slices of this. Those of adjacent keys do not overlap, so they cannot be compressed."""


@dataclass(slots=True)
class Get:
    key: bytes
    expected: bytes
    """The value, or its beginning."""
    sent_s: float = 0.0


@dataclass(slots=True)
class Put:
    key: bytes
    value: bytes
    has_ttl: bool = False
    lease: int = 0
    """The lease that provides the TTL in etcd, or 0 for a shared one."""
    sent_s: float = 0.0


@dataclass(slots=True)
class Miss:
    """A read of a key that must be absent. The same connection sends ``fill`` next."""

    key: bytes
    fill: Put
    sent_s: float = 0.0


@dataclass(slots=True)
class Increment:
    """Adds 1 to a counter, which gets a TTL if it is new."""

    key: bytes
    count: int = 0
    """The new value, which the client copies from the response."""
    sent_s: float = 0.0


@dataclass(slots=True)
class PutMany:
    puts: list[Put]
    sent_s: float = 0.0


@dataclass(slots=True)
class Listing:
    """Reads all keys under a prefix, with their values."""

    prefix: bytes
    names: Sequence[bytes]
    """The expected keys in order, without the prefix."""
    values: Sequence[bytes]
    """The beginnings of their values."""
    sent_s: float = 0.0

    def matches(self, body: bytes) -> bool:
        """Whether ``body`` has exactly the expected keys, each followed by its value.

        It is not decoded, because decoding protobuf in Python would slow down only the clients of etcd.
        """
        items = body.split(self.prefix)[1:]
        return (
            len(items) == len(self.names)
            and all(map(bytes.startswith, items, self.names, strict=False))
            and all(map(contains, items, self.values, strict=False))
        )


@dataclass(slots=True)
class Renew:
    """Resets the TTL of a key, or in etcd that of its lease."""

    key: bytes
    lease: int
    sent_s: float = 0.0


@dataclass(slots=True)
class GrantLease:
    lease: int
    sent_s: float = 0.0


Request = Get | Put | PutMany | Miss | Increment | Listing | Renew | GrantLease


@dataclass(frozen=True, slots=True)
class Load:
    """Requests for keys that are drawn uniformly. ``reads`` is the share of GETs."""

    name: str
    keys: int
    reads: float

    def requests(self) -> Iterator[Request]:
        keys, reads, tag = self.keys, self.reads, Random().randbytes(TAG_BYTES)
        while True:
            number = int(random() * keys)
            if random() < reads:
                yield Get(KEY % number, fixed_part(number))
            else:
                yield Put(KEY % number, fixed_part(number) + tag)

    def check_responses(self) -> None:
        """Raise ``RuntimeError`` if the responses to the latest ``requests()`` contradict each other."""


def initial_value(number: int) -> bytes:
    return fixed_part(number) + bytes(TAG_BYTES)


def initial_writes(keys: int, *, batch_keys: int = 1) -> Iterator[Put | PutMany]:
    """Write every key once."""
    for start in range(0, keys, batch_keys):
        numbers = range(start, min(start + batch_keys, keys))
        puts = [Put(KEY % number, initial_value(number)) for number in numbers]
        yield puts[0] if batch_keys == 1 else PutMany(puts)


def fixed_part(number: int) -> bytes:
    offset = number * 101 % _OFFSETS
    return _POOL[offset : offset + _FIXED_BYTES]
