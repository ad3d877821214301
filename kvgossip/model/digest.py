"""Key hashes, entry digests and fingerprints: XXH3, seeded from the cluster secret.

XXH3 is not collision resistant against an adversary who knows the seed. The seed protects from accidents and
guessing. No digest protects from a peer that holds the secret and lies.
"""

from xxhash import xxh3_64_intdigest, xxh3_128_hexdigest, xxh3_128_intdigest

from kvgossip.model.ids import Key

DIGEST_MASK = (1 << 128) - 1


def key_hash(seed: int, key: Key) -> int:
    """Return the 64-bit hash that determines a key's position in the Merkle tree."""
    return xxh3_64_intdigest(key, seed)


def entry_digest(seed: int, key: Key, data: bytes) -> int:
    """Return the 128-bit hash of a key, including its kind, and its encoded entry.

    The encoding includes the dots, the timestamps, the tombstone flag and the value.
    """
    return xxh3_128_intdigest(b"%d:%b%b" % (len(key), key, data), seed)


def entry_version(seed: int, key: Key, data: bytes) -> str:
    """Return ``entry_digest`` as 32 hex digits, which clients see as the entry's version."""
    return xxh3_128_hexdigest(b"%d:%b%b" % (len(key), key, data), seed)


def format_digest(digest: int) -> str:
    return digest.to_bytes(16, "big").hex()


def bytes_digest(seed: int, data: bytes) -> int:
    return xxh3_128_intdigest(data, seed)
