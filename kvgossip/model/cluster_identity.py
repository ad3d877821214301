"""The identity of a cluster: made at its birth, and kept by each of its members.

Two clusters may have the same name and the same secret, by default or by accident. Their identities differ.
An identity begins with the time of the birth, so of two the lesser is the elder, and the elder one stays when
two clusters become one.
"""

import struct
from dataclasses import dataclass
from hashlib import blake2b
from random import Random

from kvgossip.errors import EncodingError

ID_BYTES = 16
CREATED_MS_MIN = 1_577_836_800_000
"""2020-01-01. A wall clock that shows less is wrong, so a cluster that is born by it is younger than all
others. Else a new node without a clock would make a whole cluster take over its identity."""
_TIME_BYTES = 6
_TIME_MAX = (1 << 8 * _TIME_BYTES) - 1
_SEED = struct.Struct(">Q")


@dataclass(frozen=True, slots=True, order=True)
class ClusterIdentity:
    """What all members of a cluster agree on, besides its name and secret."""

    id: bytes
    """The wall clock at the birth in milliseconds (48 bits), and 80 random bits."""
    digest_seed: int
    """64 bits, of which all hashes and digests are made. Never changes with the secret."""

    @staticmethod
    def generate(rng: Random, *, wall_ms: int, digest_seed: int) -> "ClusterIdentity":
        """A new identity. ``wall_ms`` is 0 for a cluster that is older than identities."""
        is_clock_wrong = wall_ms < 0 or 0 < wall_ms < CREATED_MS_MIN
        time = _TIME_MAX if is_clock_wrong else min(wall_ms, _TIME_MAX)
        random_part = rng.getrandbits(8 * (ID_BYTES - _TIME_BYTES))
        raw = time.to_bytes(_TIME_BYTES, "big") + random_part.to_bytes(ID_BYTES - _TIME_BYTES, "big")
        return ClusterIdentity(raw, digest_seed)

    def renamed(self, name: str) -> "ClusterIdentity":
        """The identity of this cluster once it is called ``name``: all its nodes find the same.

        A copy under another name is another cluster, and one under the old name still has the old identity.
        """
        random_part = blake2b(self.id + name.encode(), digest_size=ID_BYTES - _TIME_BYTES).digest()
        return ClusterIdentity(self.id[:_TIME_BYTES] + random_part, self.digest_seed)

    @staticmethod
    def restored(id_: bytes, rng: Random) -> "ClusterIdentity":
        """The identity ``id_`` for a node whose backup lacks the seed, because that is made of a secret.

        Of two seeds under one identity the lesser stays. This one is among the greatest, so the nodes of a
        running cluster keep theirs, and only the new node computes its digests anew.
        """
        return ClusterIdentity(id_, (1 << 64) - 1 - rng.getrandbits(40))


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """What a data directory says of its cluster."""

    name: str
    identity: ClusterIdentity

    def encode(self) -> bytes:
        return self.identity.id + _SEED.pack(self.identity.digest_seed) + self.name.encode()

    @staticmethod
    def decode(raw: bytes) -> "ClusterRecord":
        """Raises ``EncodingError``."""
        name_offset = ID_BYTES + _SEED.size
        try:
            (digest_seed,) = _SEED.unpack_from(raw, ID_BYTES)
            return ClusterRecord(raw[name_offset:].decode(), ClusterIdentity(raw[:ID_BYTES], digest_seed))
        except (struct.error, UnicodeDecodeError):
            raise EncodingError("the cluster identity record in the data directory is corrupt") from None
