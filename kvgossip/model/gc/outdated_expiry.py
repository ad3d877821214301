"""Recognizes and revokes a peer's copy of a TTL that this node has already garbage-collected.

1. A set is due to expire at noon, and a client removes that TTL.
2. Garbage collection (GC) drops the row that stored the removal.
3. A peer that was away sends "expires at noon". Nothing here overrides it, so a merge would empty the set.

Such a TTL of a counter, set or map is *outdated*: this node has applied it before, as its dot (write ID)
shows, and yet a merge would put it into effect again. Without GC, merging a write twice changes nothing.

An ``Expiry`` holds the current TTL and a short history of *periods*, each a TTL with its timely renewals. A
gap between two periods means that the data expired, so an earlier TTL can do harm too.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.crdt.expiry import NO_TTL, Expiry


def is_outdated(local: Expiry | None, remote: Expiry, has_seen: Callable[[Dot], bool]) -> bool:
    """Return True if ``remote`` was applied here before, and yet a merge would put it into effect."""
    if remote.at_ms == NO_TTL or not has_seen(remote.dot):
        return False
    if local is None or local.loses_to(remote):
        return True  # it would become the current TTL
    was_collected = all(period.dot != remote.dot for period in local.ttl_periods())
    return was_collected and _would_expire_retroactively(local, remote)


def split_by_period(expiry: Expiry) -> list[Expiry]:
    """Return each earlier TTL as an expiry of its own, and then ``expiry``, to be checked one by one."""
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
    # The current period, "11:00 to noon", becomes "from 11:00 on", or a later TTL would leave a gap after it.
    current_period = ttl.ttl_periods()[-1]
    unending_period = current_period._replace(last_stamp=stamp, at_ms=NO_TTL)
    renewal = never._replace(ttl_history=(unending_period,))
    return ttl.merge(renewal)  # keeps the earlier periods


def _would_expire_retroactively(local: Expiry, older: Expiry) -> bool:
    """Return True if ``older`` would expire data by entering the history, although ``local`` stays current.

    For example::

        older    set at 11:00, expires at 12:00
        local    set at 12:05, expires at 14:00
        merged   expires at 14:00, and was emptied at 12:00, because no TTL was set in time to prevent that
    """
    emptied_at = local.merge(older).previously_emptied_at
    is_caused_by_older = emptied_at == stamp_at(older.at_ms)  # rather than by a delete or by another TTL
    return is_caused_by_older and emptied_at > local.previously_emptied_at
