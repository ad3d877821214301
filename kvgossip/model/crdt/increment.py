"""Applies a local increment to a ``kv`` key or map field.

A counter (``counter.py``) has a register with the value of the last PUT, one *shard* (a running total) per
writer, and an expiry for all shards. An increment takes three steps:

1. Settle the TTL. A new counter gets the requested one, and an existing value keeps its own.
2. Choose the increment's timestamp, and the *cutoff*: the timestamp below which earlier increments expire.
3. Add the amount to this writer's shard. If the shard is older than the cutoff, counting starts again.

Past TTLs and expired totals are normally kept, because a renewal that another node made in time may still
arrive. Release 0.4.0 cannot read them, so ``write.use_ttl_history`` is False until all nodes are upgraded.
"""

from kvgossip.model.crdt.counter import CounterEntry, Register, as_counter
from kvgossip.model.crdt.counter_creation import start_counter
from kvgossip.model.crdt.counter_shards import with_increment
from kvgossip.model.crdt.increment_timing import increment_stamp, shard_cutoff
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
    stamp = increment_stamp(counter.shards, expiries, write)
    cutoff = shard_cutoff(expiries, stamp, write)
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
