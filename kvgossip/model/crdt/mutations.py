"""CRDT update operations: increment, put, delete and touch.

A *touch* changes the TTL without rewriting the value. An *element* is a set member or map field. A counter
(``counter.py``) consists of a register for PUT and DELETE, a shard of increments per writer, and a *shared
expiry* for all shards. The value in the register has a separate expiry time, and these functions keep the two
times in step.

Each function is pure and returns the entry after one local write. The caller must choose a timestamp above
every timestamp in the entry and, for an element, above the timestamps of its set or map.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import (
    EMPTY_COUNTER,
    CounterEntry,
    Register,
    as_counter,
    latest_sibling,
    parse_integer,
    visible_value,
)
from kvgossip.model.crdt.counter_shards import reset_shards, with_increment
from kvgossip.model.crdt.expiry import Expiry, is_stamp_past_expiry, merge_expiries, next_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling, write_mv
from kvgossip.model.crdt.value import Value


class WriteEvent(NamedTuple):
    """The dot, HLC timestamp and wall time of a local write.

    For an element of a set or map, writes before ``cutoff`` are gone, because the whole set or map expired or
    was deleted.
    """

    dot: Dot
    stamp: Stamp
    wall_ms: int
    cutoff: Stamp = STAMP_ZERO


def increment_counter(
    entry: Register | CounterEntry | None, amount: int, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """Apply an increment. ``expires_ms`` (0 for never) is used only if this creates the counter.

    An existing value keeps its expiry time. If only the register has that time, as after a PUT with a TTL, it
    is copied to the shared expiry. The copy has the timestamp of the PUT rather than of this increment, so
    that a touch concurrent with the increment still wins.
    """
    dot, stamp, wall_ms, cutoff = write
    counter = _counter_or_empty(entry)
    register, shards, old = counter.register, counter.shards, counter.expiry
    expiry = old
    if visible_value(entry, wall_ms, cutoff=cutoff) is None:
        # A new counter: set its TTL, or cancel the pending expiry of a deleted predecessor.
        if expires_ms or (old is not None and old.at_ms > wall_ms):
            expiry = next_expiry(old, dot, stamp, expires_ms, wall_ms=wall_ms)
    else:
        expiry = _inherit_expiry(old, _expiry_of_value(register, write), wall_ms)
    # If the HLC has run ahead of the expiry time, move that time, or this increment would never expire.
    if expiry is not None and is_stamp_past_expiry(expiry, stamp, wall_ms):
        expiry = next_expiry(expiry, dot, stamp, expiry.at_ms, wall_ms=wall_ms)
    # If this writer's earlier increments have expired, with the map or the counter, they must not count
    # again.
    shard_cutoff = cutoff if old is None else max(cutoff, old.cutoff(wall_ms))
    return CounterEntry(register, with_increment(shards, dot, stamp, amount, cutoff=shard_cutoff), expiry)


def write_lww(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Apply a PUT to a ``kv`` key, or a DELETE if ``value`` is None. This cancels all observed increments."""
    written = LwwRegister(write.dot, write.stamp, value)
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def write_element(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> Register | CounterEntry:
    """Apply a PUT to a set member or map field, or a DELETE if ``value`` is None.

    Only locally observed writes are superseded, which gives add-wins semantics. Adding an existing member is
    a new write too, because a concurrent DELETE would otherwise win.
    """
    register = _counter_or_empty(entry).register
    assert not isinstance(register, LwwRegister), "an element merges as an mv key does"
    observed = VersionVector() if register is None else register.version_vector
    written, _ = write_mv(register, observed, Sibling(write.dot, write.stamp, value))
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def touch_entry(
    entry: Register | CounterEntry, expires_ms: int, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Change the expiry time (0 for never) of a live ``kv`` key.

    For a counter or an integer value this also sets the shared expiry. Another node may be incrementing the
    integer concurrently, and those increments must expire with it.
    """
    counter = _counter_or_empty(entry)
    register, shards, expiry = counter.register, counter.shards, counter.expiry
    assert register is None or isinstance(register, LwwRegister), "an element cannot be touched"
    value = None if register is None else register.live(write.wall_ms)
    if register is not None and value is not None:
        register = register.with_touch(write.dot, write.stamp, expires_ms)
        if not shards and expiry is None and parse_integer(value) is None:
            return register
    return CounterEntry(
        register, shards, next_expiry(expiry, write.dot, write.stamp, expires_ms, wall_ms=write.wall_ms)
    )


def _counter_or_empty(entry: Register | CounterEntry | None) -> CounterEntry:
    return EMPTY_COUNTER if entry is None else as_counter(entry)


def _overwrite_counter(
    entry: CounterEntry, register: Register, value: Value | None, write: WriteEvent
) -> CounterEntry:
    """Replace the register and reset the shards. A PUT also updates the shared expiry, if there is one."""
    expiry = entry.expiry
    if value is not None and expiry is not None:
        expiry = next_expiry(expiry, write.dot, write.stamp, value.expires_ms, wall_ms=write.wall_ms)
    return CounterEntry(register, reset_shards(entry.shards), expiry)


def _inherit_expiry(old: Expiry | None, value_expiry: Expiry | None, wall_ms: int) -> Expiry | None:
    """Return the counter's expiry, adopting ``value_expiry`` if it was written later than ``old``.

    ``old`` is the shared expiry so far, and ``value_expiry`` that of the value in the register. In an
    ``Expiry``, ``at_ms`` is the expiry time (0 for never), and ``before`` is the timestamp below which
    increments have already expired. ``before`` is carried over, so that a new TTL does not revive them.
    """
    if value_expiry is None:
        return old
    if old is None:
        return value_expiry._replace(before=STAMP_ZERO) if value_expiry.at_ms else None
    if (value_expiry.stamp, value_expiry.dot) <= (old.stamp, old.dot):
        return old
    return merge_expiries(old, value_expiry._replace(before=old.cutoff(wall_ms)))


def _expiry_of_value(register: Register | None, write: WriteEvent) -> Expiry | None:
    """Return the live value's expiry, attributed to the write or touch that set it, or None if absent."""
    if isinstance(register, LwwRegister):
        value = register.live(write.wall_ms)
        dot, stamp = (register.dot, register.stamp) if register.touch is None else register.touch[:2]
    else:
        latest = None if register is None else latest_sibling(register, write.wall_ms, cutoff=write.cutoff)
        if latest is None:
            return None
        dot, stamp, value = latest.dot, latest.stamp, latest.value
    return None if value is None else Expiry(dot, stamp, value.expires_ms, STAMP_ZERO)
