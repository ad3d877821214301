"""Applies a local PUT, DELETE or touch to an entry.

Usually the entry is a register, and the write simply replaces its value. In a counter, a PUT affects all
three components, and a DELETE the first two:

                     register          shards   shared expiry   a read returns
    before           10, until 12:00   +3       12:00           13
    after PUT 7      7                 reset    never           7
    or after DELETE  tombstone         reset    12:00           nothing

The DELETE leaves the expiry in place, because increments that are still on their way from other nodes must
expire at 12:00.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import (
    CounterEntry,
    Register,
    as_counter,
    is_integer_with_ttl,
    with_shared_ttl,
)
from kvgossip.model.crdt.counter_shards import reset_shards
from kvgossip.model.crdt.expiry import NO_TTL, Expiry, next_expiry, timestamp_before_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling, latest_sibling, write_mv
from kvgossip.model.crdt.value import Value, parse_integer


class WriteEvent(NamedTuple):
    """What the update functions need to know about a local write.

    The caller chooses a timestamp above all those in the entry and in ``collection_expiry``.
    """

    dot: Dot
    timestamp: Timestamp
    wall_ms: int
    collection_expiry: Expiry | None = None
    """For a write to a set member or map field, the TTL of the whole set or map."""

    @property
    def collection_cutoff(self) -> Timestamp:
        """The timestamp below which writes are gone, because the whole set or map expired or was deleted."""
        expiry = self.collection_expiry
        return TIMESTAMP_ZERO if expiry is None else expiry.read_cutoff(self.wall_ms)

    def set_ttl(self, old: Expiry | None, at_ms: int) -> Expiry:
        """Return ``old`` after this write sets its time to ``at_ms``. What has expired stays expired."""
        return next_expiry(old, self.dot, self.timestamp, at_ms, wall_ms=self.wall_ms)


# -- PUT and DELETE


def write_lww(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Apply a PUT to a last-write-wins (``kv``) key, or a DELETE if ``value`` is None."""
    written = LwwRegister(write.dot, write.timestamp, value)
    if isinstance(entry, LwwRegister) and is_integer_with_ttl(entry):
        # Another node may be incrementing this integer. If its TTL vanished with the value, those increments
        # could outlive it. Convert it to a counter, whose TTL history keeps a record of the old TTL.
        entry = with_shared_ttl(entry)
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def write_element(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> Register | CounterEntry:
    """Apply a PUT to a set member or map field, or a DELETE if ``value`` is None.

    Only locally observed writes are superseded, which gives add-wins semantics. Adding an existing member is
    a new write too, because a concurrent DELETE would otherwise win.
    """
    register = entry.register if isinstance(entry, CounterEntry) else entry
    assert not isinstance(register, LwwRegister), "an element merges as an mv key does"
    observed = VersionVector() if register is None else register.version_vector
    timestamp = write.timestamp
    if value is not None and write.collection_expiry is not None:
        latest = None if register is None else latest_sibling(register, write.wall_ms)
        replaced = TIMESTAMP_ZERO if latest is None else latest.timestamp
        timestamp = timestamp_before_expiry(
            write.collection_expiry, timestamp, replaced=replaced, wall_ms=write.wall_ms
        )
    written, _ = write_mv(register, observed, Sibling(write.dot, timestamp, value))
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def _overwrite_counter(
    entry: CounterEntry, register: Register, value: Value | None, write: WriteEvent
) -> CounterEntry:
    """Replace the register and cancel all observed increments. A PUT also updates any shared expiry."""
    expiry = entry.effective_expiry()
    if value is not None and expiry is not None:
        expiry = write.set_ttl(expiry, value.expires_ms)
    return CounterEntry(register, reset_shards(entry.shards), expiry)


# -- touch


def touch_entry(
    entry: Register | CounterEntry, expires_ms: int, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Return a live entry with a new expiry time, or with none if ``expires_ms`` is ``NO_TTL``.

    Any integer is treated as a counter, because another node may be incrementing it concurrently, and those
    increments must expire with it::

        after a touch until 13:00 of   register             shared expiry
        PUT "abc"                      "abc", until 13:00   none
        PUT 10                         10, until 13:00      13:00
        increments without a PUT       none                 13:00
    """
    counter = as_counter(entry)
    register = counter.register
    assert register is None or isinstance(register, LwwRegister), "an element cannot be touched"
    value = counter.base_value(write.wall_ms)  # the live value of the last PUT, without increments
    if register is not None and value is not None:
        register = register.with_touch(write.dot, write.timestamp, expires_ms)
        is_counter = isinstance(entry, CounterEntry)
        if not is_counter and parse_integer(value) is None:
            return register  # the first row of the table
    # The new TTL continues from the current one: the register's or the shared expiry, whichever was set last.
    old_expiry = counter.effective_expiry() or explicit_no_ttl(counter)
    return CounterEntry(register, counter.shards, write.set_ttl(old_expiry, expires_ms))


def explicit_no_ttl(counter: CounterEntry) -> Expiry | None:
    """For a ``kv`` key without a TTL, return an expiry that says "no TTL since the last PUT or DELETE".

    This lets that write cancel an older TTL that has yet to arrive. For example, during a partition:

        11:00   Node A adds 3, until 12:00.
        11:30   Node B puts 7 without a TTL. This is the later write, so the key must not expire at 12:00.
        12:30   B touches the 7, until 13:00.

    Here, the result has ``timestamp`` 11:30, so B's touch covers 11:30-13:00, and the merged counter reads
    10. Without it, the touch would cover only 12:30-13:00. The gap after 12:00 would drop A's 3.
    """
    register = counter.register
    if not isinstance(register, LwwRegister):
        return None
    return Expiry(
        register.dot, register.timestamp, at_ms=NO_TTL, permanent_cutoff=TIMESTAMP_ZERO
    )  # deletes nothing


def has_overruled_touch(counter: CounterEntry) -> bool:
    """Return True if the shared expiry is left over from a touch that lost to a concurrent PUT.

    For example, node A puts 7 at 11:00. Node B has not seen that, and touches the old value at 11:01. The
    merge takes A's register, because a PUT wins over a concurrent touch, but B's shared expiry, which is
    later. Reads ignore that expiry as long as the counter has no increments.
    """
    register, expiry = counter.register, counter.expiry
    if expiry is None or not isinstance(register, LwwRegister):
        return False
    if register.is_tombstone or counter.has_increments:
        return False
    # A touch of the current value would have left its dot in the register as well.
    touched_another_value = expiry.dot not in register.dots()
    return touched_another_value and expiry.timestamp >= register.last_timestamp
