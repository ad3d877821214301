"""Key hashes, entry digests and fingerprints: XXH3, seeded from the cluster secret.

XXH3 is not collision resistant against an adversary who knows the seed. The seed protects from accidents and
guessing. No digest protects from a peer that holds the secret and lies.
"""

from xxhash import xxh3_64_intdigest, xxh3_128_hexdigest, xxh3_128_intdigest

from kvgossip.model.ids import Key

DIGEST_MASK = (1 << 128) - 1


def key_hash(seed: int, key: Key) -> int:
    """64 bits: where a key lies in the Merkle tree."""
    hashed: int = xxh3_64_intdigest(key, seed)
    return hashed


def entry_digest(seed: int, key: Key, data: bytes) -> int:
    """128 bits over kind, key and stored bytes (which hold version, tombstone flag and value)."""
    digest: int = xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed)
    return digest


def entry_version(seed: int, key: Key, data: bytes) -> str:
    """``entry_digest`` in 32 hexadecimal digits: the name of a version. Equal entries have equal versions."""
    version: str = xxh3_128_hexdigest(b"%d:%b%b" % (len(key), key, data), seed)
    return version


def format_digest(digest: int) -> str:
    """A digest as people and HTTP see it, 32 hexadecimal digits: of an entry it is ``entry_version``."""
    return digest.to_bytes(16, "big").hex()


def bytes_digest(seed: int, data: bytes) -> int:
    """128 bits over anything else, such as an encoded clock."""
    digest: int = xxh3_128_intdigest(data, seed)
    return digest
