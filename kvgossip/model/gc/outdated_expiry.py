"""Recognizes and revokes a peer's copy of a TTL that this node has already garbage-collected.

1. At 11:00, a set gets a TTL until 12:00. That write has the dot (write ID) A:7.
2. At 11:30, a client removes the TTL. Garbage collection (GC) later drops the row that stored the removal.
3. A peer that was away sends A:7 again. Nothing here overrides it, so the set would be emptied at 12:00.

Such a TTL of a counter, set or map is *outdated*. The node *revokes* it, by recreating the removal::

                     dot   stamp            at_ms   ttl_history
    the peer's TTL   A:7   11:00            12:00   from 11:00 to 12:00
    its revocation   A:7   11:00 + 1 tick   never   from 11:00 on

The history lists *periods*, each a TTL with its timely renewals. A gap between two means that the data
expired, so a TTL can do harm even if it is no longer the current one.

A caller therefore lists all TTLs in the peer's ``Expiry`` with ``split_by_period``, and tests each with
``is_outdated``. If it decides to revoke one, it merges ``revocation_of`` that TTL into the peer's entry.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.crdt.expiry import NO_TTL, Expiry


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
            period.dot, period.last_stamp, period.at_ms, permanent_cutoff=STAMP_ZERO, ttl_history=(period,)
        )
        for period in expiry.ttl_periods()[:-1]
    ]
    return [*earlier, expiry]


def revocation_of(ttl: Expiry) -> Expiry:
    """Return a "never expires" that wins over ``ttl``, and stands in for the removal that GC has dropped.

    Every node derives the same one. Its timestamp is only one tick above that of ``ttl``, so any TTL that was
    set after the real removal still wins.
    """
    stamp = Stamp(min(ttl.stamp + 1, STAMP_MAX))
    never = ttl._replace(stamp=stamp, at_ms=NO_TTL)
    if not ttl.ttl_history:  # the format of release 0.4.0 has none
        return never
    # The history needs the same change. If its period still ended at 12:00, a new TTL that is set at 12:05
    # would leave a gap, and the set would count as expired at 12:00 after all.
    current_period = ttl.ttl_periods()[-1]
    unending_period = current_period._replace(last_stamp=stamp, at_ms=NO_TTL)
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
    is_caused_by_older = emptied_at == stamp_at(older.at_ms)  # rather than by a delete or by another TTL
    return is_caused_by_older and emptied_at > local.previously_emptied_at
