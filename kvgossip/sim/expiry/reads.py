"""Reads a counter, set or map from a node's rows, and checks the result against the rules of expiry.

For example, if two of a counter's five increments are required and one is forbidden, ``check_values``
accepts 2, 3 or 4. Every increment adds 1, and every PUT has an empty body. The *owner* is the key of the
counter, set or map.

A write is *required* if no delete or TTL can have removed it, and *forbidden* if one certainly has. Any other
write may or may not be visible. ``value_keys`` are the counter itself, or the *elements* (members or fields)
of a set or map, whose TTL is in a ``CollectionExpiry`` row under the owner's key.
"""

from collections.abc import Callable, Sequence

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry
from kvgossip.model.crdt.reads import visible_element, visible_value
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.sim.expiry.forbidden import ForbiddenWrites
from kvgossip.sim.expiry.operations import Operation, value_keys
from kvgossip.sim.expiry.read_context import ReadContext
from kvgossip.sim.expiry.required import RequiredWrites
from kvgossip.sim.world.checker import Violation

INVARIANT = "TtlsHold"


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
