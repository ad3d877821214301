"""Keeps a peer that was away from undoing what has happened to the TTL of a set or map.

A set or map has a row per element and one for its TTL. Suppose that the peer sends "expires at noon", a TTL
whose row this node has since garbage-collected. That TTL ended in one of two ways:

* A client canceled it. It must be revoked, or it would expire live elements.
* It ran out. The peer must keep it, to expire any elements from before noon that reached no other node.

No record says which, but garbage collection (GC) leaves evidence, because it removes an expired set in order.
The *GC horizon*, on which all nodes agree (``model/gc/horizon.py``), tracks the progress:

1. ``expired_ms`` reaches noon. No renewal of the TTL can still arrive, so nodes start to delete the elements.
2. ``cleared_ms`` reaches noon. All nodes have deleted the elements. Only now is the TTL row collected.

Between the two steps, the peer may also send an expired element, which ``without_expired_element`` deletes.
"""

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp, stamp_at
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.deleted_writes import counter_or_empty
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import is_outdated, revocation_of, split_by_period
from kvgossip.model.ids import (
    Key,
    collection_of,
    element_bounds,
    is_element,
)
from kvgossip.node.write_path.datatypes.collection_lookup import find_collection_expiry
from kvgossip.node.write_path.group_commit import GroupCommit

SCANNED_ELEMENTS_MAX = 1_000
"""Limits the search for evidence, during which the node serves no clients."""


def find_canceled_ttls(
    group_commit: GroupCommit, gc_horizon: GcHorizon, key: Key, local: Entry | None, remote: CollectionExpiry
) -> frozenset[Dot]:
    """Return the dots (write IDs) of the TTLs in a peer's row that were canceled and collected here."""
    local_ttl = local.expiry if isinstance(local, CollectionExpiry) else None
    ttls = split_by_period(remote.expiry)  # the current TTL, and the earlier ones that the row remembers

    def has_seen(dot: Dot) -> bool:
        return group_commit.has_applied((dot,))

    # A TTL that was applied here before, and yet is missing from the local row, must have been collected.
    collected = {ttl.dot for ttl in ttls if is_outdated(local_ttl, ttl, has_seen)}
    return frozenset(
        ttl.dot
        for ttl in ttls
        if ttl.dot in collected and _is_presumed_canceled(group_commit, gc_horizon, key, ttl)
    )


def revoke_ttls(row: CollectionExpiry, canceled: frozenset[Dot]) -> CollectionExpiry:
    """Override each canceled TTL with a "never expires", which serves as its tombstone."""
    for ttl in split_by_period(row.expiry):
        if ttl.dot in canceled:
            row = row.merge(CollectionExpiry(revocation_of(ttl)))
    return row


def without_expired_element(
    group_commit: GroupCommit, gc_horizon: GcHorizon, key: Key, remote: Entry
) -> Entry:
    """If ``remote`` is an element of an expired set or map, drop its writes from before the expiry.

    Expiry is judged at the horizon's ``expired_ms`` (0 until GC first sets it), not at the current time,
    because a delayed renewal could still undo a more recent expiry.
    """
    expired_ms = gc_horizon.expired_ms
    if not expired_ms or not is_element(key) or not isinstance(remote, MvRegister | CounterEntry):
        return remote
    expiry = find_collection_expiry(group_commit, collection_of(key))
    # ``gc_cutoff`` is the timestamp below which the writes to the set or map are gone for good.
    return remote if expiry is None else remote.delete_before(expiry.gc_cutoff(expired_ms))


def _is_presumed_canceled(
    group_commit: GroupCommit, gc_horizon: GcHorizon, set_or_map: Key, ttl: Expiry
) -> bool:
    """Return True if a collected TTL seems to have been canceled, and False if it may have run out.

    If a TTL runs out, GC first deletes the elements on all nodes, and then the TTL row. A row that went
    sooner, or an element that has outlived the TTL, is therefore evidence that it was canceled.
    """
    if ttl.at_ms > gc_horizon.cleared_ms:
        return True  # had it run out, its row would still be here
    elements = group_commit.scan(*element_bounds(set_or_map))
    for scanned_count, (key, data) in enumerate(elements):
        if scanned_count == SCANNED_ELEMENTS_MAX:
            return True  # the safer guess: it may keep expired elements, but never deletes live ones
        for dot, stamp in _live_writes(decode_entry(key, data)):
            if stamp < stamp_at(ttl.at_ms) and gc_horizon.seen.covers(dot):
                return True  # all nodes had this write from before the expiry, yet GC did not delete it
    return False


def _live_writes(element: Entry) -> list[tuple[Dot, Stamp]]:
    """An element is a multi-value register, plus a total per writer (a shard) if it was incremented."""
    counter = counter_or_empty(element)
    writes = [(shard.dot, shard.stamp) for shard in counter.shards if not shard.is_reset]
    if isinstance(counter.register, MvRegister):
        writes += [
            (sibling.dot, sibling.stamp) for sibling in counter.register.siblings if sibling.value is not None
        ]
    return writes
