"""Keeps a peer's old TTL from expiring a counter, set or map after GC has removed its cancellation.

For example:

1. A set is due to expire at noon, and a client removes that TTL.
2. GC collects the row that stored the removal.
3. A stale peer sends "expires at noon". Nothing here overrides it, so a plain merge would empty the set.

A peer's TTL is *outdated* if this node has applied it before, as its dot (write ID) shows, and yet a merge
would make it take effect again. ``is_outdated`` detects that. Such a TTL ended in one of two ways:

* It was canceled, as above, and must not expire anything. ``has_outlived_expiry`` looks for proof of this.
* It ran out at noon, and must still expire any writes from before noon that only the stale peer has.

This module only answers these questions. ``resurrection.py`` and ``recreated_counter.py`` act on the answers.

An ``Expiry`` stores the current TTL and possibly earlier ones. Each, with its renewals, is a *TTL period*. A
TTL that ran out at noon hides all earlier writes, even after a new TTL is set. Noon is then the *cutoff*.
"""

from collections.abc import Callable

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import EMPTY_COUNTER, CounterEntry, as_counter
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry, Expiry
from kvgossip.model.crdt.mv_register import MvRegister


def find_outdated_dots(
    local: Entry | None, remote: CollectionExpiry, has_seen: Callable[[Dot], bool]
) -> frozenset[Dot]:
    """Return the dots of the outdated TTLs in a peer's expiry row for a set or map.

    ``has_seen`` tells whether this node has applied a write. ``split_by_period`` yields one TTL per TTL
    period.
    """
    expiry = local.expiry if isinstance(local, CollectionExpiry) else None
    return frozenset(
        part.dot for part in remote.expiry.split_by_period() if is_outdated(expiry, part, has_seen)
    )


def has_outlived_expiry(element: Entry, expiry: Expiry, seen: NodeClock) -> bool:
    """Return True if a local set member or map field proves that the outdated ``expiry`` was canceled.

    The proof is a live write that precedes the expiry time and is in ``seen``, the writes that all nodes have
    applied. Had the set or map expired, GC would have deleted that write.
    """
    # An element is a multi-value register, plus per-writer totals (shards) if it was incremented.
    counter, cutoff = counter_or_empty(element), stamp_at(expiry.at_ms)
    writes = [(shard.dot, shard.stamp) for shard in counter.shards if not shard.is_reset]
    if isinstance(counter.register, MvRegister):
        writes += [
            (sibling.dot, sibling.stamp) for sibling in counter.register.siblings if sibling.value is not None
        ]
    return any(stamp < cutoff and seen.covers(dot) for dot, stamp in writes)


def is_outdated(local: Expiry | None, remote: Expiry, has_seen: Callable[[Dot], bool]) -> bool:
    """Return True if ``remote`` was applied here before, and yet a merge would make it take effect."""
    if remote.at_ms == NO_TTL or not has_seen(remote.dot):
        return False
    if local is None or local.loses_to(remote):
        return True
    # The local TTL is newer, but the merge keeps ``remote`` as an earlier TTL period. If ``remote`` ran out
    # at noon and the local TTL was first set at 12:05, the cutoff (``previously_emptied_at``) rises to noon.
    # A rise to any other time is due to a delete or another TTL period, and not to this TTL.
    merged_cutoff = local.merge(remote).previously_emptied_at
    raises_cutoff = merged_cutoff > local.previously_emptied_at and merged_cutoff == stamp_at(remote.at_ms)
    # If this node still stores the TTL, GC has not removed it, and the higher cutoff is legitimate.
    is_still_stored = any(period.dot == remote.dot for period in local.ttl_periods())
    return raises_cutoff and not is_still_stored


def counter_or_empty(entry: Entry | None) -> CounterEntry:
    """View a register or counter as a counter, and anything else as an empty one."""
    return EMPTY_COUNTER if entry is None or isinstance(entry, CollectionExpiry) else as_counter(entry)
