"""A watch for one client: the current keys, then every change, each with a token to resume from.

``node/watches/cursor.py`` decides which keys the client has not seen. This module turns them into events.
"""

from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.ids import Key, Kind, elements_of, is_element
from kvgossip.model.permissions import Act
from kvgossip.model.tokens.watch_token import decode_token, encode_token
from kvgossip.node.read_path.view import View, find_end, view_of
from kvgossip.node.watches.cursor import UNKNOWN, ShownKey, Step, Target
from kvgossip.runtime.member_feed import EndReason
from kvgossip.service.caller import Caller, check_ready
from kvgossip.service.completeness import can_report_absence, check_complete

HEARTBEAT_S = 15.0
"""How long a watch is silent at most, which is less than the time-out of the usual proxies."""


class Event(NamedTuple):
    """``name`` is ``put``, ``conflict``, ``delete``, ``expire`` or ``renew`` for a ``view``, or one of these:

    ``present``: the client has all that the node has. ``mark``: a heartbeat. ``reset``: the client must drop
    what it has, for this ``reason``.
    """

    name: str
    token: str | None
    view: View | None = None
    stamp: Stamp | None = None
    reason: str = ""


def keys_target(caller: Caller, kinds: Iterable[Kind], prefix: bytes) -> Target:
    """The keys that start with ``prefix`` and that the caller may read."""
    readable = caller.permit.readable(prefix)
    return Target(tuple(Key(bytes([kind]) + one) for kind in kinds for one in readable))


def key_target(caller: Caller, key: Key, collection: Key = Key(b"")) -> Target:  # noqa: B008
    """One key, or one element of ``collection``."""
    caller.permit.demand_key(Act.READ, key)
    return Target((key,), is_key=True, whole=collection)


def elements_target(caller: Caller, collection: Key, prefix: bytes) -> Target:
    caller.permit.demand_key(Act.READ, collection)
    return Target((Key(elements_of(collection)[0] + prefix),), whole=collection)


class Watcher:
    """One watch, which must be closed. ``only_new`` leaves out the current keys, unless there is a token.

    Raises ``OperationError`` if the node is not ready or incomplete, and ``TokenError``.
    """

    def __init__(
        self,
        caller: Caller,
        target: Target,
        *,
        token: str = "",
        only_new: bool = False,
        must_reset: bool = False,
    ) -> None:
        """``must_reset``: the client has state whose token cannot be used."""
        node = caller.node
        check_ready(node)
        caller.permit.check()
        check_complete(caller)
        self.token = token
        self.only_new = only_new and not (token or must_reset)
        self.is_present = False
        """True if the last step has left the client with all that the node has."""
        seen = decode_token(node.secret, token, node.replica.find_frontier) if token else None
        anew = UNKNOWN if (token or must_reset) and seen is None else ""
        if self.only_new:
            seen = node.replica.seen_now(target, node.now())
        self._caller = caller
        self._shows_renewals = target.shows_renewals
        self._was_present = False
        self._follower = node.key_feed.follow(target, seen=seen, anew=anew, token=token)
        self.end = self._follower.end
        caller.permit.on_loss(partial(self.end, EndReason.FORBIDDEN))

    @property
    def ended(self) -> EndReason | None:
        return self._follower.ended

    def close(self) -> None:
        self._caller.node.key_feed.unfollow(self._follower)

    async def next_events(self, timeout_s: float) -> list[Event] | None:
        """Wait for the next step. None after the time-out, or at the end.

        Raises ``CorruptRowError``, or ``OperationError`` if the node has become incomplete.
        The events have their own copy of each value, so they should be dropped before the next wait.
        """
        streams = self._caller.node.streams
        step = await self._follower.next(timeout_s, streams.admit)
        if self.ended is None:
            check_complete(self._caller)
        if step is not None:
            return self._events_of(step)
        await streams.turns.take()  # many watches may end at once
        return None

    def heartbeat(self) -> Event:
        """Bring the token up to date if the client has seen everything, so that it does not grow old."""
        seen, node = self._follower.mark(), self._caller.node
        if seen is not None and can_report_absence(self._caller):
            self.is_present = True
            self.token = encode_token(node.secret, seen, node.replica.frontier, node.replica.checkpoints)
        return Event("mark", self.token)

    def _events_of(self, step: Step) -> list[Event]:
        events: list[Event] = []
        if step.anew:
            self.token, self._was_present = "", False
            if not self.only_new:
                events.append(Event("reset", None, reason=step.anew))
        node, wall_ms = self._caller.node, self._caller.wall_ms()
        tokens, self.token = step.tokens(
            node.secret, node.replica.frontier, self.token, node.replica.checkpoints
        )
        if not self.only_new:
            each = zip(step.changes, tokens, strict=True)
            events += filter(None, [self._event_of(change, token, wall_ms) for change, token in each])
        self.is_present = step.is_present
        if step.is_present and not self._was_present:
            self._was_present, self.only_new = True, False
            events.append(Event("present", self.token))
        return events

    def _event_of(self, change: ShownKey, token: str, wall_ms: int) -> Event | None:
        """None if nothing has changed for a reader."""
        key, entry, version, has_expired, is_renewal = change
        end = find_end(self._caller.node.replica, key) if is_element(key) else None
        view = view_of(key, entry, version, wall_ms, end)
        if is_renewal:
            return Event("renew", token, view)
        if isinstance(entry, CollectionExpiry):
            end = entry.end
            if 0 < end.at_ms <= wall_ms:
                return Event("expire", token, view, end.cut(wall_ms))
            is_dropped = end.before == end.stamp and not has_expired
            if is_dropped:
                return Event("delete", token, view, end.cut(wall_ms))
            return Event("renew", token, view) if self._shows_renewals and not has_expired else None
        if entry is None:
            is_collection = key[0] > Kind.MV and not is_element(key)
            return None if is_collection else Event("delete", token, view)
        if view.value is not None:
            name = "conflict" if len(view.siblings) > 1 else "put"
        else:
            name = "delete" if view.is_deleted and not has_expired else "expire"
        return Event(name, token, view, entry.stamp)
