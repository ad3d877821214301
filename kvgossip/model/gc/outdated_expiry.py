"""Recognizes a peer's copy of a TTL that this node has already garbage-collected.

1. A set is due to expire at noon, and a client removes that TTL.
2. Garbage collection (GC) drops the row that stored the removal.
3. A peer that was away sends "expires at noon". Nothing here overrides it, so a merge would empty the set.

Such a TTL of a counter, set or map is *outdated*: this node has applied it before, as its dot (write ID)
shows, and yet a merge would put it into effect again. Without GC, merging a write twice changes nothing.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.crdt.expiry import NO_TTL, Expiry


def is_outdated(local: Expiry | None, remote: Expiry, has_seen: Callable[[Dot], bool]) -> bool:
    """Return True if ``remote`` was applied here before, and yet a merge would put it into effect."""
    if remote.at_ms == NO_TTL or not has_seen(remote.dot):
        return False
    if local is None or local.loses_to(remote):
        return True  # it would become the current TTL
    # Besides the current TTL, an ``Expiry`` keeps a short history of earlier ones.
    was_collected = all(period.dot != remote.dot for period in local.ttl_periods())
    return was_collected and _would_expire_retroactively(local, remote)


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
