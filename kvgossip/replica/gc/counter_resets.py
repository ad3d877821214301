"""Remembers how much of a counter was deleted, after its tombstone has been collected.

A writer that missed a DELETE continues from its old total, and only the tombstone records how much of that
total the DELETE observed. A node that was removed from the cluster, has left it, or was restored from a
backup can send such a total after the tombstone is gone. A node that collects the row therefore keeps the
*reset point* of each shard, its baseline. It applies the reset to any incoming shard that does not have it
yet, and the corrected shard then replicates normally. For example, a writer counts to 5, misses the DELETE,
and adds 1. Its shard says 6, and the reset point subtracts 5, so the counter reads 1.

Reset points are local. They are not in the Merkle tree, need no agreement, and never block the GC horizon.

Their size is bounded: ``BUCKETS`` metadata records of ``RESETS_PER_BUCKET`` points each, 640 KiB in total. A
full bucket evicts the oldest point of the writer with the most points in it. The points of busy writers thus
displace each other, and spare those of an absent node, which are the ones needed when it returns.
"""

import struct
from collections import Counter
from hashlib import blake2b
from typing import NamedTuple

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.counter_shards import CounterShard
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key
from kvgossip.replica.writes.group_commit import GroupCommit

META_RESETS = "resets/"
BUCKETS = 1_024
RESETS_PER_BUCKET = 16

_KEY_HASH_BYTES = 16
_RESET_POINT = struct.Struct(f">{_KEY_HASH_BYTES}sQQq")
"""The key hash, the writer, the dot counter of the last deleted increment, and the total at that dot."""


class _ShardId(NamedTuple):
    key_hash: bytes
    writer: int


class _ResetPoint(NamedTuple):
    """The last deleted increment of a shard, and the running total after it."""

    dot_counter: int
    total: int


type _Bucket = dict[_ShardId, _ResetPoint]
"""Ordered oldest first."""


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
            # Either all increments were deleted (even if they sum to 0), or some with a nonzero sum were.
            has_deleted_increments = shard.is_reset or shard.baseline_total != 0
            if not has_deleted_increments:
                continue  # the shard has only expired, so there is nothing to subtract
            shard_id = _ShardId(key_hash, shard.writer)
            index = _bucket_index(shard_id)
            bucket = self._bucket(index)
            _insert(bucket, shard_id, _ResetPoint(shard.baseline_seq, shard.baseline_total))
            self._group_commit.stage_meta(f"{META_RESETS}{index}", _encode_bucket(bucket))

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
        """Apply the stored reset point, unless the shard already has that reset or a later one."""
        shard_id = _ShardId(_hash_key(key), shard.writer)
        point = self._bucket(_bucket_index(shard_id)).get(shard_id)
        if point is None or shard.baseline_seq >= point.dot_counter:
            return shard
        corrected = shard.with_baseline(point.dot_counter, point.total)
        if shard.latest_seq > point.dot_counter:
            return corrected
        # All increments in this copy were deleted: say that its total is 3, and the reset point's is 5.
        # Advance it to "5, of which 5 are deleted", as a merge with the tombstone would have done. There is
        # no later chance: once the shard is stored, ``apply`` skips its writer, so a 6 would miss the reset.
        return corrected._replace(latest_seq=point.dot_counter, total=point.total)

    def _bucket(self, index: int) -> _Bucket:
        if index not in self._buckets:
            self._buckets[index] = _decode_bucket(self._group_commit.find_meta(f"{META_RESETS}{index}"))
        return self._buckets[index]


def _insert(bucket: _Bucket, shard_id: _ShardId, point: _ResetPoint) -> None:
    """Keep the shard's later point as the newest in the bucket, and evict one if the bucket overflows."""
    previous = bucket.pop(shard_id, None)
    bucket[shard_id] = point if previous is None else max(previous, point)
    if len(bucket) > RESETS_PER_BUCKET:
        points_per_writer = Counter(stored.writer for stored in bucket)
        # Among ties, ``max`` returns the first, which is the busiest writer's oldest point.
        evicted = max(bucket, key=lambda stored: points_per_writer[stored.writer])
        del bucket[evicted]


def _encode_bucket(bucket: _Bucket) -> bytes:
    return b"".join(_RESET_POINT.pack(*shard_id, *point) for shard_id, point in bucket.items())


def _decode_bucket(data: bytes | None) -> _Bucket:
    """A bucket that is missing or has an invalid length counts as empty."""
    if data is None or len(data) % _RESET_POINT.size:
        return {}
    return {
        _ShardId(key_hash, writer): _ResetPoint(dot_counter, total)
        for key_hash, writer, dot_counter, total in _RESET_POINT.iter_unpack(data)
    }


def _hash_key(key: Key) -> bytes:
    """Hash a key without the Merkle tree's hash seed, which changes when two clusters merge."""
    return blake2b(key, digest_size=_KEY_HASH_BYTES).digest()


def _bucket_index(shard_id: _ShardId) -> int:
    return (int.from_bytes(shard_id.key_hash[:8], "big") ^ shard_id.writer) % BUCKETS
