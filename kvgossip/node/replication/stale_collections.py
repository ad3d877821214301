"""Decides which parts of a peer's set or map are stale, so that ``stale_filter.py`` drops them unmerged.

A set or map has a row per element and one for its TTL. A peer that was away may send:

* A TTL whose row this node has garbage-collected. If that TTL was canceled, it must be dropped, or it would
  expire live elements (``may_have_taken_effect``).
* An element that has since expired, and must not come back (``without_expired_element``).

Garbage collection (GC) removes an expired set or map in three steps. The *GC horizon*, on which all nodes
agree (``model/gc/horizon.py``), has two times that track the progress. For a set that expired at noon:

1. ``expired_ms`` reaches noon. No renewal of the TTL can still arrive, so nodes start to delete the elements.
2. ``cleared_ms`` reaches noon. All nodes have deleted the elements.
3. Only then is the TTL row collected.
"""

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.gc.outdated_expiry import has_outlived_expiry
from kvgossip.model.ids import (
    Key,
    collection_of,
    element_bounds,
    is_element,
)
from kvgossip.node.write_path.collection_lookup import find_collection_expiry
from kvgossip.node.write_path.group_commit import GroupCommit

SCANNED_ELEMENTS_MAX = 1_000
"""Limits the scan in ``may_have_taken_effect``, during which the node serves no clients.

In a larger set or map, an unscanned element could prove that the TTL was canceled, so it counts as canceled.
A wrong guess then keeps expired elements, whereas the opposite guess could delete live ones.
"""


def may_have_taken_effect(
    group_commit: GroupCommit, gc_horizon: GcHorizon, set_or_map: Key, expiry: Expiry
) -> bool:
    """Return True if the set or map may really have expired, and False if its TTL was canceled.

    Suppose that a peer sends "expires at noon", and this node has garbage-collected that TTL row.
    Either of two signs shows that the TTL was canceled:

    * Noon is after ``cleared_ms``, the time up to which all nodes have emptied their expired sets and
      maps. Had the TTL stayed in force, its row would still be here.
    * An element from before noon still exists, and all nodes had it (it is in the horizon's ``seen``).
      The expiry would have removed that element.

    With neither sign, the caller lets the peer keep its TTL. The peer needs that TTL to expire any elements
    from before noon that never reached another node.
    """
    if expiry.at_ms > gc_horizon.cleared_ms:
        return False
    elements = group_commit.scan(*element_bounds(set_or_map))
    for scanned_count, (key, data) in enumerate(elements):
        if scanned_count == SCANNED_ELEMENTS_MAX:
            return False
        if has_outlived_expiry(decode_entry(key, data), expiry, gc_horizon.seen):
            return False
    return True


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
