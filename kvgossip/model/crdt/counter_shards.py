"""The per-writer shards of a counter, in which a PUT or DELETE removes exactly the increments it has seen.

A shard stores two snapshots of one writer's running total: the latest one, and the *baseline*, the latest one
that a PUT or DELETE has observed. It contributes their difference to the counter:

                                    total   baseline   contributes
    the writer adds 5               5       0          5
    a DELETE *resets* the shard     5       5          0
    a concurrent +2 is merged in    7       5          2

Only the writer produces snapshots, and each is identified by the dot (writer ID and sequence number) of an
increment. A merge therefore keeps the later of two snapshots and **never adds totals together**.

That sequence number is called the *dot counter*, and has nothing to do with the counter's value. A shard
stores its two snapshots in these fields:

                dot counter   running total
    latest      last          total
    baseline    reset         baseline_total

Totals accumulate indefinitely and wrap around at 64 bits. Their differences and sums remain exact as long as
the counter's value is in range.

Compare Riak's counters, where a removed counter may reappear with its old sum (basho/riak_dt, issue 98).
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.ids import ReplicaId

EXPIRED_SNAPSHOTS_MAX = 4
"""Bounds the size of a shard that expires again and again, as in a rate limiter."""


class Snapshot(NamedTuple):
    """The dot counter and timestamp of an increment, and the writer's running total after it."""

    seq: int
    total: int
    stamp: Stamp


class CounterShard(NamedTuple):
    """One writer's contribution to a counter."""

    writer: ReplicaId
    latest_seq: int
    """The dot counter of the writer's latest increment, after which its running total was ``total``."""
    total: int
    stamp: Stamp
    """The HLC timestamp of the writer's latest increment."""
    baseline_seq: int
    """The baseline's dot counter: that of the latest increment that a PUT or DELETE has observed."""
    baseline_total: int
    """The running total at the baseline."""
    expired: tuple[Snapshot, ...] = ()
    """The last increment before each expiry that the writer has seen since the baseline, newest first.

    Suppose that the counter expires at a total of 5, and the writer then adds 1. The snapshot at 5 acts as
    the baseline, so a read returns 1. If another node turns out to have renewed the TTL in time, the snapshot
    is ignored, and a read returns 6.

    Only ``EXPIRED_SNAPSHOTS_MAX`` snapshots are kept. If renewals undo the expiries of all of them, a read
    counts every increment since the baseline, even those whose snapshot was dropped.
    """

    @property
    def dot(self) -> Dot:
        return Dot(self.writer, self.latest_seq)

    @property
    def first_dot(self) -> Dot:
        """The earliest write that can contribute to ``net_total``."""
        return Dot(self.writer, self.baseline_seq + 1)

    @property
    def is_reset(self) -> bool:
        return self.latest_seq <= self.baseline_seq

    @property
    def net_total(self) -> int:
        """The sum of the increments since the baseline, which this shard contributes to the counter."""
        return self.total - self.baseline_total

    def after_reset(self) -> "CounterShard":
        """Return this shard as a PUT or DELETE leaves it, or ``self`` if it is already reset."""
        return self if self.is_reset else self.with_baseline(self.latest_seq, self.total)

    def with_baseline(self, reset: int, baseline_total: int) -> "CounterShard":
        expired = tuple(snapshot for snapshot in self.expired if snapshot.seq > reset)
        return CounterShard(
            self.writer, self.latest_seq, self.total, self.stamp, reset, baseline_total, expired
        )

    def reset_before(self, cutoff: Stamp) -> "CounterShard":
        """Cancel the increments that are known to precede ``cutoff``. Return ``self`` if there are none.

        Single increments are not stored, so the baseline can move only to a snapshot: the newest one that
        precedes ``cutoff``.
        """
        if self.stamp < cutoff:
            return self.after_reset()
        for snapshot in self.expired:
            if snapshot.stamp < cutoff:
                return self.with_baseline(snapshot.seq, snapshot.total)
        return self

    def merge(self, other: "CounterShard") -> "CounterShard":
        """Keep the later increment snapshot and the later baseline.

        Two baselines can tie. Suppose that a shard was reset at dot 9 with a total of 5, and its writer
        starts a new shard at dot 10. The new shard's baseline is also at dot 9, but with a total of 0.
        The 0 must win, because the new shard counts from 0.
        """
        # Take the shard with the last increment. The other fields only break ties, alike on every node.
        last = max(self, other, key=lambda shard: (shard.latest_seq, shard.stamp, shard.total, shard.expired))
        baseline = max(self, other, key=_baseline_rank)
        return last.with_baseline(baseline.baseline_seq, baseline.baseline_total)


CounterShards = tuple[CounterShard, ...]
"""Sorted by writer, with at most one shard per writer."""


def merge_shards(local: CounterShards, remote: CounterShards) -> CounterShards:
    """Return the join. It is the object ``local`` if and only if ``remote`` adds nothing."""
    if not local or not remote:
        return local or remote
    merged = {shard.writer: shard for shard in local}
    for shard in remote:
        existing = merged.get(shard.writer)
        merged[shard.writer] = shard if existing is None else existing.merge(shard)
    joined = tuple(merged[writer] for writer in sorted(merged))
    return local if joined == local else joined


def reset_shards(shards: CounterShards, *, before: Stamp | None = None) -> CounterShards:
    """Reset all shards, or only those older than ``before``. Return ``shards`` itself if none changes."""
    updated = tuple(shard.after_reset() if before is None else shard.reset_before(before) for shard in shards)
    return shards if updated == shards else updated


def with_increment(
    shards: CounterShards, dot: Dot, stamp: Stamp, amount: int, *, cutoff: Stamp, keep_expired: bool
) -> CounterShards:
    """Return the shards after an increment by the writer of ``dot``.

    Writes before ``cutoff`` have expired with the counter's TTL. If that writer's shard is that old, its
    total is set aside as ``expired``, or reset if not ``keep_expired``. The running total then continues.

    If the writer has no shard, or one that is already reset, it starts a new shard that counts from 0. It
    does not continue from a reset total, because even its own shard can be outdated: after GC has removed the
    shard here, a peer may send back an older copy. Suppose that this copy was reset at a total of 3, while
    node B remembers a later reset at 5. Adding 1 would make the total 4, from which B would subtract 5.

    ``keep_expired`` is False while some member may run release 0.4.0, whose format has no ``expired``.
    """
    by_writer = {shard.writer: shard for shard in shards}
    own = by_writer.get(dot.writer)
    if own is None or own.is_reset:
        # The baseline lies just before this increment, so that it wins a merge with any earlier baseline
        # that a peer still has, such as B's above.
        own = CounterShard(
            dot.writer, dot.counter, amount, stamp, baseline_seq=dot.counter - 1, baseline_total=0
        )
    else:
        if own.stamp < cutoff:
            own = _set_aside(own) if keep_expired else own.after_reset()
        total = _wrap_int64(own.total + amount)
        own = CounterShard(
            dot.writer, dot.counter, total, stamp, own.baseline_seq, own.baseline_total, own.expired
        )
    by_writer[dot.writer] = own
    return tuple(sorted(by_writer.values()))


def sum_live_increments(shards: CounterShards, cutoff: Stamp) -> int | None:
    """Add up the increments that are neither reset nor older than ``cutoff``. None if there are none."""
    total = None
    for shard in shards:
        if not shard.is_reset and shard.stamp >= cutoff:
            total = (total or 0) + shard.reset_before(cutoff).net_total
    return None if total is None else _wrap_int64(total)


def _set_aside(shard: CounterShard) -> CounterShard:
    """Mark all increments so far as expired."""
    expired = (Snapshot(shard.latest_seq, shard.total, shard.stamp), *shard.expired)
    return shard._replace(expired=expired[:EXPIRED_SNAPSHOTS_MAX])


def _baseline_rank(shard: CounterShard) -> tuple[int, bool, int]:
    counts_from_zero = shard.baseline_total == 0
    return shard.baseline_seq, counts_from_zero, shard.baseline_total


def _wrap_int64(number: int) -> int:
    """The signed 64-bit integer that equals ``number`` modulo 2^64."""
    return (number + (1 << 63)) % (1 << 64) - (1 << 63)
