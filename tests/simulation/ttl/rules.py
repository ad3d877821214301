"""The four TTL rules, as an oracle that knows the events of a history and nothing about stored rows.

1. ``RenewalsProtectWrites``: an expiry removes no write that was made under a later renewal, or after the TTL
   was cleared, even if another node has not heard of that.
2. ``DeletesAreFinal``: what a delete observed never returns.
3. ``ReportedTtlIsTrue``: once nodes have converged, the key disappears at the reported time, and does not
   change by itself at any other time. A TTL that was replaced has no effect.
4. ``ExpiryIsOnTime``: expiry is late by at most the clock skew, also under continuous writes.

From the events on one key, the oracle derives how long each write must stay visible (``required_survival``),
and by when it must be gone (``expiry_deadline_ms``). For example, after ``SADD x; EXPIRE short`` and a timely
``EXPIRE long`` on any node, x must be visible until the long TTL runs out, and gone afterwards.

A *change* is an event that sets or clears the TTL: an ``EXPIRE`` or ``PERSIST`` (a *touch*), a ``SET``, an
increment that creates a counter with a TTL, or a delete that leaves the key empty. The rules leave open
whether a change replaces a TTL that its node never received. The oracle demands that the later one wins
(``is_after``), except that a change need not affect a ``SET`` that it has not observed: that value carries
its own TTL or lack of one, and the change was meant for another.

Three cases are relaxed, because a merge sees only rows, and rows do not store enough:

* A plain value stores its last PUT or DELETE, and nothing about earlier ones (``is_put_forgotten``).
* After a sweep, no renewal can bring a value back (``may_be_swept_first``).
* A counter stores when its TTL was set and cleared, but only one total and timestamp per node
  (``shares_total_with_later_increment``).

In the first two, the write must still last until the unreplaced TTL runs out. The third is an exception to
rule 4, and keeps data. In each, two runs that call for different results leave a node with identical rows
(``tests/sim/test_ttl_limits.py``). In the examples below, nodes a and b are partitioned except at a ``sync``.
"""

from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import NamedTuple

from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.ids import is_collection_key, is_element
from tests.simulation.ttl.commands import Action, Event, undeleted_writes
from tests.simulation.ttl.node import Reading
from tests.simulation.world.checker import Violation

RENEWALS_PROTECT_WRITES = "RenewalsProtectWrites"
DELETES_ARE_FINAL = "DeletesAreFinal"
REPORTED_TTL_IS_TRUE = "ReportedTtlIsTrue"
EXPIRY_IS_ON_TIME = "ExpiryIsOnTime"


class Bounds(NamedTuple):
    """When a write that no delete has observed must be visible, and when it must be gone."""

    write: Event
    survival: Survival
    deadline_ms: float


class Oracle:
    """Judges the reads of a node that has received all ``events``."""

    def __init__(self, events: Sequence[Event], *, swept_in_partition: bool) -> None:
        """``swept_in_partition`` is True if nodes removed expired values before they had all ``events``."""
        self._log = log = EventLog(events, swept_in_partition=swept_in_partition)
        self._bounds = [
            Bounds(write, required_survival(log, write), expiry_deadline_ms(log, write))
            for write in undeleted_writes(events)
        ]
        self._undeleted_mask = sum(bounds.write.id for bounds in self._bounds)

    def check(self, read: Callable[[int], Reading], slowest_ms: int, fastest_ms: int) -> Iterator[Violation]:
        """Read now, by the slowest and by the fastest clock, and at each future expiry time.

        The reported TTL is judged by the fastest clock. A slower node may still count down to an expiry after
        which a faster one has already recreated the key.
        """
        reported = read(fastest_ms)
        times_ms = {slowest_ms, fastest_ms, reported.expires_ms - 1, reported.expires_ms}
        for ttl in self._log.ttls:
            times_ms.update((ttl.earliest_ms, ttl.latest_ms))
        for wall_ms in sorted(times_ms):
            if wall_ms < slowest_ms:
                continue
            reading = read(wall_ms)
            yield from self._check_writes(reading.total, wall_ms, max(wall_ms, fastest_ms))
            has_expired = NO_TTL < reported.expires_ms <= wall_ms
            expected = Reading(0, NO_TTL) if has_expired else reported
            if wall_ms > fastest_ms and reading != expected:
                yield Violation(REPORTED_TTL_IS_TRUE, f"{reported} became {reading} at {wall_ms}")

    def _check_writes(self, visible_mask: int, wall_ms: int, fastest_ms: int) -> Iterator[Violation]:
        """Check a read at ``wall_ms``. A write may be gone once it has expired by the fastest clock."""
        if revived := visible_mask & ~self._undeleted_mask:
            yield Violation(DELETES_ARE_FINAL, f"deleted writes worth {revived} are visible at {wall_ms}")
        for write, survival, deadline_ms in self._bounds:
            if visible_mask & write.id:
                if wall_ms >= deadline_ms:
                    yield Violation(EXPIRY_IS_ON_TIME, f"write {write.id} is still visible at {wall_ms}")
            elif fastest_ms < survival.visible_until_ms and not may_lose_conflict(self._log, write):
                is_protected_by_renewal = fastest_ms < survival.protected_until_ms
                rule = RENEWALS_PROTECT_WRITES if is_protected_by_renewal else REPORTED_TTL_IS_TRUE
                yield Violation(rule, f"write {write.id} is already gone at {wall_ms}")


# -- queries on the events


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
        self.ttl_changes = [event for event in events if event.changes_ttl]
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


# -- how long a write must stay visible


class Survival(NamedTuple):
    """A write may disappear as soon as any TTL runs out that it has not escaped, in one of two ways:

    * It is *protected* if its own node knew that the TTL had been renewed or cleared, as in
      ``EXPIRE short; EXPIRE long; SADD x``.
    * It is *rescued* if any node replaced the TTL before it ran out, as in
      ``SADD x; EXPIRE short; EXPIRE long``, even if the last command ran on another node.

    They are kept apart because losing the write violates a different rule in each case.
    """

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
    """Return True if ``change`` replaced ``ttl`` in time, and its effect cannot get lost in a partition."""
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
    if is_element(write.key):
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


# -- by when a write must be gone


def expiry_deadline_ms(log: EventLog, write: Event) -> float:
    """Return the end of the first TTL that certainly applies to ``write``, or infinity if it may stay."""
    ttls = [
        ttl for ttl in log.ttls_ending_after(write) if _covers(log, ttl, write) and _stays_in_force(log, ttl)
    ]
    return min((ttl.latest_ms for ttl in ttls), default=inf)


def _covers(log: EventLog, ttl: Ttl, write: Event) -> bool:
    """Return True if ``write`` must disappear when ``ttl`` runs out."""
    # "a: SET; b: EXPIRE short". The EXPIRE applied to the old value, so a's new value may stay.
    if write.is_kv_put_unseen_by(ttl.set_by):
        return False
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


# -- the three relaxed cases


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
