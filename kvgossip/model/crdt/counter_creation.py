"""Sets the TTL of a counter that an increment creates, because the key is absent, deleted or expired.

A counter is the value of its last PUT (``register``), the increments (``shards``) and their TTL (``expiry``).
Until garbage collection, the entry still holds these parts of the previous counter.

Old data can normally stay. A DELETE has already canceled it, and an ``Expiry`` remembers when it last ran
out: if that was at 12:00, it keeps hiding the writes before 12:00, even after it gets a new TTL. Such data is
needed again if another node turns out to have renewed the old counter in time.
"""

from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.expiry import NO_TTL, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.touch import explicit_no_ttl, has_overruled_touch
from kvgossip.model.crdt.write_event import WriteEvent


def start_counter(old: CounterEntry, expires_ms: int, write: WriteEvent) -> CounterEntry:
    """Prepare ``old``, which reads as absent, for a first increment that requests ``expires_ms``."""
    register = old.register
    if isinstance(register, LwwRegister) and _could_revive_value(old, write.wall_ms):
        register = register.without_value()
    return CounterEntry(register, old.shards, _new_expiry(old, expires_ms, write))


def _new_expiry(old: CounterEntry, expires_ms: int, write: WriteEvent) -> Expiry | None:
    leftover = old.effective_expiry()
    if expires_ms != NO_TTL:
        return write.set_ttl(leftover, expires_ms)
    if leftover is None:
        return explicit_no_ttl(old, write)
    if leftover.at_ms > write.wall_ms:
        # The old counter was deleted before its TTL ran out. The new one must not inherit that TTL.
        return write.set_ttl(leftover, NO_TTL)
    return leftover  # it has run out or says "never", so it cannot affect new increments


def _could_revive_value(old: CounterEntry, wall_ms: int) -> bool:
    """Return True if an expired PUT could become visible again as part of the new counter.

    Once a counter has increments, its PUT follows the counter's TTL instead of its own. The two can differ:

        11:00   Node A puts 7, until 12:00.
        11:01   Node B has not seen the 7, and changes the key's TTL to "never" (an *overruled touch*).
        12:05   The 7 has expired, but following B's TTL would bring it back.

    The same goes for any leftover TTL that has yet to run out.
    """
    leftover = old.effective_expiry()
    is_ttl_running = leftover is not None and leftover.at_ms > wall_ms
    return is_ttl_running or has_overruled_touch(old)
