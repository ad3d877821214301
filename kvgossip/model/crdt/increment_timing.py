"""Makes a counter expire on time when it is incremented under clock skew.

A counter does not store single increments. Each writer has a *shard*: a running total, with the timestamp of
its latest increment. When a TTL runs out at 12:00, that time becomes the *cutoff*, and reads ignore the
shards with earlier timestamps.

Suppose that node A's shard is "5 at 11:00", and that A adds 1 at 11:59. Node B's fast clock has pulled A's
timestamps to 12:01. Simply storing "6 at 12:01" would let all 6 escape the TTL. There are two cases:

* Normally, A *backdates* the increment. It stores "6 at 11:59:59.999", and all 6 expire at 12:00.
* B may already have seen the counter expire, and have *restarted* it with a new increment. If A has received
  that, its 1 belongs to the new counter, and backdating would lose it with the old one. So A stores "6 at
  12:01", together with a *snapshot* of the old total, "5 at 11:00". From 12:00, reads subtract the snapshot,
  which leaves 1. If B also set a new TTL, they do so as soon as that TTL reaches A.

``expiries`` holds the counter's own TTL and, for a map field, that of the whole map.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at, stamp_ms
from kvgossip.model.crdt.backdating import stamp_before_expiry
from kvgossip.model.crdt.counter_shards import CounterShards
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.write_event import WriteEvent


def increment_stamp(shards: CounterShards, expiries: list[Expiry], write: WriteEvent) -> Stamp:
    """Return the write's timestamp, backdated if it would escape an upcoming expiry."""
    stamp = write.stamp
    for expiry in expiries:
        is_upcoming = expiry.at_ms > write.wall_ms
        if is_upcoming and not _has_restarted(shards, expiries, stamp_at(expiry.at_ms), write.wall_ms):
            stamp = stamp_before_expiry(expiry, stamp, wall_ms=write.wall_ms)
    return stamp


def shard_cutoff(expiries: list[Expiry], stamp: Stamp, write: WriteEvent) -> Stamp:
    """Return the cutoff for an increment at ``stamp``. If the shard is older, the caller takes a snapshot.

    After B's restart, this must be 12:00 although A's clock says 11:59, so ``stamp`` counts as the time too.
    """
    if write.use_ttl_history:
        return _cutoff_at(expiries, max(write.wall_ms, stamp_ms(stamp)))
    # Some node may run release 0.4.0, which has no snapshots. A cutoff of 12:00 would discard the 5 early.
    return _cutoff_at(expiries, write.wall_ms)


def _has_restarted(shards: CounterShards, expiries: list[Expiry], since: Stamp, wall_ms: int) -> bool:
    """Return True if the counter has already moved past the upcoming expiry at ``since``."""
    # The cutoff can be ahead of this node's clock. For example, B saw a field expire at 12:00 and gave it a
    # new TTL, while its map is still due at 12:00 here. A backdated increment would be hidden at once.
    if _cutoff_at(expiries, wall_ms) >= since:
        return True
    # The increments of a reset shard have been canceled, for example by a PUT or DELETE.
    return any(shard.stamp >= since and not shard.is_reset for shard in shards)


def _cutoff_at(expiries: list[Expiry], time_ms: int) -> Stamp:
    """Return the timestamp below which a read at ``time_ms`` ignores increments."""
    cutoff = STAMP_ZERO
    for expiry in expiries:
        cutoff = max(cutoff, expiry.read_cutoff(time_ms))
    return cutoff
