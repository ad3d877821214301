"""Decides which writes a read of a counter, set or map must and must not show, and checks a node's rows.

For example, if two of a counter's five increments are required and one is forbidden, ``check_values``
accepts 2, 3 or 4. Both verdicts are derived from the clients' operations, without the stored rows or the
merge code. In doubt, a write is neither.

A counter stores one *total* per writer: the sum of its increments, with the timestamp of the last one. An
expiry removes a total as a whole, so a later increment can keep an earlier one alive.

Times are known only within bounds. An operation's timestamp lies between its ``wall_ms`` and
``stamp_ms_max``. If it sets a TTL (it is then named ``ttl``), that ends between ``expires_ms`` and
``expires_ms_max``.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.entry import Entry, visible_element, visible_value
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, is_element
from kvgossip.replica.writes.operations import Touch, Write
from tests.simulation.expiry.operations import Operation, value_keys
from tests.simulation.world.checker import Violation

INVARIANT = "TtlsHold"


@dataclass(frozen=True)
class ReadContext:
    """The facts by which one read is judged."""

    operations: Sequence[Operation]
    """The operations on this counter, set or map that any node may have applied, in order of submission."""
    applied: NodeClock
    """The node clock of the reading node."""
    now_ms: int
    """The time of the read, by the reading node's clock."""
    collected_ms: int = 0
    """Garbage collection may have removed what expired by this time, even if the reader's clock is behind."""
    has_stale_node: bool = False
    """True if garbage collection went ahead without some node. Any TTL may then apply, or be revoked."""

    @cached_property
    def ttls(self) -> list[Operation]:
        """The operations that gave the whole counter, set or map an expiry time."""
        return [ttl for ttl in self.operations if ttl.expires_ms != NO_TTL and not is_element(ttl.key)]

    def operations_through(self, write: Operation) -> Sequence[Operation]:
        return self.operations[: self.operations.index(write) + 1]

    def operations_after(self, write: Operation) -> Sequence[Operation]:
        return self.operations[self.operations.index(write) + 1 :]

    def later_puts_and_deletes(self, write: Operation) -> list[Operation]:
        return [
            later
            for later in self.operations_after(write)
            if isinstance(later.change, Write) and later.key == write.key
        ]

    def later_increments_of_total(self, write: Operation) -> list[Operation]:
        """Return the later increments that share a total with ``write``."""
        if not write.is_increment:
            return []
        by_same_writer = (
            later for later in self.operations_after(write) if later.dot.writer == write.dot.writer
        )
        return [later for later in by_same_writer if later.is_increment and later.key == write.key]


class Snapshot:
    """The rows of one owner on one node."""

    def __init__(self, node: str, owner: Key, find_row: Callable[[Key], Entry | None]) -> None:
        self._node = node
        self._owner = owner
        self._rows = {key: find_row(key) for key in (owner, *value_keys(owner))}

    def check_values(self, read: ReadContext) -> None:
        """Raise ``Violation`` if a required write is missing, or a forbidden one is visible."""
        required_writes, forbidden_writes = RequiredWrites(read), ForbiddenWrites(read)
        for key in value_keys(self._owner):
            of_key = [operation for operation in read.operations if operation.key == key]
            writes = [operation for operation in of_key if operation.is_put or operation.is_increment]
            required = [write for write in writes if write in required_writes]
            value = self._read(key, read.now_ms)
            if not _includes(value, required):
                raise self._fail(key, read.now_ms, f"which lacks some of {list(map(str, required))}")
            if value is not None:
                allowed = [write for write in writes if write not in forbidden_writes]
                if not _can_result_from(value, allowed):
                    raise self._fail(key, read.now_ms, f"although only {list(map(str, allowed))} remain")

    def check_reported_ttls(self, operations: Sequence[Operation], wall_ms: int) -> None:
        """Raise ``Violation`` unless each value stays unchanged until its reported expiry, and then ends."""
        # Start once the clock has passed every timestamp, because expiry may be late by the clock skew.
        start_ms = max([wall_ms, *(operation.stamp_ms_max + 1 for operation in operations)])
        pending = [operation for operation in operations if operation.expires_ms > start_ms]
        # These are skipped: concurrent writes to an element can expire one by one, which changes its value.
        elements_with_own_ttl = {operation.key for operation in pending} - {self._owner}
        for key in value_keys(self._owner):
            if key not in elements_with_own_ttl:
                self._check_reported_ttl(key, start_ms, [operation.expires_ms for operation in pending])

    def _check_reported_ttl(self, key: Key, start_ms: int, requested_times_ms: list[int]) -> None:
        """Read ``key`` at each future expiry time that a client requested. It must end only as reported."""
        value = self._read(key, start_ms)
        reported_ms = NO_TTL if value is None else value.expires_ms
        if reported_ms not in (NO_TTL, *requested_times_ms):
            raise self._fail(key, start_ms, "although no client asked for that expiry time")
        for time_ms in requested_times_ms:
            expected = None if value is None or value.is_expired(time_ms) else value
            if self._read(key, time_ms) != expected:
                raise self._fail(key, time_ms, f"after reporting {value} at {start_ms}")

    def _read(self, key: Key, wall_ms: int) -> Value | None:
        entry, owner_row = self._rows[key], self._rows[self._owner]
        assert not isinstance(entry, CollectionExpiry)
        if entry is not None and isinstance(owner_row, CollectionExpiry):
            return visible_element(entry, wall_ms, expiry=owner_row.expiry)
        return visible_value(entry, wall_ms)

    def _fail(self, key: Key, wall_ms: int, reason: str) -> Violation:
        shown = f"{self._node} shows {self._read(key, wall_ms)} of {key!r} at {wall_ms}"
        return Violation(INVARIANT, f"{shown}, {reason}: {self._rows}")


def _includes(value: Value | None, writes: Sequence[Operation]) -> bool:
    """Return True if ``value`` accounts for at least all of ``writes``."""
    if value is None:
        return not writes
    if not value.body:
        return True  # the body of a PUT is not a number, so it hides all increments
    return int(value.body) >= len(writes) and not any(write.is_put for write in writes)


def _can_result_from(value: Value, writes: Sequence[Operation]) -> bool:
    """Return True if some subset of ``writes`` can produce ``value``."""
    if not value.body:
        return any(write.is_put for write in writes)
    return int(value.body) <= sum(write.is_increment for write in writes)


class RequiredWrites:
    """The writes that the reading node has, and that no delete or expiry can have removed.

    A TTL that was replaced in time removes nothing while its replacement lasts, even if another node saw it
    pass. For example, a set with the member m1 expires at 10:00. At 9:59, node A renews it until 11:00 and
    adds m2. Node B misses both, and recreates the set at 10:01. A node with A's writes must show m1 and m2.
    """

    def __init__(self, read: ReadContext) -> None:
        self._read = read

    def __contains__(self, write: Operation) -> bool:
        return write.is_in(self._read.applied) and not (
            self._may_be_deleted(write) or self._may_have_own_ttl(write) or self._may_have_expired(write)
        )

    def _may_be_deleted(self, write: Operation) -> bool:
        if self._read.later_puts_and_deletes(write):
            return True
        # Dropping a whole set or map removes by timestamp, so it need not have observed the write.
        written_ms = self._earliest_stored_stamp_ms(write)
        return any(other.is_drop and other.stamp_ms_max >= written_ms for other in self._read.operations)

    def _may_have_own_ttl(self, write: Operation) -> bool:
        """Return True for a set member or map field that was given a TTL which can apply to ``write``."""
        return is_element(write.key) and any(
            other.key == write.key and other.expires_ms != NO_TTL and other.expires_ms_max > write.wall_ms
            for other in self._read.operations
        )

    def _may_have_expired(self, write: Operation) -> bool:
        written_ms = self._earliest_stored_stamp_ms(write)
        if written_ms < self._last_expiry_on_reader_ms:
            return True
        # A writer that sees the counter expire restarts its total at its next increment, which discards its
        # earlier increments even if it has only missed a renewal.
        return any(
            written_ms < self._last_expiry_ms(applied=later.seen, now_ms=later.stamp_ms_max)
            for later in self._read.later_increments_of_total(write)
        )

    def _earliest_stored_stamp_ms(self, write: Operation) -> int:
        """Return a lower bound of the timestamp under which a node stores ``write``.

        A total has the timestamp of the last increment that the node has received. That can be any of them,
        and wall clocks can jump back, so the bound is the minimum over all.
        """
        return min(operation.wall_ms for operation in (write, *self._read.later_increments_of_total(write)))

    @cached_property
    def _last_expiry_on_reader_ms(self) -> int:
        read = self._read
        # The reader's clock may be behind that of a writer, or behind ``collected_ms``.
        fastest_clock_ms = max(read.now_ms, read.collected_ms, read.operations[-1].stamp_ms_max)
        return self._last_expiry_ms(applied=read.applied, now_ms=fastest_clock_ms)

    def _last_expiry_ms(self, *, applied: NodeClock, now_ms: int) -> int:
        """Return an upper bound of when the data last expired on a node, or 0 if it cannot have expired.

        The node has the writes in ``applied``, and its clock shows ``now_ms``.
        """
        # Both lists are in the order in which the clients submitted the operations.
        passed = [ttl for ttl in self._read.ttls if ttl.expires_ms <= now_ms]
        unreplaced = [ttl for ttl in passed if not self._is_replaced(ttl, applied)]
        if not unreplaced:
            return 0
        # A TTL that has run out no longer overrides earlier ones, so their expiry times count again. If a TTL
        # until 11:00 was shortened to 10:00 and it is now 11:30, only writes since 11:00 are required.
        last_run_out = unreplaced[-1]
        still_overridden = [ttl for ttl in passed if last_run_out.is_certainly_before(ttl)]
        return max(ttl.expires_ms_max for ttl in passed if ttl not in still_overridden)

    def _is_replaced(self, ttl: Operation, applied: NodeClock) -> bool:
        """Return True if a node with the writes in ``applied`` knows that ``ttl`` was replaced in time."""
        if self._read.has_stale_node:
            return False
        return any(touch.is_in(applied) for touch in self._replacements[ttl])

    @cached_property
    def _replacements(self) -> dict[Operation, list[Operation]]:
        """For each TTL, the touches that certainly replaced it."""
        touches = [operation for operation in self._read.operations if isinstance(operation.change, Touch)]
        return {ttl: [touch for touch in touches if _replaces(touch, ttl)] for ttl in self._read.ttls}


def _replaces(touch: Operation, ttl: Operation) -> bool:
    """Return True if ``touch`` certainly came after ``ttl`` was set, and before it passed."""
    is_in_time = touch.stamp_ms_max < ttl.expires_ms
    return is_in_time and (ttl.is_certainly_before(touch) or touch.has_observed(ttl))


class ForbiddenWrites:
    """The writes that a delete observed, or whose TTL has passed with no operation able to change that."""

    def __init__(self, read: ReadContext) -> None:
        self._read = read

    def __contains__(self, write: Operation) -> bool:
        if self._is_deleted(write) or self._is_dropped(write):
            return True
        return any(self._has_expired(write, ttl) for ttl in self._certain_expiries)

    def _is_deleted(self, write: Operation) -> bool:
        """Return True if the reading node has a PUT or delete that observed ``write``."""
        read = self._read
        # A delete does not lower a total, but notes how much to subtract from it: after "+1, delete, +1", the
        # total is 2, less 1. With a stale node, every node that had this note may be gone, and the first
        # increment then counts again.
        if read.has_stale_node and read.later_increments_of_total(write):
            return False
        return any(self._has_removed(delete, write) for delete in read.later_puts_and_deletes(write))

    def _is_dropped(self, write: Operation) -> bool:
        """Return True if a drop has certainly removed ``write``.

        A drop removes only writes with an earlier timestamp. The server's APIs also delete each element
        afterwards, but the simulated clients do not.
        """
        if self._read.later_increments_of_total(write):
            return False  # they may have raised the timestamp of the total above that of the drop
        drops = [later for later in self._read.operations_after(write) if later.is_drop]
        return any(write.is_certainly_before(drop) and self._has_removed(drop, write) for drop in drops)

    def _has_removed(self, delete: Operation, write: Operation) -> bool:
        return delete.is_in(self._read.applied) and delete.has_observed(write)

    @cached_property
    def _certain_expiries(self) -> list[Operation]:
        """The TTLs that have passed on the reading node, and that no operation can have replaced."""
        read = self._read
        if read.has_stale_node:
            return []
        passed = [ttl for ttl in read.ttls if ttl.is_in(read.applied) and ttl.expires_ms_max <= read.now_ms]
        return [ttl for ttl in passed if not any(_may_replace(other, ttl) for other in read.operations)]

    def _has_expired(self, write: Operation, ttl: Operation) -> bool:
        """Return True if the expiry of ``ttl`` has certainly removed ``write``.

        Each later increment of the same total must either expire too, or have seen the expiry and restarted
        the total. Any other could carry ``write`` past the expiry.
        """
        return self._precedes_expiry(write, ttl) and all(
            self._precedes_expiry(later, ttl) or _has_seen_expiry(later, ttl)
            for later in self._read.later_increments_of_total(write)
        )

    def _precedes_expiry(self, write: Operation, ttl: Operation) -> bool:
        """Return True if ``write`` certainly has a timestamp before the expiry time of ``ttl``."""
        if write is ttl or write.stamp_ms_max < ttl.expires_ms:
            return True
        # A node that knows of an expiry at 10:00, and whose wall clock shows 9:59, gives its write a
        # timestamp before 10:00 even if its HLC is past that. This holds only if no earlier operation was
        # made at 10:00 or later by a faster clock, because the write may have to be ordered after that one.
        fastest_clock_ms = max(other.wall_ms for other in self._read.operations_through(write))
        return write.has_observed(ttl) and fastest_clock_ms < ttl.expires_ms


def _may_replace(other: Operation, ttl: Operation) -> bool:
    """Return True if ``other`` may have changed or cleared ``ttl`` without having seen it pass."""
    if other is ttl or other.is_certainly_before(ttl) or _has_seen_expiry(other, ttl):
        return False
    if is_element(other.key):
        return other.is_delete  # removing the last member or field clears the TTL
    if other.is_increment and not other.may_create:
        return False  # an increment sets a TTL only if it creates the counter
    return not ttl.has_observed(other)


def _has_seen_expiry(operation: Operation, ttl: Operation) -> bool:
    """Return True if the node that accepted ``operation`` knew ``ttl`` and had seen it pass."""
    return operation.wall_ms >= ttl.expires_ms_max and operation.has_observed(ttl)
