"""Sets the TTL of a counter that an increment creates, because the key is absent, deleted or expired.

The new counter gets the TTL that the increment requests. Until garbage collection, however, the entry can
still hold the expiry of its predecessor, which must not affect it. For an increment at 12:05:

    requested TTL   leftover expiry               new expiry
    until 14:00     any                           14:00
    none            13:00, of a deleted counter   never
    none            12:00                         still 12:00

The last case is harmless, because an expiry of 12:00 hides only what was written before 12:00.
"""

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.touch import explicit_expiry, has_overruled_touch
from kvgossip.model.crdt.write_event import WriteEvent


def start_counter(old: CounterEntry, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Prepare ``old``, which reads as absent, for a first increment that requests ``expires_ms``."""
    leftover = old.effective_expiry()
    is_leftover_pending = leftover is not None and leftover.at_ms > write.wall_ms
    expiry: Expiry | None
    if expires_ms != NO_TTL or is_leftover_pending:
        expiry = write.set_ttl(leftover, expires_ms)
    else:
        expiry = explicit_expiry(old, write)  # the leftover, or else a record that there is no TTL

    # The register of a ``kv`` key may still hold the value of an expired PUT, which must not be added to the
    # new counter. Normally the leftover expiry ran out with that value, and the new expiry remembers this.
    # That fails if the leftover is still running, or stems from a TTL change (a touch) of some other value.
    register = old.register
    if isinstance(register, LwwRegister) and (is_leftover_pending or has_overruled_touch(old)):
        register = register.without_value()
    return CounterEntry(register, old.shards, expiry)
