"""Remembers how much of a counter was deleted, after its tombstone has been collected.

Each writer's shard holds a running total (``model/crdt/counter_shards.py``). A writer that missed a DELETE
continues from its old total, and only the tombstone records how much of that total the DELETE observed. A
node that was removed from the cluster, has left it, or was restored from a backup can send such a total after
the tombstone is gone. A node that collects the row therefore keeps the *reset point* of each shard: the last
deleted increment and the total at that time. It applies the reset to any incoming shard that continues past
that point, and the corrected shard then replicates normally. For example, a writer counts to 5, misses the
DELETE, and adds 1. Its shard says 6, and the reset point subtracts 5, so the counter reads 1.

An incoming shard can also be older than the reset point, say a copy from when the total was 3. That shard is
advanced to "5, of which 5 are deleted", as a merge with the tombstone would have done. This is the only
chance to do so, because ``apply`` skips writers that already have a shard in the local row. If the 3 were
stored unchanged, the 6 would later be merged without the reset.

Reset points are local. They are not in the Merkle tree, need no agreement, and never block the GC horizon.

Their size is bounded: ``BUCKETS`` metadata records of ``RESETS_PER_BUCKET`` points each, 640 KiB in total. A
full bucket evicts the oldest point of the writer with the most points in it. The points of busy writers thus
displace each other, and spare those of an absent node, which are the ones needed when it returns.
"""

import struct
from collections import Counter
from hashlib import blake2b

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key
from kvgossip.node.write_path.group_commit import GroupCommit

META_RESETS = "resets/"
BUCKETS = 1_024
RESETS_PER_BUCKET = 16

_KEY_HASH_BYTES = 16
_RESET_POINT = struct.Struct(f">{_KEY_HASH_BYTES}sQQq")
"""The key hash, the writer, the dot counter of the last deleted increment, and the total at that dot."""
_Bucket = dict[tuple[bytes, int], tuple[int, int]]
"""Maps (key hash, writer) to (dot counter, total), oldest first."""


class CounterResets:
    """The reset points of one node. Buckets are loaded from the store on first use."""

    def __init__(self, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit
        self._buckets: dict[int, _Bucket] = {}

    def record(self, key: Key, collected: Entry) -> None:
        """Stage the reset points of a counter in the batch that removes its row.

        If that batch fails to commit, the points in memory remain valid, and the next removal stages them
        again.
        """
        if not isinstance(collected, CounterEntry):
            return
        key_hash = _hash_key(key)
        for shard in collected.shards:
            if not shard.is_reset and not shard.reset_total:
                continue  # the shard expired without ever being reset
            index = _bucket_index(key_hash, shard.writer)
            bucket, reset_point = self._bucket(index), (shard.reset, shard.reset_total)
            # Keep the later point. Popping and reinserting it makes it the newest in the bucket.
            bucket[key_hash, shard.writer] = max(
                bucket.pop((key_hash, shard.writer), reset_point), reset_point
            )
            if len(bucket) > RESETS_PER_BUCKET:
                counts = Counter(writer for _, writer in bucket)
                # Among ties, ``max`` returns the first, which is the busiest writer's oldest point.
                del bucket[max(bucket, key=lambda shard_id: counts[shard_id[1]])]
            record = b"".join(_RESET_POINT.pack(*shard_id, *point) for shard_id, point in bucket.items())
            self._group_commit.stage_meta(f"{META_RESETS}{index}", record)

    def apply(self, key: Key, entry: CounterEntry, stored: Entry | None) -> CounterEntry:
        """Return a peer's entry without the totals that were deleted here, or ``entry`` if unchanged.

        ``stored`` is the local entry, whose shards have already been corrected.
        """
        stored_writers = (
            {shard.writer for shard in stored.shards} if isinstance(stored, CounterEntry) else set()
        )
        shards = tuple(
            shard if shard.writer in stored_writers else self._apply_to_shard(key, shard)
            for shard in entry.shards
        )
        return entry if shards == entry.shards else CounterEntry(entry.register, shards, entry.expiry)

    def _apply_to_shard(self, key: Key, shard: CounterShard) -> CounterShard:
        """Apply the stored reset point, unless the shard already has that reset or a later one.

        ``shard.last`` is the dot counter of the writer's latest increment, and ``shard.reset`` that of its
        latest deleted increment.
        """
        key_hash = _hash_key(key)
        reset, total = self._bucket(_bucket_index(key_hash, shard.writer)).get(
            (key_hash, shard.writer), (0, 0)
        )
        if shard.reset < reset and shard.last <= reset:
            # All increments in this copy were deleted. In the other case, below, only the earlier ones were.
            return shard._replace(last=reset, total=total, reset=reset, reset_total=total)
        return shard._replace(reset=reset, reset_total=total) if shard.reset < reset < shard.last else shard

    def _bucket(self, index: int) -> _Bucket:
        """Return a bucket, loading it if necessary. A stored bucket of invalid length counts as empty."""
        bucket = self._buckets.get(index)
        if bucket is None:
            record = self._group_commit.find_meta(f"{META_RESETS}{index}") or b""
            reset_points = () if len(record) % _RESET_POINT.size else _RESET_POINT.iter_unpack(record)
            bucket = {(key_hash, writer): (reset, total) for key_hash, writer, reset, total in reset_points}
            self._buckets[index] = bucket
        return bucket


def _hash_key(key: Key) -> bytes:
    """Hash a key without the Merkle tree's hash seed, which changes when two clusters merge."""
    return blake2b(key, digest_size=_KEY_HASH_BYTES).digest()


def _bucket_index(key_hash: bytes, writer: int) -> int:
    return (int.from_bytes(key_hash[:8], "big") ^ writer) % BUCKETS
