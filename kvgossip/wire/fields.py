"""The field types that messages share. Those named after a type of the model add its bounds on the wire."""

from typing import Annotated, TypeVar

from msgspec import Meta

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model import ids, member
from kvgossip.model.causality import dot
from kvgossip.wire.adapters import Adapter, array_of

_Item = TypeVar("_Item")


def packed(item_bytes: int) -> Adapter:
    """Require a bytes field to be a list of items of this size."""

    def read(data: bytes) -> bytes:
        if len(data) % item_bytes:
            raise EncodingError(f"{len(data)} bytes are not a multiple of {item_bytes}")
        return data

    return Adapter(bytes, read)


Items = Annotated[tuple[_Item, ...], Meta(max_length=16_384)]
U16 = Annotated[int, Meta(ge=0, lt=1 << 16)]
U32 = Annotated[int, Meta(ge=0, lt=1 << 32)]
U64 = Annotated[int, Meta(ge=0)]
"""MessagePack has no larger integers."""
U128 = Annotated[
    int,
    Adapter(Annotated[bytes, Meta(min_length=16, max_length=16)], int.from_bytes, lambda n: n.to_bytes(16)),
]
WallMs = Annotated[int, Meta(ge=0, le=TIMESTAMP_MS_MAX)]

ReplicaId = Annotated[ids.ReplicaId, Meta(ge=0)]
Generation = Annotated[ids.Generation, Meta(ge=0, lt=1 << 32)]
StartNumber = Annotated[ids.StartNumber, Meta(ge=0)]
Key = Annotated[ids.Key, Meta(min_length=2, max_length=ids.ROW_KEY_BYTES_MAX)]
Dot = Annotated[dot.Dot, array_of(dot.Dot, ReplicaId, U64)]

AddressText = Annotated[str, Meta(max_length=member.ADDRESS_CHARS_MAX)]
Zone = Annotated[str, Meta(max_length=member.ZONE_CHARS_MAX)]
Metric = Annotated[int, Meta(ge=0, le=member.METRIC_VALUE_MAX)]
Problem = Annotated[str, Meta(max_length=member.HEALTH_PROBLEM_CHARS_MAX)]
Problems = Annotated[tuple[Problem, ...], Meta(max_length=member.HEALTH_PROBLEMS_MAX)]
