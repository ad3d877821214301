"""Keeps the TTL of a deleted counter from expiring a new counter with the same key.

1. A counter has a TTL until noon. Node A is cut off from the cluster, and adds 5 to its copy.
2. The other nodes delete the counter, and garbage-collect its tombstone.
3. At 11:00, node B creates the counter again by adding 1, without a TTL.
4. A returns and sends its row to B. A plain merge would apply the old TTL, and expire B's 1 at noon.

B therefore *revokes* the old TTL before the merge, by overriding it with "never expires". A counter has one
*shard*, a sum of increments, per writer::

    local row                                B: 1    no TTL
    remote row                       A: 5            expires at noon
    merged before noon               A: 5    B: 1    never expires
    merged long after noon           A: 0    B: 1    never expires      (the 5 had expired, and stays so)

The increments that step 2 deleted are not handled here: the caller has already taken them out of A's row.
"""

from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, live_values
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, merge_expiries
from kvgossip.model.gc.deleted_writes import counter_or_empty
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import is_outdated, revocation_of, split_by_period


def revoke_outdated_expiry(local: Entry | None, remote: CounterEntry, gc_horizon: GcHorizon) -> CounterEntry:
    """Return ``remote`` after revoking the old TTLs that would expire data in ``local``, or else unchanged.

    ``gc_horizon`` has the writes that all members have applied (``seen``), and the time up to which expiries
    are final, because no renewal can still arrive (``expired_ms``).
    """
    if remote.expiry is None:
        return remote
    counter = counter_or_empty(local)
    for ttl in split_by_period(remote.expiry):  # the current TTL, and the earlier ones that it remembers
        if _was_collected(counter, ttl, gc_horizon) and _would_expire(counter, ttl, gc_horizon):
            remote = _revoke(counter, remote, ttl, gc_horizon)
    return remote


def _was_collected(local: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> bool:
    """Return True if all members have applied ``ttl``, but ``local`` no longer has a trace of it."""
    is_applied_but_missing = is_outdated(local.expiry, ttl, has_seen=gc_horizon.seen.covers)
    if not is_applied_but_missing:
        return False
    # A counter also has a register for its last PUT, which stores the TTL that came with that PUT.
    return local.register is None or ttl.dot not in local.register.dots()


def _would_expire(local: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> bool:
    """Return True if ``ttl`` threatens the new counter. If not, it is left to expire the peer's data."""
    expires_at = stamp_at(ttl.at_ms)
    if any(shard.stamp < expires_at for shard in local.shards if not shard.is_reset):
        return True  # like B's increment at 11:00
    # B may have written "PUT 1" instead. Of the PUT's own TTL and the counter's ``expiry``, the one written
    # last applies to the whole key, so a pending expiry could remove that value too.
    is_expiry_pending = ttl.at_ms > gc_horizon.expired_ms
    return is_expiry_pending and _has_put_without_ttl(local)


def _has_put_without_ttl(counter: CounterEntry) -> bool:
    if counter.register is None:
        return False
    all_values = live_values(counter.register, 0)  # at wall time 0, none has expired
    return any(value.expires_ms == NO_TTL for value in all_values)


def _revoke(local: CounterEntry, remote: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> CounterEntry:
    """Make ``remote`` never expire by ``ttl``, after zeroing the increments that have expired for good."""
    expired_before = ttl.gc_cutoff(gc_horizon.expired_ms)  # noon, once that expiry is final
    # Skip the writers of the new counter. If A has received B's 1 meanwhile, that copy must not be zeroed.
    local_writers = {shard.writer for shard in local.shards}
    shards = tuple(
        shard if shard.writer in local_writers else shard.reset_before(expired_before)
        for shard in remote.shards
    )
    return CounterEntry(remote.register, shards, merge_expiries(remote.expiry, revocation_of(ttl)))
