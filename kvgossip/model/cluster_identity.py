"""What makes nodes one cluster: the keys derived from its name and secret, and its identity.

Each purpose has its own key (BLAKE2b of a label, keyed by the secret), so exposing one key does not weaken
the others.

**Raw and normalized secrets.** An editor may add a byte-order mark to the secret file, or save it in UTF-16.
The keys behind stored data and client tokens derive from the raw bytes, because those keys must never change.
The peer handshake uses the normalized text, so files with and without a byte-order mark are equivalent.

**Rotation.** A node signs with its first secret and accepts any of its secrets, so two nodes can communicate
if each has the other's first one. A rotation thus takes three steps on all nodes: add the new secret, put it
first, and remove the old one. Negotiating the secret would save one step, but would reveal to the network
which nodes share a secret.

**The identity** is generated when the cluster is created, and stored by every member. It distinguishes
clusters that share a name and a secret, by default or by accident. An ID starts with its creation time, so
the older of two IDs sorts first. When two clusters merge, the older ID wins. The identity travels in
``Hello`` rather than in the transport handshake, which has no room for further fields.
"""

import struct
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from dataclasses import dataclass
from hashlib import blake2b
from hmac import compare_digest
from random import Random

from kvgossip.errors import EncodingError

SECRET_BYTES_MIN = 16

# -- the secret


@dataclass(frozen=True)
class ClusterSecret:
    """The derived keys. ``digest_seed``: 64 bits; the others: 32 bytes."""

    cluster: str
    digest_seed: int
    """A seed for key hashes and entry digests (``model/digest.py``)."""
    context_key: bytes
    """Signs client tokens: causal contexts, session tokens and watch tokens."""
    check: bytes
    """Stored in the data directory to detect a changed secret. It does not reveal the secret."""
    handshake_key: bytes
    """Authenticates nodes to each other. Derived from the normalized secret, under the label ``plain``."""
    context_keys: tuple[bytes, ...]
    """All keys accepted for client tokens: one per encoding variant of this secret and of ``others``."""
    others: tuple[ClusterSecret, ...] = ()
    """Secondary secrets, which are accepted but never used for signing."""

    @staticmethod
    def derive(cluster: str, secret: bytes | None = None, *others: bytes) -> ClusterSecret:
        """Derive the keys of a cluster that signs with ``secret`` and also accepts ``others``.

        Without a secret they derive from the cluster name, which only protects against accidents.
        """
        raw = secret or cluster.encode()
        normalized = _normalize(raw)
        secondary = tuple(ClusterSecret.derive(cluster, other) for other in others)

        def derive_key(label: bytes, material: bytes = raw) -> bytes:
            root = blake2b(material, digest_size=32, person=b"kvgossip").digest()
            return blake2b(label + b":" + cluster.encode(), key=root, digest_size=32).digest()

        return ClusterSecret(
            cluster=cluster,
            digest_seed=int.from_bytes(derive_key(b"digest")[:8], "big"),
            context_key=derive_key(b"context"),
            check=derive_key(b"check"),
            handshake_key=derive_key(b"plain", normalized),
            context_keys=(
                *(derive_key(b"context", variant) for variant in (raw, normalized, BOM_UTF8 + normalized)),
                *(accepted for other in secondary for accepted in other.context_keys),
            ),
            others=secondary,
        )

    @property
    def handshake_keys(self) -> tuple[bytes, ...]:
        """The handshake keys of all accepted secrets, primary first."""
        return (self.handshake_key, *(other.handshake_key for other in self.others))


def mac(key: bytes, data: bytes) -> bytes:
    return blake2b(data, key=key, digest_size=16).digest()


def mac_is_valid(key: bytes, data: bytes, code: bytes) -> bool:
    """True if ``code`` is the MAC of ``data``. Compares in constant time."""
    return compare_digest(mac(key, data), code)


def _normalize(secret: bytes) -> bytes:
    """Return the secret in UTF-8, without a byte-order mark or surrounding whitespace.

    This is part of the key derivation, on which all releases must agree, so it cannot use ``decoding``.
    """
    if secret.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        text = secret.decode("utf-16", "ignore").strip()  # the final newline may be truncated
        return text.encode() if text and text.isprintable() else secret
    return secret.removeprefix(BOM_UTF8).strip()


# -- the identity

ID_BYTES = 16
CREATED_MS_MIN = 1_577_836_800_000
"""2020-01-01. An earlier creation time means a wrong clock, and is replaced with the latest possible time.

Otherwise a new node with an unset clock would impose its identity on an existing cluster.
"""
_TIME_BYTES = 6
_TIME_MAX = (1 << 8 * _TIME_BYTES) - 1
_SEED = struct.Struct(">Q")


@dataclass(frozen=True, slots=True, order=True)
class ClusterIdentity:
    id: bytes
    """The creation time in milliseconds (48 bits), followed by 80 random bits."""
    digest_seed: int
    """The 64-bit seed of all key hashes and digests. It is derived from the first secret, and then kept."""

    @staticmethod
    def generate(rng: Random, *, wall_ms: int, digest_seed: int) -> ClusterIdentity:
        """``wall_ms`` is 0 for a cluster that predates identities, which thus counts as the oldest."""
        is_clock_wrong = wall_ms < 0 or 0 < wall_ms < CREATED_MS_MIN
        time = _TIME_MAX if is_clock_wrong else min(wall_ms, _TIME_MAX)
        random_part = rng.getrandbits(8 * (ID_BYTES - _TIME_BYTES))
        raw = time.to_bytes(_TIME_BYTES, "big") + random_part.to_bytes(ID_BYTES - _TIME_BYTES, "big")
        return ClusterIdentity(raw, digest_seed)

    @property
    def created_ms(self) -> int:
        return int.from_bytes(self.id[:_TIME_BYTES], "big")

    def renamed(self, name: str) -> ClusterIdentity:
        """Derive the identity for a new cluster name. Every node derives the same one.

        A renamed copy thus becomes a separate cluster, while nodes with the old name keep the old identity.
        """
        random_part = blake2b(self.id + name.encode(), digest_size=ID_BYTES - _TIME_BYTES).digest()
        return ClusterIdentity(self.id[:_TIME_BYTES] + random_part, self.digest_seed)

    @staticmethod
    def restored(id_: bytes, rng: Random) -> ClusterIdentity:
        """Build the identity of a node restored from a backup, with a new random digest seed.

        Backups omit the seed, because it derives from the secret. If two nodes have the same ID and different
        seeds, the lower seed wins. The new seed is close to the maximum, so a running cluster keeps its seed
        and only the restored node recomputes its digests.
        """
        return ClusterIdentity(id_, (1 << 64) - 1 - rng.getrandbits(40))


@dataclass(frozen=True, slots=True)
class ClusterRecord:
    """The cluster name and identity as stored in a data directory."""

    name: str
    identity: ClusterIdentity

    def encode(self) -> bytes:
        return self.identity.id + _SEED.pack(self.identity.digest_seed) + self.name.encode()

    @staticmethod
    def decode(raw: bytes) -> ClusterRecord:
        """Raises ``EncodingError``."""
        name_offset = ID_BYTES + _SEED.size
        try:
            (digest_seed,) = _SEED.unpack_from(raw, ID_BYTES)
            return ClusterRecord(raw[name_offset:].decode(), ClusterIdentity(raw[:ID_BYTES], digest_seed))
        except struct.error, UnicodeDecodeError:
            raise EncodingError("the cluster identity record in the data directory is corrupt") from None
