"""Keeps the TTL of a deleted counter from expiring a new counter with the same key.

1. A counter is due to expire at noon. It is deleted, and GC removes its row from this node.
2. A client creates the counter again, without a TTL.
3. A peer that has not removed the old row yet sends it. A plain merge would expire the new counter at noon.

The old TTL is *outdated*: all members have applied it before, and yet a merge would make it take effect here
again. If an outdated TTL would expire any part of the local counter, it is *revoked*: merged with a "never
expires" that wins over it. Otherwise the TTL is left alone, and expires only the peer's increments.

A counter consists of a ``register``, the value assigned by a PUT, and one *shard* of increments per writer. A
shard ``is_reset`` once its increments are deleted. The *GC horizon* has the writes that all members have
applied (``seen``), and the time up to which no member can still extend a TTL (``expired_ms``).
"""

from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, live_values
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, merge_expiries
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import counter_or_empty, is_outdated


def revoke_outdated_expiry(local: Entry | None, remote: CounterEntry, gc_horizon: GcHorizon) -> CounterEntry:
    """Return ``remote`` after revoking the outdated TTLs that threaten ``local``, or else unchanged."""
    if remote.expiry is None:
        return remote
    local_counter = counter_or_empty(local)
    for expiry in remote.expiry.split_by_period():  # the current TTL, and the earlier ones that it remembers
        if _must_revoke(local_counter, expiry, gc_horizon):
            remote = _revoke(local_counter, remote, expiry, gc_horizon)
    return remote


def _must_revoke(local: CounterEntry, expiry: Expiry, gc_horizon: GcHorizon) -> bool:
    if not is_outdated(local.expiry, expiry, gc_horizon.seen.covers):
        return False
    belongs_to_local_value = local.register is not None and expiry.dot in local.register.dots()
    return not belongs_to_local_value and _would_affect(local, expiry, gc_horizon)


def _revoke(local: CounterEntry, remote: CounterEntry, expiry: Expiry, gc_horizon: GcHorizon) -> CounterEntry:
    """Revoke ``expiry`` in ``remote``, without reviving the increments that it has expired for good.

    Those are the increments before ``cutoff``. They are deleted from the shards that only the peer has.
    """
    local_writers = {shard.writer for shard in local.shards}
    cutoff = expiry.gc_cutoff(gc_horizon.expired_ms)
    shards = tuple(
        shard if shard.writer in local_writers else shard.reset_before(cutoff) for shard in remote.shards
    )
    return CounterEntry(remote.register, shards, merge_expiries(remote.expiry, expiry.revoked()))


def _would_affect(counter: CounterEntry, expiry: Expiry, gc_horizon: GcHorizon) -> bool:
    """Return True if merging ``expiry`` would expire an increment of ``counter``, or its assigned value."""
    cutoff = stamp_at(expiry.at_ms)
    if any(not shard.is_reset and shard.stamp < cutoff for shard in counter.shards):
        return True
    # That leaves the assigned value. An expiry that has passed does not apply to it, but a pending one would
    # give a TTL to a value that was written without one.
    has_passed_everywhere = expiry.at_ms <= gc_horizon.expired_ms
    if has_passed_everywhere or counter.register is None:
        return False
    all_values = live_values(counter.register, 0)  # at wall time 0, none has expired
    return any(value.expires_ms == NO_TTL for value in all_values)
