"""Recognizes and revokes a peer's copy of a TTL that this node has already garbage-collected.

1. At 11:00, the write A:7 gives a set a TTL until 12:00.
2. At 11:30, a client removes the TTL. GC later drops the row that stored the removal.
3. A peer that was away sends A:7 again. Nothing here overrides it, so the set would be emptied at 12:00.

Such a TTL of a counter, set or map is *outdated*. The node *revokes* it, by recreating the removal::

                     dot   stamp            at_ms   ttl_history
    the peer's TTL   A:7   11:00            12:00   from 11:00 to 12:00
    its revocation   A:7   11:00 + 1 tick   never   from 11:00 on

A TTL can do harm even if it is no longer the current one, by leaving a gap in the TTL history. A caller
therefore lists all TTLs in the peer's ``Expiry`` with ``split_by_period``, and tests each with
``is_outdated``. If it decides to revoke one, it merges ``revocation_of`` that TTL into the peer's entry.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry, live_values
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, merge_expiries
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.resurrection import counter_or_empty


def is_outdated(local: Expiry | None, remote: Expiry, has_seen: Callable[[Dot], bool]) -> bool:
    """Return True if ``remote`` was applied here before, and yet a merge would put it into effect.

    Merging a write twice normally changes nothing, so this shows that GC has removed a row in between.
    """
    if remote.at_ms == NO_TTL or not has_seen(remote.dot):
        return False
    if local is None or local.loses_to(remote):
        return True  # it would become the current TTL
    was_collected = all(period.dot != remote.dot for period in local.ttl_periods())
    return was_collected and _would_expire_retroactively(local, remote)


def split_by_period(expiry: Expiry) -> list[Expiry]:
    """Return each earlier TTL as an expiry of its own, and then ``expiry``, to be checked one by one.

    ``permanent_cutoff``, normally the time of the last delete, belongs to no period. Only ``expiry`` has it.
    """
    earlier = [
        Expiry(
            period.dot,
            period.last_timestamp,
            period.at_ms,
            permanent_cutoff=TIMESTAMP_ZERO,
            ttl_history=(period,),
        )
        for period in expiry.ttl_periods()[:-1]
    ]
    return [*earlier, expiry]


def revocation_of(ttl: Expiry) -> Expiry:
    """Return a "never expires" that wins over ``ttl``, and stands in for the removal that GC has dropped.

    Every node derives the same one. Its timestamp is only one tick above that of ``ttl``, so any TTL that was
    set after the real removal still wins.
    """
    timestamp = Timestamp(min(ttl.timestamp + 1, TIMESTAMP_MAX))
    never = ttl._replace(timestamp=timestamp, at_ms=NO_TTL)
    if not ttl.ttl_history:  # the old format has none
        return never
    # The history needs the same change. If its period still ended at 12:00, a new TTL that is set at 12:05
    # would leave a gap, and the set would count as expired at 12:00 after all.
    current_period = ttl.ttl_periods()[-1]
    unending_period = current_period._replace(last_timestamp=timestamp, at_ms=NO_TTL)
    renewal = never._replace(ttl_history=(unending_period,))
    # Of two periods with the same start, a merge keeps the one that was written last. "From 11:00 on" thus
    # replaces "from 11:00 to 12:00", and any earlier periods stay.
    return ttl.merge(renewal)


def _would_expire_retroactively(local: Expiry, older: Expiry) -> bool:
    """Return True if ``older`` would expire data by entering the history, although ``local`` stays current.

    ``previously_emptied_at`` is when the data was last deleted, or expired in a gap of the history::

                 at_ms   ttl_history                       previously_emptied_at
        older    12:00   11:00 to 12:00                    0
        local    14:00   12:05 to 14:00                    0
        merged   14:00   11:00 to 12:00, 12:05 to 14:00    12:00
    """
    emptied_at = local.merge(older).previously_emptied_at
    is_caused_by_older = emptied_at == older.cutoff  # rather than by a delete or by another TTL
    return is_caused_by_older and emptied_at > local.previously_emptied_at


# -- a counter that was deleted and created again


def revoke_outdated_expiry(local: Entry | None, remote: CounterEntry, gc_horizon: GcHorizon) -> CounterEntry:
    """Return ``remote`` after revoking the old TTLs that would expire data in ``local``, or else unchanged.

    Suppose that a counter has a TTL until noon, and that node A is cut off and adds 5 to its copy. The others
    delete and collect the counter. At 11:00, node B creates it again by adding 1, without a TTL. When A
    returns, a plain merge would expire B's 1 at noon::

        local row                                B: 1    no TTL
        remote row                       A: 5            expires at noon
        merged before noon               A: 5    B: 1    never expires
        merged long after noon           A: 0    B: 1    never expires      (the 5 had expired, and stays so)

    The caller has already taken the deleted increments out of ``remote``.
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
    if not is_outdated(local.expiry, ttl, has_seen=gc_horizon.seen.covers):
        return False
    # A counter also has a register for its last PUT, which stores the TTL that came with that PUT.
    return local.register is None or ttl.dot not in local.register.dots()


def _would_expire(local: CounterEntry, ttl: Expiry, gc_horizon: GcHorizon) -> bool:
    """Return True if ``ttl`` threatens the new counter. If not, it is left to expire the peer's data."""
    expires_at = ttl.cutoff
    if any(shard.timestamp < expires_at for shard in local.shards if not shard.is_reset):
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
