"""When an entry has to be looked at again, because something of it may be forgotten then.

A *due* is one number, so that a store can keep all of them in order. It is the wall time in milliseconds at
which the first value of the entry expires. For a tombstone it is the time of its stamp, with the highest bit
set: all tombstones come behind all values. Between them lie the *ends*: when a number that has no other due,
a set or a map is over as a whole. 0 means never.
"""

from kvgossip.model.causality.hlc import Stamp, stamp_at, stamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

NEVER = 0
DUE_MAX = (1 << 64) - 1
TOMBSTONE = 1 << 63
"""The bit by which the dues of tombstones differ from those of values."""
END = 1 << 62
"""The bit by which ends differ."""


def gc_deadline_of(entry: Entry) -> int:
    if isinstance(entry, LwwRegister):
        return entry.value.expires_ms if entry.value is not None else due_of_tombstone(entry.last_stamp)
    if isinstance(entry, MvRegister) and len(entry.siblings) == 1:  # nearly always
        only = entry.siblings[0]
        return due_of_tombstone(only.stamp) if only.value is None else only.value.expires_ms
    if isinstance(entry, CollectionExpiry):
        return due_of_end(entry.end.at_ms or stamp_ms(entry.stamp) + 1)
    if entry.is_tombstone:
        return due_of_tombstone(entry.last_stamp)
    if isinstance(entry, CounterEntry):
        return (
            _due_of_tally(entry)
            if entry.plain is None or entry.plain.is_tombstone
            else gc_deadline_of(entry.plain)
        )
    return min((s.value.expires_ms for s in entry.siblings if s.value and s.value.expires_ms), default=NEVER)


def due_of_end(at_ms: int) -> int:
    return END | at_ms


def _due_of_tally(entry: CounterEntry) -> int:
    """When all that was added is over."""
    end = entry.end
    alive = [part.stamp for part in entry.parts if not part.is_dead]
    if end is None:
        return NEVER
    if max(alive) < end.before:
        return due_of_tombstone(entry.last_stamp)
    return due_of_end(end.at_ms) if max(alive) < stamp_at(end.at_ms) else NEVER


def tombstone_ms(due: int) -> int:
    """The time of the tombstone with this due."""
    return due & ~TOMBSTONE


def due_of_tombstone(stamp: Stamp) -> int:
    return TOMBSTONE | stamp_ms(stamp)
