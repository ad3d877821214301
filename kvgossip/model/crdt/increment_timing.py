"""Makes a counter expire on time when it is incremented under clock skew.

A counter has one *shard* per writer: a running total, with the timestamp of its latest increment. When a TTL
runs out at 12:00, that time becomes the *cutoff*, and reads ignore the totals with earlier timestamps.

Suppose that node A's shard is "5 at 11:00", and that A adds 1 at 11:59. Node B's fast clock has pulled A's
timestamps to 12:01. Storing "6 at 12:01" would let all 6 escape the TTL. What A stores instead depends on
whether B has already seen the counter expire, and has *restarted* it with a new increment:

                    A's shard afterwards            counts until 12:00   counts from 12:00
    not restarted   6, backdated to 11:59:59.999    6                    nothing
    restarted       5 at 11:00, and 1 at 12:01      6                    1

If B's restart also set a new TTL, the 5 stops counting as soon as that TTL reaches A.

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
    """Return the cutoff that separates the writer's old total from its increment at ``stamp``.

    In the second row above, it is 12:00, although that time has not come yet. This keeps 5 and 1 apart.
    """
    if write.use_ttl_history:
        return _cutoff_at(expiries, max(write.wall_ms, stamp_ms(stamp)))
    # In the format of release 0.4.0, a shard has room for one total. Separating the 5 would discard it early.
    return _cutoff_at(expiries, write.wall_ms)


def _has_restarted(shards: CounterShards, expiries: list[Expiry], since: Stamp, wall_ms: int) -> bool:
    """Return True if some node has emptied or incremented the counter at ``since`` or later."""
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
