"""What a client's write makes of a number, of an element, and of their ends.

Each function returns the entry after a write with ``dot`` and ``stamp`` at ``wall_ms``. The stamp is above
all in the entry, and for an element above those of its set or map. ``cut``: what was written to the set or
map before this stamp is over.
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
    """A write: its name, its stamp, and the time at its node."""

    dot: Dot
    stamp: Stamp
    wall_ms: int
    cutoff: Stamp = STAMP_ZERO


def increment_counter(
    entry: Register | CounterEntry | None, amount: int, expires_ms: int, write: WriteEvent
) -> CounterEntry:
    """The number after an ``add``. ``expires_ms`` counts only if the number begins with it; 0 for never.

    What is there keeps its end. If that was given to the value alone, the whole number takes it over, with
    the stamp that it was given with: so a renewal elsewhere still moves it.
    """
    dot, stamp, wall_ms, cutoff = write
    counter = _counter_or_empty(entry)
    register, shards, old = counter.register, counter.shards, counter.expiry
    expiry = old
    if visible_value(entry, wall_ms, cutoff=cutoff) is None:
        if expires_ms or (old is not None and old.at_ms > wall_ms):
            expiry = next_expiry(old, dot, stamp, expires_ms, wall_ms=wall_ms)
    else:
        expiry = _inherit_expiry(old, _expiry_of_value(register, write), wall_ms)
    if expiry is not None and is_stamp_past_expiry(expiry, stamp, wall_ms):
        expiry = next_expiry(expiry, dot, stamp, expiry.at_ms, wall_ms=wall_ms)
    shard_cutoff = cutoff if old is None else max(cutoff, old.cutoff(wall_ms))
    return CounterEntry(register, with_increment(shards, dot, stamp, amount, cutoff=shard_cutoff), expiry)


def write_lww(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """A ``kv`` key after a PUT, or with None a DELETE. All that was added and is here is gone."""
    written = LwwRegister(write.dot, write.stamp, value)
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def write_element(
    entry: Register | CounterEntry | None, value: Value | None, write: WriteEvent
) -> Register | CounterEntry:
    """A member or field after a PUT, or with None a DELETE: it replaces what is here, and nothing else.

    A PUT of a member that is there is a write, too. Otherwise a concurrent DELETE would win.
    """
    register = _counter_or_empty(entry).register
    assert not isinstance(register, LwwRegister), "an element merges as an mv key does"
    observed = VersionVector() if register is None else register.version_vector
    written, _ = write_mv(register, observed, Sibling(write.dot, write.stamp, value))
    return _overwrite_counter(entry, written, value, write) if isinstance(entry, CounterEntry) else written


def touch_entry(
    entry: Register | CounterEntry, expires_ms: int, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """A ``kv`` key whose value is live, after a touch: it expires at another time, 0 for never.

    A number has an end for all that others add meanwhile, so the touch moves that as well.
    """
    counter = _counter_or_empty(entry)
    register, shards, expiry = counter.register, counter.shards, counter.expiry
    assert register is None or isinstance(register, LwwRegister), (
        "an element is renewed with its whole set or map"
    )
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
    """A counted entry after a PUT or DELETE. A PUT also gives it another end, if it has one."""
    expiry = entry.expiry
    if value is not None and expiry is not None:
        expiry = next_expiry(expiry, write.dot, write.stamp, value.expires_ms, wall_ms=write.wall_ms)
    return CounterEntry(register, reset_shards(entry.shards), expiry)


def _inherit_expiry(old: Expiry | None, value_expiry: Expiry | None, wall_ms: int) -> Expiry | None:
    """The end of a number whose value was ``given`` one, if that is the later of the two."""
    if value_expiry is None or (
        not value_expiry.at_ms
        if old is None
        else (value_expiry.stamp, value_expiry.dot) <= (old.stamp, old.dot)
    ):
        return old
    return merge_expiries(
        old, value_expiry._replace(before=STAMP_ZERO if old is None else old.cutoff(wall_ms))
    )


def _expiry_of_value(register: Register | None, write: WriteEvent) -> Expiry | None:
    """When the live value expires, as of the write or touch that said so; None if there is no value."""
    if isinstance(register, LwwRegister):
        value = register.live(write.wall_ms)
        dot, stamp = (register.dot, register.stamp) if register.touch is None else register.touch[:2]
    else:
        latest = None if register is None else latest_sibling(register, write.wall_ms, cutoff=write.cutoff)
        if latest is None:
            return None
        dot, stamp, value = latest.dot, latest.stamp, latest.value
    return None if value is None else Expiry(dot, stamp, value.expires_ms, STAMP_ZERO)
