"""What a cluster shares: its name, and keys derived from its secret.

Each use has a key of its own (BLAKE2b, keyed by the secret, over a label). So what one use reveals does not
help to attack another.

**Two readings.** An editor may begin a file with a byte-order mark, or save it in UTF-16. Release 0.1.0 takes
all of its bytes for the secret. So what that release has left on disks and with clients is made of them. The
other reading is *plain*: what was typed. Nodes prove that to each other, so a file with a mark holds the same
secret as one without.

**Several secrets.** While a cluster changes its secret, its nodes hold the old one and the new one. A node
uses the first of its secrets for all that it makes, and accepts what was made with any of them. So two nodes
understand each other if each holds the first secret of the other.
"""

from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from dataclasses import dataclass
from hashlib import blake2b
from hmac import compare_digest

SECRET_BYTES_MIN = 16


@dataclass(frozen=True)
class ClusterSecret:
    """The derived keys. ``digest_seed``: 64 bits; the others: 32 bytes."""

    cluster: str
    digest_seed: int
    context_key: bytes
    check: bytes
    """Kept in the data directory, to notice that the secret has changed. Reveals nothing."""
    handshake_key: bytes
    """What nodes prove to each other: made of the plain secret."""
    context_keys: tuple[bytes, ...]
    """Those of all nodes with the same plain secret, or with one of ``others``. Contexts of any of them are
    valid."""
    others: "tuple[ClusterSecret, ...]" = ()
    """Secrets that are accepted beside this one, but not used."""

    @staticmethod
    def derive(cluster: str, secret: bytes | None = None, *others: bytes) -> "ClusterSecret":
        """Keys of a cluster that uses ``secret`` and accepts ``others``.

        Without a secret they come from its name: that guards against accidents only.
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
        """The ``plain_key`` of each secret that is accepted, that of this one first."""
        return (self.handshake_key, *(other.handshake_key for other in self.others))


def mac(key: bytes, data: bytes) -> bytes:
    """A 16-byte message authentication code."""
    return blake2b(data, key=key, digest_size=16).digest()


def mac_is_valid(key: bytes, data: bytes, code: bytes) -> bool:
    """True if ``code`` is the MAC of ``data``. Compares in constant time."""
    return compare_digest(mac(key, data), code)


def _normalize(secret: bytes) -> bytes:
    """The secret that was typed, in UTF-8: without what an editor has added."""
    if secret.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        text = secret.decode("utf-16", "ignore").strip()  # the last line end may be cut in half
        return text.encode() if text and text.isprintable() else secret
    return secret.removeprefix(BOM_UTF8).strip()
