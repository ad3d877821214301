"""Queries on the requests of one simulated TTL run, from which the rules derive what reads may return.

A run uses a single ``kv`` key, set or map. Each client request is an ``Event``, and has *observed* the events
that had reached its node. A ``TOUCH`` is an ``EXPIRE`` or a ``PERSIST``, which changes only the TTL.

Of two TTL changes, the later one wins: ``a.is_after(b)`` if a has observed b or has the greater timestamp.
The exception is a PUT of a ``kv`` key (``SET``), whose value carries its own TTL or lack of one. A TTL change
that has not observed that PUT was meant for another value, and need not affect it.
"""

from collections.abc import Sequence
from typing import NamedTuple

from kvgossip.sim.ttl.commands import Action
from kvgossip.sim.ttl.events import Event, undeleted_writes


class Ttl(NamedTuple):
    """A TTL, and the interval in which it must run out unless it is replaced."""

    set_by: Event
    earliest_ms: int
    """The expiry time that the client asked for."""
    latest_ms: int
    """Later than ``earliest_ms`` only if the clock skew exceeds the TTL, and then by less than the skew."""

    def is_running_at(self, event: Event) -> bool:
        """Return True if ``event`` certainly happened before this TTL ran out.

        Suppose that the TTL ends at 104. A node's wall clock shows 100, but a write to another key has pushed
        its hybrid logical clock (``hlc_ms``) to 105. If the node knows the TTL, it backdates its request to
        before 104. Otherwise the request may get the timestamp 105, which is too late.
        """
        if event is self.set_by or self.set_by.has_observed(event):
            return True
        if event.has_observed(self.set_by):
            # Backdating stops at ``causal_ms``: the latest wall time of this request and those it observed.
            return event.causal_ms < self.earliest_ms
        return event.hlc_ms < self.earliest_ms

    def is_replaced_in_time(self, change: Event, *, for_write: Event) -> bool:
        """Return True if ``change`` renewed or cleared this TTL early enough to save ``for_write``."""
        if change.action is Action.DELETE or for_write.is_kv_put_unseen_by(change):
            return False
        return change.is_after(self.set_by) and self.is_running_at(change)


class EventLog:
    """All events of a run, in the order in which they happened."""

    def __init__(self, events: Sequence[Event], *, swept_in_partition: bool) -> None:
        self._events = events
        self.swept_in_partition = swept_in_partition
        """True if nodes replaced expired values with tombstones before they had received all events."""
        self.ttl_changes = [event for event in events if event.changes_ttl]
        """The events that set or cleared a TTL."""
        # A TTL cannot run out until after the timestamp of the request that set it.
        self.ttls = [
            Ttl(event, earliest_ms=expiry_ms, latest_ms=max(expiry_ms, event.hlc_ms + 1))
            for event in events
            if (expiry_ms := event.requested_expiry_ms) is not None
        ]
        self.puts_and_deletes = [event for event in events if event.action in (Action.PUT, Action.DELETE)]
        self.increments = [event for event in events if event.action is Action.INCREMENT]

    def ttls_ending_after(self, write: Event) -> list[Ttl]:
        """Return the TTLs that could remove ``write``. A write after an expiry recreates the key."""
        return [ttl for ttl in self.ttls if write.wall_ms < ttl.latest_ms]

    def changes_since(self, ttl: Ttl) -> list[Event]:
        """Return the other TTL changes that are later than ``ttl``, or tied with it."""
        return [
            change
            for change in self.ttl_changes
            if change is not ttl.set_by and not ttl.set_by.is_after(change)
        ]

    def writes_present_at(self, event: Event) -> list[Event]:
        """Return the undeleted writes that the node of ``event`` had at the time."""
        return undeleted_writes(earlier for earlier in self._events if event.has_observed(earlier))

    def has_touch_lost_to_put(self, touch: Event, put: Event) -> bool:
        """Return True if a touch lost to a concurrent PUT, and an increment has made that final.

        For example, node a runs ``SET`` while node b runs ``EXPIRE``. After they sync, the key has a's value
        and no TTL, although the ``EXPIRE`` was later. An ``INCR`` then turns the value into a counter, which
        must not get b's TTL either.
        """
        if touch.action is not Action.TOUCH or put.has_observed(touch):
            return False
        return put.is_kv_put_unseen_by(touch) and any(
            increment.has_observed(touch) and self._is_first_increment_of(increment, put)
            for increment in self.increments
        )

    def _is_first_increment_of(self, increment: Event, put: Event) -> bool:
        """Return True if ``increment`` found only PUTs, of which ``put`` was the latest."""
        found = self.writes_present_at(increment)
        return put in found and all(other.action is Action.PUT and not other.is_after(put) for other in found)
