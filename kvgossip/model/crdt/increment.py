"""Applies a local increment to a ``kv`` key or map field.

A counter (``counter.py``) has a register with the value of the last PUT, one *shard* (a running total) per
writer, and an expiry for all shards. A TTL that has run out at noon hides the writes with timestamps before
noon, its *cutoff*. An increment takes three steps:

1. Settle the TTL. A new counter gets the requested one, and an existing value keeps its own.
2. Choose the timestamp. This is that of the write, unless clocks are skewed (see below).
3. Add the amount to this writer's shard. If its earlier increments have expired, they no longer count.

With ``write.use_ttl_history``, step 3 keeps a snapshot of the expired total, in case another node has renewed
the TTL in time. Otherwise that total is discarded, because the format of release 0.4.0 cannot store it.

Suppose that the counter expires at noon. It is 11:59 here on node A, but node B's fast clock has pulled A's
timestamps to 12:01. There are two cases:

* B has not written to the counter after its own noon. A backdates its increment to just before noon, so that
  the whole counter expires.
* B has already seen the counter expire, and has started counting again. A's increment keeps 12:01 and joins
  the new count. Only A's earlier increments are to expire at noon.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_ms
from kvgossip.model.crdt.backdating import stamp_before_expiry
from kvgossip.model.crdt.counter import CounterEntry, Register, as_counter
from kvgossip.model.crdt.counter_creation import start_counter
from kvgossip.model.crdt.counter_shards import with_increment
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.increment_ttl import inherit_field_ttl, inherit_key_ttl
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.write_event import WriteEvent


def increment_counter(
    entry: Register | CounterEntry | None, amount: int, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """Apply an increment. ``expires_ms`` (or ``NO_TTL``) is used only if this creates the counter."""
    counter = _settle_ttl(entry, expires_ms, write)
    # A map field can expire by its own TTL, or with the whole map.
    expiries = [expiry for expiry in (counter.expiry, write.collection_expiry) if expiry is not None]
    cutoff = _cutoff_at(expiries, write.wall_ms)
    stamp = _choose_stamp(counter, expiries, cutoff, write)
    if write.use_ttl_history:
        cutoff = _snapshot_cutoff(expiries, cutoff, stamp, write.wall_ms)
    shards = with_increment(
        counter.shards, write.dot, stamp, amount, cutoff=cutoff, keep_expired=write.use_ttl_history
    )
    return CounterEntry(counter.register, shards, counter.expiry)


def _settle_ttl(entry: Register | CounterEntry | None, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Return ``entry`` as a counter with the expiry that the increment is to have."""
    old = as_counter(entry)
    value = visible_value(entry, write.wall_ms, cutoff=write.collection_cutoff)
    if value is None:
        new = start_counter(old, expires_ms, write)
    elif isinstance(old.register, MvRegister):
        new = inherit_field_ttl(old, write)
    else:
        new = inherit_key_ttl(old, value.expires_ms, write)
    if old.expiry is None and new.expiry is not None and write.use_ttl_history:
        # The counter's first expiry starts its history of TTLs.
        return CounterEntry(new.register, new.shards, new.expiry.with_ttl_history())
    return new


def _cutoff_at(expiries: list[Expiry], time_ms: int) -> Stamp:
    """Return the timestamp below which writes have expired at ``time_ms``: the latest TTL end so far."""
    cutoff = STAMP_ZERO
    for expiry in expiries:
        cutoff = max(cutoff, expiry.read_cutoff(time_ms))
    return cutoff


def _choose_stamp(counter: CounterEntry, expiries: list[Expiry], cutoff: Stamp, write: WriteEvent) -> Stamp:
    """Backdate the write to before an upcoming expiry, unless a shard or ``cutoff`` is already past it."""
    # A reset shard holds only increments that have been canceled, for example by a PUT or DELETE.
    shard_stamps = [shard.stamp for shard in counter.shards if not shard.is_reset]
    latest_existing = max([cutoff, *shard_stamps])
    stamp = write.stamp
    for expiry in expiries:
        stamp = stamp_before_expiry(expiry, stamp, replaced=latest_existing, wall_ms=write.wall_ms)
    return stamp


def _snapshot_cutoff(expiries: list[Expiry], cutoff: Stamp, stamp: Stamp, wall_ms: int) -> Stamp:
    """Return the timestamp below which this writer's earlier increments move into a snapshot.

    This differs from ``cutoff`` only in the second case at the top. A shard has just the timestamp of its
    latest increment, so 12:01 would carry A's earlier increments past noon. A snapshot keeps their own
    timestamp, and they count until noon. Without snapshots, this cutoff would discard them a minute early.
    """
    written_ms = stamp_ms(stamp)
    return _cutoff_at(expiries, written_ms) if written_ms > wall_ms else cutoff
