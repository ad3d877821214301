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
GC_DEADLINE_MAX = (1 << 64) - 1
TOMBSTONE_BIT = 1 << 63
"""The bit by which the dues of tombstones differ from those of values."""
SHARED_EXPIRY_BIT = 1 << 62
"""The bit by which ends differ."""


def gc_deadline_of(entry: Entry) -> int:
    if isinstance(entry, LwwRegister):
        return entry.value.expires_ms if entry.value is not None else tombstone_deadline(entry.last_stamp)
    if isinstance(entry, MvRegister) and len(entry.siblings) == 1:  # nearly always
        sibling = entry.siblings[0]
        return tombstone_deadline(sibling.stamp) if sibling.value is None else sibling.value.expires_ms
    if isinstance(entry, CollectionExpiry):
        return shared_expiry_deadline(entry.expiry.at_ms or stamp_ms(entry.stamp) + 1)
    if entry.is_tombstone:
        return tombstone_deadline(entry.last_stamp)
    if isinstance(entry, CounterEntry):
        return (
            _shards_deadline(entry)
            if entry.register is None or entry.register.is_tombstone
            else gc_deadline_of(entry.register)
        )
    return min((s.value.expires_ms for s in entry.siblings if s.value and s.value.expires_ms), default=NEVER)


def shared_expiry_deadline(at_ms: int) -> int:
    return SHARED_EXPIRY_BIT | at_ms


def _shards_deadline(entry: CounterEntry) -> int:
    """When all that was added is over."""
    expiry = entry.expiry
    live_stamps = [shard.stamp for shard in entry.shards if not shard.is_reset]
    if expiry is None:
        return NEVER
    if max(live_stamps) < expiry.before:
        return tombstone_deadline(entry.last_stamp)
    return shared_expiry_deadline(expiry.at_ms) if max(live_stamps) < stamp_at(expiry.at_ms) else NEVER


def tombstone_ms(gc_deadline: int) -> int:
    """The time of the tombstone with this due."""
    return gc_deadline & ~TOMBSTONE_BIT


def tombstone_deadline(stamp: Stamp) -> int:
    return TOMBSTONE_BIT | stamp_ms(stamp)
