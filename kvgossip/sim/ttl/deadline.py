"""Works out from the requests of a simulated run by when a write must have expired.

The deadline is the end of the first TTL that certainly applies to the write. For example, after
``SADD x; EXPIRE short``, x must be gone when the short TTL ends. If another node runs ``PERSIST`` meanwhile,
x has no deadline. Clocks are skewed, so a TTL ends somewhere between its ``earliest_ms`` and ``latest_ms``.

Each request is an ``Event``, and has *observed* the events that had reached its node. In the examples below,
nodes a and b both have the key, and are partitioned except at a ``sync``.
"""

from math import inf

from kvgossip.model.ids import is_element
from kvgossip.sim.ttl.event_log import EventLog, Ttl
from kvgossip.sim.ttl.events import Event
from kvgossip.sim.ttl.storage_limits import shares_total_with_later_increment


def expiry_deadline_ms(log: EventLog, write: Event) -> float:
    """Return the time from which ``write`` must be invisible, or infinity if it may stay."""
    ttls = [
        ttl for ttl in log.ttls_ending_after(write) if _covers(log, ttl, write) and _stays_in_force(log, ttl)
    ]
    return min((ttl.latest_ms for ttl in ttls), default=inf)


def _covers(log: EventLog, ttl: Ttl, write: Event) -> bool:
    """Return True if ``write`` must disappear when ``ttl`` runs out."""
    # "a: SET; b: EXPIRE short". The EXPIRE applied to the old value, so a's new value may stay.
    if write.is_kv_put_unseen_by(ttl.set_by):
        return False
    # "a: INCR; b: EXPIRE short; the TTL ends; a: INCR". A counter stores only the total of a's increments.
    # The second one must stay, so the first may stay with it.
    if shares_total_with_later_increment(log, write, ttl):
        return False
    return ttl.is_running_at(write)


def _stays_in_force(log: EventLog, ttl: Ttl) -> bool:
    """Return True if no request can have replaced or discarded ``ttl`` before it ran out."""
    if any(_recreates_counter_without(log, increment, ttl) for increment in log.increments):
        return False
    # "a: SET; b: EXPIRE short; sync; a: INCR". The EXPIRE (a touch) applied to the value that was replaced.
    if any(log.has_touch_lost_to_put(touch=ttl.set_by, put=other) for other in log.puts_and_deletes):
        return False
    return all(_is_too_late(change, ttl) for change in log.changes_since(ttl))


def _is_too_late(change: Event, ttl: Ttl) -> bool:
    """Return True if the node that made ``change`` knew of ``ttl``, and had seen it run out."""
    return change.has_observed(ttl.set_by) and change.wall_ms >= ttl.latest_ms


def _recreates_counter_without(log: EventLog, increment: Event, ttl: Ttl) -> bool:
    """Return True if ``increment`` recreated a deleted ``kv`` counter, which does not inherit ``ttl``."""
    if is_element(increment.key) or increment is ttl.set_by:
        return False
    if increment.has_observed(ttl.set_by):
        # "a: DEL; b: EXPIRE short; sync; a: INCR". The key is missing before its expiry, so it was deleted.
        return not increment.found_key and increment.wall_ms < ttl.earliest_ms
    # "b: DEL; a: SET EX short; b: INCR". Creating the counter clears any TTL, except one that was set later.
    return _found_key_deleted(log, increment) and not ttl.set_by.is_after(increment)


def _found_key_deleted(log: EventLog, event: Event) -> bool:
    """Return True if the key had existed on the node of ``event``, but all its writes were deleted."""
    has_seen_any_request = bool(event.observed)
    return has_seen_any_request and not log.writes_present_at(event)
