"""The three cases in which the TTL model checker relaxes its rules, because rows do not store enough.

Ideally, a later request replaces a TTL even if its node never received that TTL, and each increment expires
by its own timestamp. A merge, however, sees only rows:

* A plain value stores its last PUT or DELETE, and nothing about earlier ones.
* A counter stores when its TTL was set and cleared, but only one total and timestamp per node.
* A *sweep* replaces an expired value with a tombstone, after which no renewal can bring it back.

In each case, two runs that call for different results leave a node with identical rows
(``tests/sim/test_ttl_limits.py``). In the examples, nodes a and b are partitioned until the end. Each request
is an ``Event``, and has *observed* the events that had reached its node.
"""

from kvgossip.sim.ttl.commands import Action
from kvgossip.sim.ttl.event_log import EventLog, Ttl
from kvgossip.sim.ttl.events import Event


def shares_total_with_later_increment(log: EventLog, write: Event, ttl: Ttl) -> bool:
    """Return True if the increment ``write`` may outlive ``ttl``, because its node incremented again.

    1. Node a increments (``write``).
    2. Node b sets ``ttl``, which runs out.
    3. Node a, unaware of that, increments again.

    The second increment must stay, and separating the two would take a timestamp for every increment.
    """
    return write.action is Action.INCREMENT and any(
        (later.node, later.key) == (write.node, write.key)
        and not later.has_observed(ttl.set_by)
        and not ttl.is_running_at(later)
        for later in log.increments
    )


def is_put_forgotten(log: EventLog, put: Event, ttl: Ttl) -> bool:
    """Return True if ``put`` need not clear ``ttl``, because it was overwritten without a trace.

    1. Node a creates a counter with ``ttl``.
    2. Node b writes a plain value (``put``), which should clear that TTL.
    3. Node b deletes the value.

    Node b is left with the same row as if step 2 had come first, in which case the counter must expire.
    """
    if put.action is not Action.PUT or _leaves_lasting_trace(log, put):
        return False
    for other in log.puts_and_deletes:
        may_overwrite = other is not put and not put.is_after(other)  # it is later, or tied
        if may_overwrite and not _keeps_ttl_cleared(log, other, put, ttl):
            return True
    return False


def _leaves_lasting_trace(log: EventLog, put: Event) -> bool:
    """Return True if the row records that ``put`` cleared the TTL, even after the value is overwritten.

    A node records this if it knows that the key has had a TTL, or when it turns the value into a counter.
    """
    has_become_counter = any(log.writes_present_at(increment) == [put] for increment in log.increments)
    return _knows_of_a_ttl(log, put) or has_become_counter


def _keeps_ttl_cleared(log: EventLog, overwrite: Event, put: Event, ttl: Ttl) -> bool:
    """Return True if ``ttl`` stays cleared although ``overwrite`` replaces the value of ``put``."""
    if overwrite.has_observed(put) and _knows_of_a_ttl(log, overwrite):
        return True  # this node knows of a TTL, so it records that ``put`` cleared it
    # Another PUT before the expiry clears the TTL just as well.
    return overwrite.action is Action.PUT and ttl.is_running_at(overwrite)


def _knows_of_a_ttl(log: EventLog, event: Event) -> bool:
    return any(event.has_observed(ttl.set_by) for ttl in log.ttls)


def may_be_swept_first(log: EventLog, write: Event, change: Event, ttl: Ttl) -> bool:
    """Return True if a sweep may remove the value ``write`` before ``change`` arrives to extend ``ttl``.

    1. Both nodes have a value (``write``) that expires at 10:00.
    2. At 9:59, node b renews it until 10:05 (``ttl``).
    3. At 10:01, node a finds the value expired, and starts a counter that lasts until 11:00 (``change``).
    4. At 10:06, node b sweeps the value.

    Step 3 came before 10:05, so the value should last until 11:00. But neither node still has a live copy.
    """
    if not log.swept_in_partition or not write.is_kv_put or change.has_observed(ttl.set_by):
        return False
    return _had_expired_at(log, write, change)


def _had_expired_at(log: EventLog, write: Event, event: Event) -> bool:
    """Return True if ``write`` had expired as far as the node of ``event`` knew."""
    known_changes = [change for change in log.ttl_changes if event.has_observed(change)]
    passed = [ttl for ttl in log.ttls if ttl.set_by in known_changes and ttl.earliest_ms <= event.wall_ms]

    def was_replaced(ttl: Ttl) -> bool:
        return any(ttl.is_replaced_in_time(change, for_write=write) for change in known_changes)

    return not all(was_replaced(ttl) for ttl in passed)
