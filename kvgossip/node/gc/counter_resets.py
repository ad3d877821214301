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
from kvgossip.model.crdt.counter_shards import Part
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.ids import Key
from kvgossip.node.write_path.group_commit import GroupCommit

META_RESETS = "resets/"
BUCKETS = 1_024
BUCKET_READINGS = 16

_NAME_BYTES = 16
_READING = struct.Struct(f">{_NAME_BYTES}sQQq")
"""Hash of the key, writer, counter of the last add that was deleted, and the total as of that add."""
_Bucket = dict[tuple[bytes, int], tuple[int, int]]
"""Oldest first."""


class CounterResets:
    """The reset records of one node. A bucket is read from the store when it is first needed."""

    def __init__(self, staging: GroupCommit) -> None:
        self._staging = staging
        self._buckets: dict[int, _Bucket] = {}

    def note(self, key: Key, collected: Entry) -> None:
        """Keep the readings of a row, in the batch that removes it.

        If that batch is discarded, the readings in memory are still true, and the next removal stages them.
        """
        if not isinstance(collected, CounterEntry):
            return
        name = _name_of(key)
        for part in collected.parts:
            if not part.is_dead and not part.reset_total:
                continue  # it has expired, and nothing of it was deleted
            index = _index_of(name, part.writer)
            bucket, reading = self._bucket(index), (part.reset, part.reset_total)
            bucket[name, part.writer] = max(bucket.pop((name, part.writer), reading), reading)
            if len(bucket) > BUCKET_READINGS:
                counts = Counter(writer for _, writer in bucket)
                del bucket[max(bucket, key=lambda place: counts[place[1]])]
            record = b"".join(_READING.pack(*place, *kept) for place, kept in bucket.items())
            self._staging.stage_meta(f"{META_RESETS}{index}", record)

    def applied(self, key: Key, entry: CounterEntry, held: Entry | None) -> CounterEntry:
        """A peer's entry without the sums that were deleted here; the same object if it has none.

        ``held`` is the row here. The parts in it have been corrected already.
        """
        known = {part.writer for part in held.parts} if isinstance(held, CounterEntry) else set()
        parts = tuple(part if part.writer in known else self._corrected(key, part) for part in entry.parts)
        return entry if parts == entry.parts else CounterEntry(entry.plain, parts, entry.end)

    def _corrected(self, key: Key, part: Part) -> Part:
        name = _name_of(key)
        reset, total = self._bucket(_index_of(name, part.writer)).get((name, part.writer), (0, 0))
        if part.reset < reset and part.last <= reset:
            return part._replace(last=reset, total=total, reset=reset, reset_total=total)
        return part._replace(reset=reset, reset_total=total) if part.reset < reset < part.last else part

    def _bucket(self, index: int) -> _Bucket:
        bucket = self._buckets.get(index)
        if bucket is None:
            record = self._staging.find_meta(f"{META_RESETS}{index}") or b""
            readings = () if len(record) % _READING.size else _READING.iter_unpack(record)
            bucket = {(name, writer): (reset, total) for name, writer, reset, total in readings}
            self._buckets[index] = bucket
        return bucket


def _name_of(key: Key) -> bytes:
    """Independent of the digest seed, which changes when two clusters are joined."""
    return blake2b(key, digest_size=_NAME_BYTES).digest()


def _index_of(name: bytes, writer: int) -> int:
    return (int.from_bytes(name[:8], "big") ^ writer) % BUCKETS
