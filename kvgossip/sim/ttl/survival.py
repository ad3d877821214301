"""Works out from the requests of a simulated run how long a write must stay visible.

A write may disappear as soon as any TTL runs out that it has not escaped. It escapes a TTL in two ways:

* It is *protected* if its own node knew that the TTL had been renewed or cleared. In
  ``EXPIRE short; EXPIRE long; SADD x``, the short TTL must not remove x.
* It is *rescued* if any node replaced the TTL before it ran out. In ``SADD x; EXPIRE short; EXPIRE long``,
  the short TTL must not remove x either, even if the last command ran on another node.

They are kept apart because losing the write violates a different rule in each case (``rules.py``).

Each request is an ``Event``. A *change* is one that sets or clears the TTL: an ``EXPIRE`` or ``PERSIST`` (a
*touch*), a ``SET``, an increment that creates a counter with a TTL, or a delete that leaves the key empty.
``x.has_observed(y)`` means that y had reached x's node. ``x.is_after(y)`` is the last-write-wins order, which
also holds if x merely has the later timestamp.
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
    """Find the first TTLs that may remove ``write``.

    Clock skew can delay an expiry, but the write is only guaranteed until the requested one, ``earliest_ms``.
    """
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
    """Return True if ``write`` is or has observed ``change``, and that renewed or cleared ``ttl``."""
    if change is not write and not write.has_observed(change):
        return False
    if change.action is Action.DELETE:
        # A delete clears only a running TTL that it knows of.
        return change.has_observed(ttl.set_by) and ttl.is_running_at(change)
    return change.is_after(ttl.set_by)  # any other change wins by being later, even without knowing the TTL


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

    In both examples, nodes a and b run one command each during a partition. After it heals, an ``INCR``
    (``write``) has observed ``change``, and yet may expire with ``ttl``.
    """
    if is_element(write.key):  # a set member or map field
        return False
    if change.action is Action.DELETE:
        # Both nodes have a counter with ``ttl``. Node a runs INCR, and node b runs DEL (``change``). That
        # INCR survives the DEL, and keeps the counter and its TTL alive. So look for an increment that was
        # still undeleted (present) on the node of ``write``. It must not have observed the DEL, or it would
        # belong to a new counter.
        return any(
            present.action is Action.INCREMENT and not present.has_observed(change)
            for present in log.writes_present_at(write)
        )
    # Node a runs SET with ``ttl``, and node b runs PERSIST (``change``). The PERSIST applied to the old
    # value, so the new one keeps its TTL. The call returns False unless its arguments are a touch and a SET.
    return log.has_touch_lost_to_put(touch=change, put=ttl.set_by)
