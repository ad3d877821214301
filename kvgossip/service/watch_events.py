"""Translates a changed row into the event that a watch's client sees.

For example, a tombstone becomes ``delete``, and a key with several siblings becomes ``conflict``.
"""

from typing import NamedTuple

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.ids import Kind, is_element, kind_of
from kvgossip.node.read_path.view import View, read_collection_expiry, view_of
from kvgossip.node.watches.step import KeyUpdate
from kvgossip.node.watches.target import WatchTarget
from kvgossip.service.caller import Caller


class WatchEvent(NamedTuple):
    """An event of a watch. Its ``name`` is one of these::

        put, delete, expire   ``view`` is the new state of a key, or of a whole set or map
        conflict              like ``put``, but the key has several siblings
        renew                 the TTL has changed, but the value has not
        present               the client has caught up
        mark                  a heartbeat
        reset                 the client must discard its state because of ``reason``

    ``token`` lets the client resume after this event.
    """

    name: str
    token: str | None
    view: View | None = None
    stamp: Stamp | None = None
    """The timestamp of the write. For a whole set or map, all elements written before it are gone."""
    reason: str = ""


def event_of(
    caller: Caller, target: WatchTarget, change: KeyUpdate, token: str, wall_ms: int
) -> WatchEvent | None:
    """Return the event for a change, or None if the change is invisible to readers."""
    key, entry, version, is_caused_by_expiry, is_ttl_only = change
    expiry = read_collection_expiry(caller.node.replica, key) if is_element(key) else None
    view = view_of(key, entry, version, wall_ms, expiry)
    if is_ttl_only:
        return WatchEvent("renew", token, view)
    if isinstance(entry, CollectionExpiry):
        return _collection_event(target, change, entry.expiry, token, view, wall_ms)
    if entry is None:
        # The removal of the row that held a set's or map's TTL changes nothing for readers.
        is_collection = kind_of(key) not in (Kind.KV, Kind.MV) and not is_element(key)
        return None if is_collection else WatchEvent("delete", token, view)
    if view.value is not None:
        name = "conflict" if len(view.siblings) > 1 else "put"
    else:
        name = "delete" if view.is_deleted and not is_caused_by_expiry else "expire"
    return WatchEvent(name, token, view, entry.stamp)


def _collection_event(
    target: WatchTarget, change: KeyUpdate, expiry: Expiry, token: str, view: View, wall_ms: int
) -> WatchEvent | None:
    """Return the event for a whole set or map: it expired, was deleted, or got a new TTL."""
    if expiry.has_passed(wall_ms):
        return WatchEvent("expire", token, view, expiry.read_cutoff(wall_ms))
    if change.is_caused_by_expiry:
        # For example, the watch was notified of an expiry at 12:00, but the set got a new TTL before its row
        # was read. The members from before 12:00 are still gone, unless that TTL has undone the expiry.
        cutoff = expiry.previously_emptied_at
        return WatchEvent("expire", token, view, cutoff) if cutoff else None
    if expiry.is_delete:
        return WatchEvent("delete", token, view, expiry.read_cutoff(wall_ms))
    return WatchEvent("renew", token, view) if target.includes_renewals else None
