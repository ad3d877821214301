"""Tells the TTL model checker when a write may be missing because it lost a conflict, and not by expiry.

For example, if two partitioned nodes each ``SET`` a key, last-write-wins discards one of the values. Each
request is an ``Event``, and has *observed* the events that had reached its node.
"""

from kvgossip.model.ids import is_collection_key, is_element
from kvgossip.sim.ttl.commands import Action
from kvgossip.sim.ttl.event_log import EventLog
from kvgossip.sim.ttl.events import Event


def may_lose_conflict(log: EventLog, write: Event) -> bool:
    """Return True if last-write-wins lets a concurrent request discard ``write``, whatever its TTL."""
    for other in log.puts_and_deletes:
        # A request's timestamp is at least its ``wall_ms``, and at most its ``hlc_ms``.
        is_certainly_earlier = write.has_observed(other) or other.hlc_ms < write.wall_ms
        if other is not write and not is_certainly_earlier and _removes_unseen_write(log, other, write):
            return True
    return False


def _removes_unseen_write(log: EventLog, later: Event, write: Event) -> bool:
    if is_collection_key(later.key):
        # A set or map that has had a TTL is deleted by making it expire, which removes all earlier writes.
        return any(later.has_observed(change) for change in log.ttl_changes)
    if later.action is Action.DELETE and is_element(write.key):
        return False  # set members and map fields are add-wins
    return later.key == write.key and write.action is Action.PUT
