"""Applies a *touch* to a ``kv`` key: a change of the TTL that keeps the value, like Redis's EXPIRE.

A plain value stores its TTL in its register. A counter also has a *shared expiry*, the TTL of the increments
of all nodes, and a touch sets both. Any integer is treated as a counter, because another node may be
incrementing it concurrently, and those increments must expire with it.

    after a touch until 13:00 of   register             shared expiry
    PUT "abc"                      "abc", until 13:00   none
    PUT 10                         10, until 13:00      13:00
    increments without a PUT       none                 13:00
"""

from kvgossip.model.causality.hlc import STAMP_ZERO
from kvgossip.model.crdt.counter import CounterEntry, Register, as_counter
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import parse_integer
from kvgossip.model.crdt.write_event import WriteEvent


def touch_entry(
    entry: Register | CounterEntry, expires_ms: int, write: WriteEvent
) -> LwwRegister | CounterEntry:
    """Return a live entry with a new expiry time, or with none if ``expires_ms`` is ``NO_TTL``."""
    counter = as_counter(entry)
    register = counter.register
    assert register is None or isinstance(register, LwwRegister), "an element cannot be touched"
    value = counter.base_value(write.wall_ms)  # the live value of the last PUT, without increments
    if register is not None and value is not None:
        register = register.with_touch(write.dot, write.stamp, expires_ms)
        is_counter = isinstance(entry, CounterEntry)
        if not is_counter and parse_integer(value) is None:
            return register  # the first row of the table
    # The new TTL continues from the current one: the register's or the shared expiry, whichever was set last.
    old_expiry = counter.effective_expiry() or explicit_no_ttl(counter, write)
    return CounterEntry(register, counter.shards, write.set_ttl(old_expiry, expires_ms))


def explicit_no_ttl(counter: CounterEntry, write: WriteEvent) -> Expiry | None:
    """For a ``kv`` key without a TTL, return an expiry that says "no TTL since the last PUT or DELETE".

    This lets that write cancel an older TTL that has yet to arrive. For example, during a partition:

        11:00   Node A adds 3, until 12:00.
        11:30   Node B puts 7 without a TTL. This is the later write, so the key must not expire at 12:00.
        12:30   B touches the 7, until 13:00.

    An expiry remembers the time that its TTLs have covered, and a gap means that the counter expired. Here,
    the result has ``stamp`` 11:30, so B's touch covers 11:30-13:00, and the merged counter reads 10. Without
    it, the touch would cover only 12:30-13:00. The gap after 12:00 would drop A's 3.
    """
    if not write.use_ttl_history:
        return None  # some node may still run release 0.4.0, which cannot read a history
    register = counter.register
    if not isinstance(register, LwwRegister):
        return None
    return Expiry(register.dot, register.stamp, at_ms=NO_TTL, permanent_cutoff=STAMP_ZERO)  # deletes nothing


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
    # A touch of the current value would have left its dot (write ID) in the register as well.
    touched_another_value = expiry.dot not in register.dots()
    return touched_another_value and expiry.stamp >= register.last_stamp
