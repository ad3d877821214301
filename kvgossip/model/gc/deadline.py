"""GC deadlines: when the garbage collector must next examine an entry.

A deadline is a wall time in milliseconds, tagged in its two high bits. The store's index thus has three
ranges, which are scanned separately::

    tag                 time                              due according to
    (none)              a value expires                   the wall clock
    SHARED_EXPIRY_BIT   a set, map or counter expires     the GC horizon
    TOMBSTONE_BIT       a tombstone was written           the GC horizon
"""

from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp, timestamp_ms
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import CollectionExpiry, Expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister

NEVER = 0
GC_DEADLINE_MAX = (1 << 64) - 1
TOMBSTONE_BIT = 1 << 63
SHARED_EXPIRY_BIT = 1 << 62
HORIZON_DEADLINE_MIN = SHARED_EXPIRY_BIT
"""All deadlines from this one up wait for the GC horizon."""


def gc_deadline_of(entry: Entry) -> int:
    """Return the GC deadline of ``entry``, or ``NEVER`` if it has nothing that can expire or be collected."""
    if isinstance(entry, LwwRegister):
        return entry.value.expires_ms if entry.value is not None else tombstone_deadline(entry.last_timestamp)
    if isinstance(entry, MvRegister) and len(entry.siblings) == 1:  # the common case
        sibling = entry.siblings[0]
        return tombstone_deadline(sibling.timestamp) if sibling.value is None else sibling.value.expires_ms
    if isinstance(entry, CollectionExpiry):
        return _collection_deadline(entry)
    if entry.is_tombstone:
        return tombstone_deadline(entry.last_timestamp)
    if isinstance(entry, CounterEntry):
        return _counter_deadline(entry)
    return _earliest_sibling_expiry(entry)


def shared_expiry_deadline(at_ms: int) -> int:
    return SHARED_EXPIRY_BIT | at_ms


def tombstone_ms(gc_deadline: int) -> int:
    return gc_deadline & ~TOMBSTONE_BIT


def tombstone_deadline(timestamp: Timestamp) -> int:
    return TOMBSTONE_BIT | timestamp_ms(timestamp)


def _collection_deadline(ttl_row: CollectionExpiry) -> int:
    has_ttl = ttl_row.expiry.at_ms != 0
    if has_ttl:
        return shared_expiry_deadline(ttl_row.expiry.at_ms)
    # Without a TTL, the row only records a past expiry, delete or TTL removal. It can go once the horizon is
    # strictly past its timestamp, so it is due in the next millisecond.
    return shared_expiry_deadline(timestamp_ms(ttl_row.timestamp) + 1)


def _earliest_sibling_expiry(register: MvRegister) -> int:
    values = [sibling.value for sibling in register.siblings if sibling.value is not None]
    return min([value.expires_ms for value in values if value.expires_ms], default=NEVER)


def _counter_deadline(counter: CounterEntry) -> int:
    """Return the deadline of the base if there is one, even ``NEVER``, and otherwise that of the increments.

    The row cannot be removed while it holds a base. That deadline is untagged even under a shared expiry: the
    base expires by the wall clock, and only the increments wait for the horizon.
    """
    last_put = counter.effective_register()  # with the TTL that reads apply, normally the whole counter's
    if last_put is not None and not last_put.is_tombstone:
        return gc_deadline_of(last_put)
    return NEVER if counter.expiry is None else _increments_deadline(counter, counter.expiry)


def _increments_deadline(counter: CounterEntry, expiry: Expiry) -> int:
    """Return the deadline of the last increment, which is the last one to expire.

    An expiry removes only the writes made before it. Take a counter whose writes before 10:00 count as
    deleted, which no renewal can undo (``permanent_cutoff``). It expired at 12:00, and has a TTL until 14:00:

        last increment   state                                  deadline
        09:00            deleted                                that of a tombstone
        11:00            expired, unless a renewal arrives      12:00
        13:00            expires with the current TTL           14:00
        15:00            starts a new count, without a TTL      never
    """
    # The counter is not a tombstone, so some shard is not reset.
    last_increment = TIMESTAMP_ZERO
    for shard in counter.shards:
        if shard.timestamp > last_increment and not shard.is_reset:
            last_increment = shard.timestamp
    deleted_at = expiry.permanent_cutoff
    if last_increment < deleted_at:
        return tombstone_deadline(counter.last_timestamp)
    expired_at = expiry.previously_emptied_at
    if last_increment < expired_at:
        return shared_expiry_deadline(expiry.previously_emptied_ms)
    next_expiry_at = expiry.cutoff  # 0 without a TTL
    return shared_expiry_deadline(expiry.at_ms) if last_increment < next_expiry_at else NEVER
