"""Redis keyspace notifications for all readable keys, including changes made on other nodes.

They are derived from a watch, which reports states rather than commands. Changes in quick succession are
therefore coalesced, and every write of a string is reported as ``set``.
"""

from collections.abc import Iterable
from functools import cache

from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.database_names import DatabaseKey
from kvgossip.model.ids import (
    Key,
    Kind,
    collection_of,
    is_collection_key,
    is_element,
    kind_of,
)
from kvgossip.model.permissions import Action
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.service.caller import Caller, check_ready
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.keyspace.claims import is_claim
from kvgossip.service.keyspace.key_types import COLLECTION_TYPES, TYPES, has_live_element, may_be_collection
from kvgossip.service.keyspace.keyspace import Keyspace
from kvgossip.service.keyspace.naming import redis_key_of, stored_key
from kvgossip.service.watch import HEARTBEAT_S, Watcher, WatchEvent

EMPTY_CHECK_COST_MAX = 1_000
"""A hash or set with more tombstones than this is not reported as deleted when it loses its last element."""
_ELEMENT_EVENTS = {Kind.MAP: ("hset", "hdel"), Kind.SET: ("sadd", "srem")}
type _Notifications = dict[tuple[DatabaseKey, str], None]
"""An ordered set of (key, Redis event name) pairs."""


class KeyEvents:
    """A subscription, which the caller must close. Raises ``OperationError`` if the node is not ready."""

    def __init__(self, caller: Caller) -> None:
        self._keyspace = Keyspace(caller)
        readable = caller.permit.permissions.stored_prefixes(Action.READ)
        prefixes = tuple(Key(bytes([kind]) + prefix) for kind in sorted(TYPES) for prefix in readable)
        # Redis reports a change of a TTL, but not the delete of a key that had no value.
        target = WatchTarget(prefixes, includes_renewals=True, includes_redundant_deletes=False)
        self._watcher = Watcher(caller, target, only_new=True)
        self.close = self._watcher.close

    async def start(self) -> None:
        """Return once all further changes will be reported."""
        while self._watcher.only_new:
            await self.next()

    async def next(self) -> list[tuple[DatabaseKey, str]]:
        """Wait for changes, and return their keys and events. Raises ``OperationError`` if some are lost."""
        events = await self._watcher.next_events(HEARTBEAT_S)
        keyspace = self._keyspace
        if self._watcher.end_reason is not None:
            # Prefer a specific error: the caller has lost its access, or the node is not ready.
            keyspace.caller.permit.check()
            check_ready(keyspace.caller.node)
            raise OperationError(Reason.NOT_READY, "the node has ended the subscription; subscribe again")
        keyspace.begin_run()  # the reads below use the committed rows and the current time
        notifications, shrunk = self._translate(events or ())
        for collection, redis_key in shrunk.items():
            if self._has_elements(collection) is False:
                # As in Redis, ``del`` is the last event of an emptied hash or set. The TTL is removed with
                # the last element, which must not be reported as a PERSIST.
                notifications.pop((redis_key, "persist"), None)
                notifications.pop((redis_key, "del"), None)
                notifications[redis_key, "del"] = None
        return list(notifications)

    def _translate(self, events: Iterable[WatchEvent]) -> tuple[_Notifications, dict[Key, DatabaseKey]]:
        """Return the notifications for changed rows, and the hashes and sets that have lost an element."""
        notifications: _Notifications = {}
        shrunk: dict[Key, DatabaseKey] = {}
        has_other_type = cache(self._has_other_type)
        for event in events:
            if event.name == "reset":  # the watch cannot continue without a gap
                raise OperationError(Reason.BEHIND, f"notifications were lost, because {event.reason}")
            row = event.view
            if row is None or is_claim(row):
                continue
            redis_key = redis_key_of(self._keyspace, row.key)
            if redis_key is None:
                continue  # only HTTP clients can address this row
            if row.value is None and has_other_type(redis_key, kind_of(row.key)):
                continue  # the key was not removed: it has changed its type
            for event_name in _redis_event_names(event):
                notifications[redis_key, event_name] = None
            if row.value is None and is_element(row.key):
                shrunk[collection_of(row.key)] = redis_key
        return notifications, shrunk

    def _has_other_type(self, key: DatabaseKey, changed_kind: Kind) -> bool:
        """Return True if Redis clients now see ``key`` with a different type."""
        keyspace = self._keyspace
        with keyspace.using(key.database):
            if keyspace.read(stored_key(keyspace, Kind.KV, key.name)).value is not None:
                return changed_kind is not Kind.KV
            for kind in COLLECTION_TYPES if may_be_collection(keyspace, key.name) else ():
                if self._has_elements(stored_key(keyspace, kind, key.name)):
                    return changed_kind is not kind
        return False

    def _has_elements(self, collection: Key) -> bool | None:
        """Return whether a hash or set has a live element, or None if it has too many tombstones to tell."""
        steps = has_live_element(self._keyspace, collection)
        cost_max = self._keyspace.cost + EMPTY_CHECK_COST_MAX
        try:
            while self._keyspace.cost < cost_max:
                next(steps)
        except StopIteration as stop:
            return bool(stop.value)
        return None


def _redis_event_names(event: WatchEvent) -> list[str]:
    view = event.view
    assert view is not None
    if is_element(view.key):
        added, removed = _ELEMENT_EVENTS[kind_of(view.key)]
        return [removed if view.value is None else added]
    if isinstance(view.entry, CollectionExpiry):
        has_ttl = view.entry.expiry.at_ms > 0
    else:
        has_ttl = view.value is not None and view.value.expires_ms > 0
    match event.name:
        case "put":
            return ["set", "expire"] if has_ttl else ["set"]
        case "renew" if view.value is not None or is_collection_key(view.key):
            return ["expire" if has_ttl else "persist"]
        case "delete":
            return ["del"]
        case "expire":
            return ["expired"]
    return []
