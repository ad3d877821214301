"""Applies a local increment to a ``kv`` key or map field.

A counter (``counter.py``) is a *register* with the value of the last PUT, one *shard* (a running total) per
writer, and a *shared expiry*, the TTL of all shards. An increment takes three steps:

1. Settle the TTL. A new counter gets the requested one. An existing value passes its own TTL on, so after
   "PUT 10 until noon" and an increment by 3, all of the 13 expires at noon.
2. Choose the increment's timestamp. A TTL that ends at noon hides the writes with timestamps before noon, its
   *cutoff*, so the timestamp decides whether the increment expires.
3. Add the amount to this writer's shard, leaving out its earlier increments if they have expired.

``write.use_ttl_history`` is True once all members can read the current counter format. In that format, step 3
sets the expired total aside instead of discarding it, so that a TTL renewal that arrives late can restore it.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.counter import CounterEntry, Register
from kvgossip.model.crdt.counter_shards import with_increment
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.expiry_writes import stamp_before_expiry
from kvgossip.model.crdt.increment_ttl import settle_ttl
from kvgossip.model.crdt.mutations import WriteEvent


def increment_counter(
    entry: Register | CounterEntry | None, amount: int, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """Apply an increment. ``expires_ms`` (or ``NO_TTL``) is used only if this creates the counter."""
    counter = settle_ttl(entry, expires_ms, write)
    # A map field can expire by its own TTL, or with the whole map.
    expiries = [expiry for expiry in (counter.expiry, write.collection_expiry) if expiry is not None]
    cutoff = _cutoff_at(expiries, write.wall_ms)
    stamp = _choose_stamp(counter, expiries, cutoff, write)
    if write.use_ttl_history:
        # ``stamp`` can still be past an upcoming expiry: see the exception in ``_choose_stamp``. A shard has
        # only one timestamp, so its earlier increments would escape that expiry too. Expire them now.
        cutoff = max(cutoff, _cutoff_at(expiries, stamp_ms(stamp)))
    shards = with_increment(
        counter.shards, write.dot, stamp, amount, cutoff=cutoff, keep_expired=write.use_ttl_history
    )
    return CounterEntry(counter.register, shards, counter.expiry)


def _cutoff_at(expiries: list[Expiry], wall_ms: int) -> Stamp:
    """Return the timestamp below which writes have expired at ``wall_ms``: the latest TTL end so far."""
    cutoff = STAMP_ZERO
    for expiry in expiries:
        cutoff = max(cutoff, expiry.read_cutoff(wall_ms))
    return cutoff


def _choose_stamp(counter: CounterEntry, expiries: list[Expiry], cutoff: Stamp, write: WriteEvent) -> Stamp:
    """Return the write's timestamp, backdated if it would otherwise escape an upcoming expiry.

    Suppose that it is 11:59, but a peer's fast clock has pulled this node's timestamps to 12:01. The
    increment is then dated just before a noon expiry. The exception is a counter that already has an
    increment or a cutoff later than noon. Such a counter outlives the expiry, so the timestamp stays 12:01.
    """
    # A reset shard holds only increments that have been canceled, for example by a PUT or DELETE.
    shard_stamps = [shard.stamp for shard in counter.shards if not shard.is_reset]
    latest_existing = max([cutoff, *shard_stamps])
    stamp = write.stamp
    for expiry in expiries:
        stamp = stamp_before_expiry(expiry, stamp, replaced=latest_existing, wall_ms=write.wall_ms)
    return stamp
