"""The durable record of the *introducer*: the peer from which a node learned that its cluster has data.

That peer may fall silent before it becomes a member. Without this record, a restarted node that knows only
other bootstrapping nodes would conclude that no complete copy of the data exists, and would accept its
partial copy as complete (``node/lifecycle/partial_copies.py``).
"""

import struct
from typing import NamedTuple

from kvgossip.errors import EncodingError
from kvgossip.model.ids import Address, ReplicaId

META_BOOTSTRAP_SOURCE = "bootstrap-source"
"""The metadata key of the ``IntroducerRecord``. It exists while the node copies its cluster's data."""
_HEADER = struct.Struct(">Q??")


class Introducer(NamedTuple):
    address: Address
    replica: ReplicaId
    joined_first: bool = False
    """True if the peer is known to have been in the cluster before this node.

    Only then is it safe to wait for the peer's own bootstrap. Otherwise each of the two may have introduced
    the other, and they would wait for each other forever.
    """


class IntroducerRecord(NamedTuple):
    """What a node needs to resume its copy after a restart."""

    introducer: Introducer
    serves_while_copying: bool
    """True if two clusters merged, and this node stays ready for the clients that it was already serving."""

    def encode(self) -> bytes:
        address, replica, joined_first = self.introducer
        return _HEADER.pack(replica, joined_first, self.serves_while_copying) + address.encode()

    @staticmethod
    def decode(raw: bytes) -> "IntroducerRecord":
        """Parse a stored record. Raises ``EncodingError``."""
        try:
            replica, joined_first, serves_while_copying = _HEADER.unpack_from(raw)
            address = Address(raw[_HEADER.size :].decode())
        except (struct.error, UnicodeDecodeError):
            raise EncodingError("the bootstrap record in the data directory is corrupt") from None
        return IntroducerRecord(Introducer(address, ReplicaId(replica), joined_first), serves_while_copying)
