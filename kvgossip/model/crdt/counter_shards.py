"""The tally of a number: for each writer, what it has added.

A *part* has two readings of the sum that one writer has added: the last one, and the last one that a PUT or
DELETE of the number has seen. The part is worth the difference. So an add is gone exactly if a PUT or DELETE
had seen it. Only the writer makes readings, and each names one write for ever, so of two readings the later
one is right: **a merge adds nothing up**.

A part is *dead* if nothing was added since that PUT or DELETE. A new part says that all before its first
write is dead, or it could be mixed up with one of an earlier life of the key that was forgotten.

Totals only ever accumulate, so they wrap around at 64 bits. Their differences and sums are still exact while
the number itself is in range.

Compare the counters of Riak, where a removed one may come back with its old sum (basho/riak_dt, issue 98).
"""

from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.ids import ReplicaId


class CounterShard(NamedTuple):
    """What one writer has added."""

    writer: ReplicaId
    last: int
    """The counter of its last add."""
    total: int
    stamp: Stamp
    reset: int
    """The counter of the last add that a PUT or DELETE has seen, and the total as of then."""
    reset_total: int

    @property
    def dot(self) -> Dot:
        return Dot(self.writer, self.last)

    @property
    def first_dot(self) -> Dot:
        """The first write that may be in the difference."""
        return Dot(self.writer, self.reset + 1)

    @property
    def is_reset(self) -> bool:
        return self.last <= self.reset

    @property
    def net_total(self) -> int:
        return self.total - self.reset_total

    def after_reset(self) -> "CounterShard":
        """This part as a PUT or DELETE leaves it; the same object if it was dead."""
        return self if self.is_reset else self._replace(reset=self.last, reset_total=self.total)

    def merge(self, other: "CounterShard") -> "CounterShard":
        """Of each of the two readings the later one.

        A new part may begin right behind the last add of an earlier life. Both then have a reading as of that
        add, and that of the new part, which is 0, is right.
        """
        last = max(self, other, key=lambda shard: (shard.last, shard.stamp, shard.total))
        reset = max(self, other, key=lambda shard: (shard.reset, shard.reset_total == 0, shard.reset_total))
        return CounterShard(*last[:4], *reset[4:])


CounterShards = tuple[CounterShard, ...]
"""In order of writer, each at most once."""


def merge_shards(local: CounterShards, remote: CounterShards) -> CounterShards:
    """The join of two tallies; the object ``mine`` exactly if ``theirs`` was no news."""
    if not local or not remote:
        return local or remote
    merged = {shard.writer: shard for shard in local}
    for shard in remote:
        existing = merged.get(shard.writer)
        merged[shard.writer] = shard if existing is None else existing.merge(shard)
    joined = tuple(merged[writer] for writer in sorted(merged))
    return local if joined == local else joined


def reset_shards(shards: CounterShards, *, before: Stamp | None = None) -> CounterShards:
    """All parts dead, or those with a stamp before ``before``; the same object if that changes nothing."""
    if all(shard.is_reset or (before is not None and shard.stamp >= before) for shard in shards):
        return shards
    return tuple(shard.after_reset() if before is None or shard.stamp < before else shard for shard in shards)


def with_increment(
    shards: CounterShards, dot: Dot, stamp: Stamp, amount: int, *, cutoff: Stamp
) -> CounterShards:
    """The tally after an add. What has a stamp before ``over`` has ended: the part of this writer then begins
    anew, with a total that goes on from the last one.

    A dead part is not continued. It may be an older copy that a returning node has brought, and a reset
    record elsewhere may hold a later total, which the new one would not include.
    """
    others = [shard for shard in shards if shard.writer != dot.writer]
    own = next((shard for shard in shards if shard.writer == dot.writer), None)
    if own is None or own.is_reset:
        own = CounterShard(dot.writer, dot.counter, amount, stamp, dot.counter - 1, 0)
    else:
        (own,) = reset_shards((own,), before=cutoff)
        own = own._replace(last=dot.counter, total=_wrap_int64(own.total + amount), stamp=stamp)
    return tuple(sorted([*others, own]))


def sum_shards(shards: Iterable[CounterShard]) -> int:
    return _wrap_int64(sum(shard.net_total for shard in shards))


def _wrap_int64(number: int) -> int:
    """The signed 64-bit integer that equals ``number`` modulo 2^64."""
    return (number + (1 << 63)) % (1 << 64) - (1 << 63)
