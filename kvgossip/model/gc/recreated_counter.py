"""Keeps the TTL of a deleted counter from expiring a new counter with the same key.

A counter is the value of its last PUT (``register``) plus one *shard*, a sum of increments, per writer.

1. Writer A counts to 5, with a TTL until noon. The counter is deleted, and this node collects the tombstone.
2. At 11:00, writer B creates the counter again by adding 1, without a TTL.
3. A peer that still has the old row sends it. A plain merge would expire B's increment at noon.

This node therefore *revokes* the old TTL before the merge: it overrides it with "never expires". An old TTL
that threatens nothing here is left alone, and expires only the peer's increments.

The GC horizon (``horizon.py``) supplies two facts: the writes that all members have applied (``seen``), and
the time up to which expiries are final, because no renewal can still arrive (``expired_ms``).
"""

from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, live_values
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, merge_expiries
from kvgossip.model.gc.deleted_writes import counter_or_empty
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import is_outdated, revocation_of, split_by_period


def revoke_outdated_expiry(local: Entry | None, remote: CounterEntry, gc_horizon: GcHorizon) -> CounterEntry:
    """Return ``remote`` after revoking the old TTLs that threaten ``local``, or else unchanged."""
    if remote.expiry is None:
        return remote
    counter = counter_or_empty(local)
    for ttl in split_by_period(remote.expiry):  # the current TTL, and the earlier ones that it remembers
        if not _was_collected(counter, ttl, gc_horizon):
            continue
        if _threatens_increments(counter, ttl) or _threatens_put_value(counter, ttl, gc_horizon):
            remote = _revoke(counter, remote, ttl, gc_horizon)
    return remote


def _was_collected(local: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> bool:
    """Return True if all members have applied ``ttl``, but ``local`` no longer has a trace of it."""
    if not is_outdated(local.expiry, ttl, gc_horizon.seen.covers):
        return False
    # A TTL that came with a PUT can be stored in the register, and be absent from ``local.expiry``.
    is_in_register = local.register is not None and ttl.dot in local.register.dots()
    return not is_in_register


def _threatens_increments(local: CounterEntry, ttl: Expiry) -> bool:
    """A TTL until noon expires every shard that was last incremented before noon, like B's."""
    live_shards = [shard for shard in local.shards if not shard.is_reset]
    return any(shard.stamp < stamp_at(ttl.at_ms) for shard in live_shards)


def _threatens_put_value(local: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> bool:
    """A value that was PUT without a TTL would inherit the counter's, unless that has already run out."""
    has_run_out = ttl.at_ms <= gc_horizon.expired_ms
    if has_run_out or local.register is None:
        return False
    all_values = live_values(local.register, 0)  # at wall time 0, none has expired
    return any(value.expires_ms == NO_TTL for value in all_values)


def _revoke(local: CounterEntry, remote: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> CounterEntry:
    """Revoke ``ttl`` in ``remote``, without reviving the increments that it has expired for good.

    Suppose that the peer sends the shards ``A: 5`` and ``B: 1`` long after noon. Only the TTL hides A's 5, so
    it must be reset (deleted) now. B's shard is also stored here, and a reset would delete the very increment
    that the revocation protects.
    """
    local_writers = {shard.writer for shard in local.shards}
    expired_before = ttl.gc_cutoff(gc_horizon.expired_ms)  # noon, once that expiry is final
    shards = tuple(
        shard if shard.writer in local_writers else shard.reset_before(expired_before)
        for shard in remote.shards
    )
    return CounterEntry(remote.register, shards, merge_expiries(remote.expiry, revocation_of(ttl)))
