"""Sets the TTL of a counter that an increment creates, because the key is absent, deleted or expired.

A client that adds 1 to such a key expects to read 1, with the TTL that it requested. But until garbage
collection, the entry still holds the old counter: the value of its last PUT (``register``), its increments
(``shards``) and their TTL (``expiry``). Neither the old data nor the old TTL may carry over.

The old data can normally stay. A DELETE has already canceled it, and an ``Expiry`` that ran out at 12:00
keeps hiding the writes before 12:00, even after it gets a new TTL. That data is needed again if another node
turns out to have renewed the old counter in time.

The old TTL is called the *leftover*. ``effective_expiry`` returns it: of the PUT's TTL and ``expiry``, the
one that was set last. "Never" is stored as 0 (``NO_TTL``), so ``at_ms > wall_ms`` is true only for a TTL that
is still counting down.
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
        # An old TTL may still arrive from another node. If the key was deleted at 11:30, record "no TTL since
        # 11:30", so that "until 12:00", set at 11:00, loses the merge and cannot end the new counter.
        return explicit_no_ttl(old, write)
    if leftover.at_ms > write.wall_ms:
        # The old counter was deleted before its TTL ran out. The new one must not inherit that TTL.
        return write.set_ttl(leftover, NO_TTL)
    return leftover  # it has run out or says "never", so it cannot affect new increments


def _could_revive_value(old: CounterEntry, wall_ms: int) -> bool:
    """Return True if an expired PUT could become visible again as part of the new counter.

    A PUT follows its own TTL until the key has increments, and the counter's TTL from then on:

        11:00   Node A puts 7, until 12:00.
        11:01   Node B has not seen the 7, and *touches* the previous value: it changes its TTL to 15:00.
        11:02   They merge. The PUT *overrules* the touch, but 15:00 is left over in ``expiry``.
        12:05   The 7 has expired, and a client adds 1. Unless the 7 is removed, the key now reads 8.

    Had B changed the TTL to "never", no TTL would be running, but the 7 would return all the same.
    """
    leftover = old.effective_expiry()
    is_ttl_running = leftover is not None and leftover.at_ms > wall_ms
    return is_ttl_running or has_overruled_touch(old)
