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
    value = counter.last_put_value(write.wall_ms)
    if register is not None and value is not None:
        register = register.with_touch(write.dot, write.stamp, expires_ms)
        is_counter = isinstance(entry, CounterEntry)
        if not is_counter and parse_integer(value) is None:
            return register
    old_expiry = merged_ttl(counter, record_no_ttl=write.use_ttl_history)
    return CounterEntry(register, counter.shards, write.set_ttl(old_expiry, expires_ms))


def merged_ttl(counter: CounterEntry, *, record_no_ttl: bool) -> Expiry | None:
    """Merge the TTL of a ``kv`` register with the shared expiry. The one that was written last wins.

    If there is neither, ``record_no_ttl`` yields "no TTL since the last PUT or DELETE" instead of None. That
    goes into the expiry's history of past TTLs, from which a merge works out whether the counter ever
    expired. Suppose that two nodes are partitioned:

        11:00   A creates the counter, until 12:00.
        11:30   B puts 7 without a TTL, which supersedes A's TTL.
        12:30   B touches the 7.

    If B's history began only at 12:30, the merge would conclude that everything expired at 12:00, even the 7.
    """
    register, expiry = counter.register, counter.effective_expiry()
    if expiry is None and isinstance(register, LwwRegister) and record_no_ttl:
        return Expiry(register.dot, register.stamp, at_ms=NO_TTL, permanent_cutoff=STAMP_ZERO)
    return expiry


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
