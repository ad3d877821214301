"""Decides which TTL a counter has after an increment.

A counter is the value of its last PUT plus increments, and stores a TTL for each part. Its *register* holds
the PUT's value and TTL. Its *shared expiry* is the TTL of all writers' increments. Before an increment is
added, the shared expiry is brought up to date:

    the key before the increment     the shared expiry afterward
    absent, deleted or expired       the TTL that the increment requests
    10, until noon                   noon, so that the increments expire with the 10
    10, without a TTL                never

**In a map field** (``MvRegister``), reads apply each TTL to its own part.

**At a ``kv`` key** (``LwwRegister``), reads apply one TTL to the whole counter. Only such a key supports a
*touch*, a change of the TTL alone like Redis's EXPIRE. A touch sets both TTLs, but a merge can leave them
different. Reads then use:

* Without increments: the register's TTL, even if the shared expiry was written later.
* With increments: whichever was written later, which ``effective_expiry()`` returns.

The first increment switches from one rule to the other, but must not change the TTL that clients see.

``expiry_or_never`` returns the effective expiry if there is one. Otherwise it returns an explicit "never"
with the timestamp of the last PUT or DELETE, which wins over an older TTL that has yet to arrive.
"""

from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import CounterEntry, Register, as_counter
from kvgossip.model.crdt.counter_ttl import with_value_ttl
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import (
    WriteEvent,
    expiry_or_never,
    set_expiry,
    touch_entry,
    view_as_counter,
)
from kvgossip.model.crdt.mv_register import MvRegister, latest_sibling
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.ttl_history import TtlPeriod
from kvgossip.model.crdt.value import Value


def settle_ttl(entry: Register | CounterEntry | None, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Return ``entry`` as a counter with the right TTL. ``expires_ms`` is the one for a new counter."""
    old = view_as_counter(entry)
    # A map field also counts as absent if its whole map has expired (``collection_cutoff``).
    value = visible_value(entry, write.wall_ms, cutoff=write.collection_cutoff)
    new = _start_counter(old, expires_ms, write) if value is None else _continue_counter(old, value, write)
    if old.expiry is None and new.expiry is not None and write.use_ttl_history:
        # This is the counter's first shared expiry, so start its *periods*, a history of its TTLs. With
        # them, a touch that was made in time but arrives late can undo an expiry. ``use_ttl_history`` is
        # False while some node may be too old to read them. ``ttl_periods()`` derives one if none is stored
        # yet.
        expiry = new.expiry._replace(ttl_history=new.expiry.ttl_periods())
        return CounterEntry(new.register, new.shards, expiry)
    return new


def _has_overruled_ttl(counter: CounterEntry) -> bool:
    """Return True if a ``kv`` value has no increments, and reads therefore ignore a later shared expiry.

    For example, node A puts 7 at 11:00. Node B has not seen that, and touches the old value at 11:01. The
    merge takes A's register, because a PUT wins over a concurrent touch, but B's shared expiry, which is
    later. The 7 keeps its own TTL, and B's TTL is *overruled*: an increment must not put it into effect.

    The dots (write IDs) show that the touch was concurrent. Had B seen the 7 and touched that, the register
    would hold the touch's dot, as the shared expiry does.
    """
    register, expiry = counter.register, counter.expiry
    if not isinstance(register, LwwRegister) or register.is_tombstone or counter.has_increments:
        return False
    if expiry is None:
        return False
    was_set_by_another_write = expiry.dot not in register.dots()
    return was_set_by_another_write and expiry.stamp >= register.last_stamp


def _start_counter(counter: CounterEntry, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Set the requested TTL. What is left of a deleted or expired counter must not affect the new one."""
    expiry = counter.effective_expiry()
    # A deleted counter can leave a TTL behind that has yet to run out. It must be overwritten.
    is_leftover_pending = expiry is not None and expiry.at_ms > write.wall_ms
    if expires_ms != NO_TTL or is_leftover_pending:
        expiry = set_expiry(expiry, expires_ms, write)
    else:
        expiry = expiry_or_never(counter, write)
    register = counter.register
    if isinstance(register, LwwRegister) and (is_leftover_pending or _has_overruled_ttl(counter)):
        # Any value in the register has expired. In both cases the shared expiry is the later TTL, so it would
        # apply to that value after the increment, and could revive it.
        register = register.without_value()
    return CounterEntry(register, counter.shards, expiry)


def _continue_counter(counter: CounterEntry, value: Value, write: WriteEvent) -> CounterEntry:
    """Make the increments expire with ``value``, which is what a read of the live counter returns.

    The TTL does not get the increment's timestamp, or it would win over a concurrent touch. Normally it keeps
    the dot and timestamp of the write that set it. If the shared expiry is overruled, the value's TTL must
    replace it, and is written as a touch with the lowest timestamp that wins: the shared expiry's plus one.
    """
    if counter.expiry is not None and _has_overruled_ttl(counter):
        backdated = write._replace(stamp=Stamp(counter.expiry.stamp + 1))
        return as_counter(touch_entry(counter, value.expires_ms, backdated))
    if isinstance(counter.register, MvRegister):
        expiry = _expiry_of_field(counter.register, counter.expiry, write)
    else:
        expiry = expiry_or_never(counter, write)
    return CounterEntry(counter.register, counter.shards, expiry)


def _expiry_of_field(register: MvRegister, shared: Expiry | None, write: WriteEvent) -> Expiry | None:
    """Merge the TTL of a map field's value into ``shared``, without reviving expired increments.

    Suppose that the increments expired at 12:00, and a PUT from another node lasts until 13:00. Reads of a
    field judge the increments by ``shared`` alone, so they return just the PUT's value. If 13:00 were simply
    merged in, adding 1 could bring all the old increments back. Their expiry is therefore made permanent.
    That cannot defeat a late touch, since a field cannot be touched.

    A ``kv`` counter does not need this, because its reads already use the merged TTL.
    """
    put = latest_sibling(register, write.wall_ms, cutoff=write.collection_cutoff)
    if put is None or put.value is None:
        return shared
    # ``first`` and ``last`` are the timestamps of a series of TTL writes. Here the PUT is the only one.
    put_ttl = TtlPeriod(first=put.stamp, last=put.stamp, dot=put.dot, at_ms=put.value.expires_ms)
    merged = with_value_ttl(shared, put_ttl)
    # ``with_value_ttl`` returns the object ``shared`` itself if the PUT's TTL changes nothing.
    if shared is None or merged is None or merged is shared:
        return merged
    # The increments below ``read_cutoff`` have expired, and no merge ever lowers ``permanent_cutoff``.
    return merged._replace(permanent_cutoff=max(merged.permanent_cutoff, shared.read_cutoff(write.wall_ms)))
