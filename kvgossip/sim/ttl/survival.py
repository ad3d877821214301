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

from kvgossip.model.ids import is_element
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


def _protects(change: Event, write: Event, ttl: Ttl) -> bool:
    """Return True if ``write`` was made under ``change``, which renewed or cleared ``ttl``."""
    if change is not write and not write.has_observed(change):
        return False
    if change.action is Action.DELETE:
        # A delete clears only a running TTL that it knows of.
        return change.has_observed(ttl.set_by) and ttl.is_running_at(change)
    return change.is_after(ttl.set_by)


def _rescues(log: EventLog, change: Event, write: Event, ttl: Ttl) -> bool:
    """Return True if ``change`` replaced ``ttl`` in time, and its effect cannot get lost.

    It can get lost in two ways during a partition (``storage_limits.py``):

    * ``change`` is a PUT that is overwritten before it reaches a node with ``ttl``, and so is forgotten.
    * A node sees ``ttl`` run out, and sweeps ``write`` (makes it a tombstone) before ``change`` arrives.
    """
    return (
        ttl.is_replaced_in_time(change, for_write=write)
        and not is_put_forgotten(log, change, ttl)
        and not may_be_swept_first(log, write, change, ttl)
    )


def _is_overruled(log: EventLog, change: Event, write: Event, ttl: Ttl) -> bool:
    """Return True if ``change`` lost a conflict on a ``kv`` key, so that ``ttl`` stayed in force.

    In both examples, nodes a and b are partitioned until the sync, and ``write`` may expire with ``ttl``.
    """
    if is_element(write.key):
        return False
    if change.action is Action.DELETE:
        # Both nodes have a counter with ``ttl``. Then "a: INCR; b: DEL (change); sync; a: INCR (write)".
        # The DEL missed the first INCR, which keeps the counter alive, and its TTL with it.
        return any(
            present.action is Action.INCREMENT and not present.has_observed(change)
            for present in log.writes_present_at(write)
        )
    # "a: SET EX short (ttl); b: PERSIST (change); sync; b: INCR (write)".
    # The PERSIST applied to the value that the SET replaced.
    return log.has_touch_lost_to_put(touch=change, put=ttl.set_by)
