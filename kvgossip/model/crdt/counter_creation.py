"""Sets the TTL of a counter that an increment creates, because the key is absent, deleted or expired.

A counter is the value of its last PUT (``register``), the increments (``shards``) and their TTL (``expiry``).
Until garbage collection, the entry still holds these parts of the previous counter. The new counter must get
the TTL that the increment requests, whatever is left over. For an increment at 12:05:

    requested TTL   leftover expiry               new expiry
    until 14:00     any                           14:00
    none            13:00, of a deleted counter   never
    none            12:00                         still 12:00

The last case is harmless, because an expiry of 12:00 hides only what was written before 12:00.
"""

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.touch import has_overruled_touch, merged_ttl
from kvgossip.model.crdt.write_event import WriteEvent


def start_counter(old: CounterEntry, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Prepare ``old``, which reads as absent, for a first increment that requests ``expires_ms``."""
    leftover = old.effective_expiry()
    is_leftover_pending = leftover is not None and leftover.at_ms > write.wall_ms
    expiry: Expiry | None
    if expires_ms != NO_TTL or is_leftover_pending:
        expiry = write.set_ttl(leftover, expires_ms)
    else:
        # Keep the leftover. Without one, note that there is no TTL, if all nodes can read such a record.
        expiry = merged_ttl(old, record_no_ttl=write.use_ttl_history)

    # An expired PUT must not be added to the new counter. If both it and the leftover ran out at 12:00, the
    # new expiry goes on hiding all writes before 12:00. The value is then kept, so that it can count again if
    # another node turns out to have renewed the counter in time.
    #
    # It must be dropped if the leftover cannot be relied on to hide it: if the leftover has yet to run out,
    # or comes from an *overruled touch*, an EXPIRE that was meant for an older value:
    #
    #     11:00   Node A puts 7, until 12:00.
    #     11:01   Node B has not seen the 7, and removes the TTL of the value before it.
    #     12:05   The 7 has expired, but the leftover is B's "never", which would bring it back.
    register = old.register
    if isinstance(register, LwwRegister) and (is_leftover_pending or has_overruled_touch(old)):
        register = register.without_value()
    return CounterEntry(register, old.shards, expiry)
