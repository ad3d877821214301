"""Works out from the requests of a simulated run how long a write must stay visible.

A write may disappear as soon as any TTL runs out that it has not escaped. It escapes a TTL in two ways:

* It is *protected* if its own node knew that the TTL had been renewed or cleared. In
  ``EXPIRE short; EXPIRE long; SADD x``, the short TTL must not remove x.
* It is *rescued* if any node replaced the TTL before it ran out. In ``SADD x; EXPIRE short; EXPIRE long``,
  the short TTL must not remove x either, even if the last command ran on another node.

They are kept apart because losing the write violates a different rule in each case (``rules.py``). Each
request is an ``Event``, and has *observed* the events that had reached its node.
"""

from math import inf
from typing import NamedTuple

from kvgossip.model.ids import is_collection_key, is_element
from kvgossip.sim.ttl.commands import Action
from kvgossip.sim.ttl.event_log import EventLog, Ttl
from kvgossip.sim.ttl.events import Event
from kvgossip.sim.ttl.storage_limits import is_put_forgotten, may_be_swept_first


class Survival(NamedTuple):
    protected_until_ms: float
    """The earliest expiry from which the write is not protected."""
    visible_until_ms: float
    """The earliest expiry from which the write is neither protected nor rescued."""


def required_survival(log: EventLog, write: Event) -> Survival:
    protected_until_ms = visible_until_ms = inf
    for ttl in log.ttls_ending_after(write):
        changes = [change for change in log.changes_since(ttl) if not _is_overruled(log, change, write, ttl)]
        if any(_protects(change, write, ttl) for change in changes):
            continue
        protected_until_ms = min(protected_until_ms, ttl.earliest_ms)
        if not any(_rescues(log, change, write, ttl) for change in changes):
            visible_until_ms = min(visible_until_ms, ttl.earliest_ms)
    return Survival(protected_until_ms, visible_until_ms)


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


def _protects(change: Event, write: Event, ttl: Ttl) -> bool:
    """Return True if ``write`` was made under ``change``, which renewed or cleared ``ttl``."""
    if change is not write and not write.has_observed(change):
        return False
    if change.action is Action.DELETE:
        # A delete clears only a running TTL that it knows of.
        return change.has_observed(ttl.set_by) and ttl.is_running_at(change)
    return change.is_after(ttl.set_by)


def _rescues(log: EventLog, change: Event, write: Event, ttl: Ttl) -> bool:
    """Return True if ``change`` replaced ``ttl`` in time, and the nodes still store enough to act on that."""
    return (
        ttl.is_replaced_in_time(change, for_write=write)
        and not is_put_forgotten(log, change, ttl)
        and not may_be_swept_first(log, write, change, ttl)
    )


def _is_overruled(log: EventLog, change: Event, write: Event, ttl: Ttl) -> bool:
    """Return True if ``change`` lost a conflict on a ``kv`` key, so that ``ttl`` stayed in force.

    In both examples, nodes a and b are partitioned until the sync, and the last ``INCR`` may expire.
    """
    if is_element(write.key):
        return False
    if change.action is Action.DELETE:
        # "a: INCR; b: DEL; sync; a: INCR". The concurrent increment keeps the counter alive, with its TTL.
        return any(
            present.action is Action.INCREMENT and not present.has_observed(change)
            for present in log.writes_present_at(write)
        )
    # "a: SET EX short; b: PERSIST; sync; b: INCR". The PERSIST applied to the value that the SET replaced.
    return log.has_touch_lost_to_put(touch=change, put=ttl.set_by)
