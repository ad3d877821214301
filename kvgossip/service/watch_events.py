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
    """An event of a watch.

    With a ``view``, ``name`` is ``put``, ``conflict``, ``delete``, ``expire`` or ``renew``. ``conflict``
    means that the key has several siblings, and ``renew`` is a touch: a change of the TTL without rewriting
    the value. Otherwise it is ``present`` (the client has caught up), ``mark`` (a heartbeat) or ``reset``
    (the client must discard its state because of ``reason``).
    """

    name: str
    token: str | None
    view: View | None = None
    stamp: Stamp | None = None
    reason: str = ""


def event_of(
    caller: Caller, target: WatchTarget, change: KeyUpdate, token: str, wall_ms: int
) -> WatchEvent | None:
    """Return the event for a change, or None if the change is invisible to readers."""
    key, entry, version, has_expired, is_ttl_only = change
    expiry = read_collection_expiry(caller.node.replica, key) if is_element(key) else None
    view = view_of(key, entry, version, wall_ms, expiry)
    if is_ttl_only:
        return WatchEvent("renew", token, view)
    if isinstance(entry, CollectionExpiry):
        return _collection_event(target, entry.expiry, token, view, wall_ms, has_expired=has_expired)
    if entry is None:
        # The removal of the row that held a set's or map's TTL changes nothing for readers.
        is_collection = kind_of(key) not in (Kind.KV, Kind.MV) and not is_element(key)
        return None if is_collection else WatchEvent("delete", token, view)
    if view.value is not None:
        name = "conflict" if len(view.siblings) > 1 else "put"
    else:
        name = "delete" if view.is_deleted and not has_expired else "expire"
    return WatchEvent(name, token, view, entry.stamp)


def _collection_event(
    target: WatchTarget, expiry: Expiry, token: str, view: View, wall_ms: int, *, has_expired: bool
) -> WatchEvent | None:
    """Return the event for a whole set or map: it expired, was deleted, or got a new TTL."""
    is_past_deadline = 0 < expiry.at_ms <= wall_ms
    if is_past_deadline:
        return WatchEvent("expire", token, view, expiry.read_cutoff(wall_ms))
    if has_expired:
        # It has a new TTL by now, but the elements from before an earlier expiry are gone.
        cutoff = expiry.previously_emptied_at
        return WatchEvent("expire", token, view, cutoff) if cutoff else None
    if expiry.is_delete:
        return WatchEvent("delete", token, view, expiry.read_cutoff(wall_ms))
    return WatchEvent("renew", token, view) if target.includes_renewals else None
