"""CRDT update operations: put, delete and touch (change the TTL without rewriting the value).

Each function is pure and returns the entry after one local write. The caller must choose a timestamp above
every timestamp in the entry and, for an *element* (a set member or map field), above those of its set or map.

A key starts as a plain register. An increment makes it a ``CounterEntry`` (``counter.py``), which adds a
shard of increments per writer, and one *shared expiry* for all shards (``expiry.py``). The value in the
register has its own expiry time, so a PUT or touch must keep the two times in step:

    operation             register            shards    shared expiry   a read returns
    PUT 10, until 12:00   10, until 12:00     none      none            10
    increment by 3        10, until 12:00     +3        12:00           13
    touch, until 13:00    10, until 13:00     +3        13:00           13
    PUT 7                 7                   reset     never           7

A merge can leave the two times different. ``effective_expiry()`` then returns the one that was set later.

Any integer value may have increments on other nodes that have not arrived yet, and its TTL applies to them.
Touching an integer, or overwriting one that has a TTL, therefore creates a ``CounterEntry`` too. For the same
reason, a DELETE leaves the shared expiry in place. Increments themselves are in ``increment.py``.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import EMPTY_COUNTER, CounterEntry, Register, as_counter, with_shared_ttl
from kvgossip.model.crdt.counter_shards import reset_shards
from kvgossip.model.crdt.counter_ttl import is_integer_with_ttl
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.expiry_writes import next_expiry, stamp_before_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling, latest_sibling
from kvgossip.model.crdt.mv_writes import write_mv
from kvgossip.model.crdt.value import Value, parse_integer


class WriteEvent(NamedTuple):
    """The dot, HLC timestamp and wall time of a local write."""

    dot: Dot
    stamp: Stamp
    wall_ms: int
    collection_expiry: Expiry | None = None
    """For an element, the expiry of its set or map."""
    use_ttl_history: bool = True
    """False while some node may run release 0.4.0 or older, which cannot read *periods*.

    These are a short history of TTLs, with which a renewal that arrives late can undo an expiry. Without
    them, the steps that only serve to record a past TTL in that history are skipped.
    """

    @property
    def collection_cutoff(self) -> Stamp:
        """The timestamp below which writes are gone, because the whole set or map expired or was deleted."""
        expiry = self.collection_expiry
        return STAMP_ZERO if expiry is None else expiry.read_cutoff(self.wall_ms)


def write_lww(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Apply a PUT to a last-write-wins (``kv``) key, or a DELETE if ``value`` is None."""
    written = LwwRegister(write.dot, write.stamp, value)
    if write.use_ttl_history and isinstance(entry, LwwRegister) and is_integer_with_ttl(entry):
        # Other nodes may be incrementing the integer, and its TTL applies to their increments. Copy the TTL
        # into a shared expiry, which remains after the value is overwritten.
        entry = with_shared_ttl(entry)
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def write_element(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> Register | CounterEntry:
    """Apply a PUT to a set member or map field, or a DELETE if ``value`` is None.

    Only locally observed writes are superseded, which gives add-wins semantics. Adding an existing member is
    a new write too, because a concurrent DELETE would otherwise win.
    """
    register = view_as_counter(entry).register
    assert not isinstance(register, LwwRegister), "an element merges as an mv key does"
    observed = VersionVector() if register is None else register.version_vector
    stamp = write.stamp
    if value is not None and write.collection_expiry is not None:
        # A set that expires at 12:00 loses the writes stamped before 12:00. If it is 11:59, but a peer's fast
        # clock has pushed the HLC to 12:01, this write would survive. Backdate it to just before 12:00.
        latest = None if register is None else latest_sibling(register, write.wall_ms)
        replaced = STAMP_ZERO if latest is None else latest.stamp
        stamp = stamp_before_expiry(write.collection_expiry, stamp, replaced=replaced, wall_ms=write.wall_ms)
    written, _ = write_mv(register, observed, Sibling(write.dot, stamp, value))
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def touch_entry(
    entry: Register | CounterEntry, expires_ms: int, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Change the expiry time of a live ``kv`` key, or remove it with ``NO_TTL``.

    For a counter or an integer value this also sets the shared expiry. Another node may be incrementing the
    integer concurrently, and those increments must expire with it.
    """
    counter = view_as_counter(entry)
    register = counter.register
    assert register is None or isinstance(register, LwwRegister), "an element cannot be touched"
    value = counter.base_value(write.wall_ms)  # the register's live value, without the increments
    if register is not None and value is not None:
        register = register.with_touch(write.dot, write.stamp, expires_ms)
        is_counter = isinstance(entry, CounterEntry)
        if not is_counter and parse_integer(value) is None:
            return register
    old_expiry = expiry_or_never(counter, write)
    return CounterEntry(register, counter.shards, set_expiry(old_expiry, expires_ms, write))


def view_as_counter(entry: Register | CounterEntry | None) -> CounterEntry:
    """Treat a plain register or a missing entry as a counter without increments, for reading only."""
    return EMPTY_COUNTER if entry is None else as_counter(entry)


def expiry_or_never(counter: CounterEntry, write: WriteEvent) -> Expiry | None:
    """Return the counter's expiry, or else a "never expires" dated at its last PUT or DELETE.

    That write replaced any earlier TTL, including one that has yet to arrive from another node.
    """
    register, expiry = counter.register, counter.effective_expiry()
    if expiry is None and isinstance(register, LwwRegister) and write.use_ttl_history:
        return Expiry(register.dot, register.stamp, at_ms=NO_TTL, permanent_cutoff=STAMP_ZERO)
    return expiry


def set_expiry(old: Expiry | None, at_ms: int, write: WriteEvent) -> Expiry:
    """Return the shared expiry after ``write`` sets it to ``at_ms``. What has expired stays expired."""
    return next_expiry(
        old, write.dot, write.stamp, at_ms, wall_ms=write.wall_ms, use_ttl_history=write.use_ttl_history
    )


def _overwrite_counter(
    entry: CounterEntry, register: Register, value: Value | None, write: WriteEvent
) -> CounterEntry:
    """Replace the register and cancel all observed increments. A PUT also updates any shared expiry."""
    expiry = entry.effective_expiry()
    if value is not None and expiry is not None:
        expiry = set_expiry(expiry, value.expires_ms, write)
    return CounterEntry(register, reset_shards(entry.shards), expiry)
