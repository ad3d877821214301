"""Reset records: how much of each writer's sum was deleted, kept after the counter's row is collected.

A part holds a running total (``model/crdt/counter_shards.py``). A writer that has not heard of a DELETE goes on
from its old total, and only the tombstone says how much of that the DELETE had seen. A forgotten, departed or
restored node may do so after the tombstone is gone. So each node that collects the row keeps the reset
reading of each part, and applies it to any part that continues across it. The corrected part then replicates
like any other.

A part that ends before the reading is advanced to it, as the tombstone would have done. Otherwise it would
hide the record from the later adds of its writer, because only the first part to arrive is corrected.

The records are local. They are in no Merkle tree, need no agreement, and hold up no frontier.

They are bounded: ``BUCKETS`` meta records with ``BUCKET_READINGS`` readings each, 640 KiB in all. A full
bucket drops the oldest reading of the writer that has the most readings in it. So busy members displace their
own readings first, and not those of a node that is away.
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
"""Hash of the key, writer, counter of the last add that was deleted, and the total as of that add."""
_Bucket = dict[tuple[bytes, int], tuple[int, int]]
"""Oldest first."""


class CounterResets:
    """The reset records of one node. A bucket is read from the store when it is first needed."""

    def __init__(self, group_commit: GroupCommit) -> None:
        self._group_commit = group_commit
        self._buckets: dict[int, _Bucket] = {}

    def record(self, key: Key, collected: Entry) -> None:
        """Keep the readings of a row, in the batch that removes it.

        If that batch is discarded, the readings in memory are still true, and the next removal stages them.
        """
        if not isinstance(collected, CounterEntry):
            return
        key_hash = _hash_key(key)
        for shard in collected.shards:
            if not shard.is_reset and not shard.reset_total:
                continue  # it has expired, and nothing of it was deleted
            index = _bucket_index(key_hash, shard.writer)
            bucket, reset_point = self._bucket(index), (shard.reset, shard.reset_total)
            bucket[key_hash, shard.writer] = max(
                bucket.pop((key_hash, shard.writer), reset_point), reset_point
            )
            if len(bucket) > RESETS_PER_BUCKET:
                counts = Counter(writer for _, writer in bucket)
                del bucket[max(bucket, key=lambda shard_id: counts[shard_id[1]])]
            record = b"".join(_RESET_POINT.pack(*shard_id, *point) for shard_id, point in bucket.items())
            self._group_commit.stage_meta(f"{META_RESETS}{index}", record)

    def apply(self, key: Key, entry: CounterEntry, stored: Entry | None) -> CounterEntry:
        """A peer's entry without the sums that were deleted here; the same object if it has none.

        ``held`` is the row here. The parts in it have been corrected already.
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
        key_hash = _hash_key(key)
        reset, total = self._bucket(_bucket_index(key_hash, shard.writer)).get(
            (key_hash, shard.writer), (0, 0)
        )
        if shard.reset < reset and shard.last <= reset:
            return shard._replace(last=reset, total=total, reset=reset, reset_total=total)
        return shard._replace(reset=reset, reset_total=total) if shard.reset < reset < shard.last else shard

    def _bucket(self, index: int) -> _Bucket:
        bucket = self._buckets.get(index)
        if bucket is None:
            record = self._group_commit.find_meta(f"{META_RESETS}{index}") or b""
            reset_points = () if len(record) % _RESET_POINT.size else _RESET_POINT.iter_unpack(record)
            bucket = {(key_hash, writer): (reset, total) for key_hash, writer, reset, total in reset_points}
            self._buckets[index] = bucket
        return bucket


def _hash_key(key: Key) -> bytes:
    """Independent of the digest seed, which changes when two clusters are joined."""
    return blake2b(key, digest_size=_KEY_HASH_BYTES).digest()


def _bucket_index(key_hash: bytes, writer: int) -> int:
    return (int.from_bytes(key_hash[:8], "big") ^ writer) % BUCKETS
