"""Fast paths for the most frequent writes: to a ``kv`` value, to an element, and to a counter.

Each has the same result as the general path (``register_writes.py``, ``counter_writes.py``). If it returns
None, it has changed nothing, and the caller takes the general path, which also reports all rejections.

All three take the same steps:

1. Inspect the old row. The ``peek_*`` functions read a few fields without decoding it, and return None unless
   the row has the one shape that they handle.
2. Choose a dot (``next_dot``) and a timestamp above the old row's (``hlc.next``). Neither is used up yet,
   so the function can still return None.
3. Consume the dot (``stage_own_dot``) and the timestamp (``hlc.use``), and *stage* the new entry: add it to
   the next commit. The store needs a ``RowSummary`` of the old row to update its Merkle tree and its index of
   *GC deadlines*, the times at which garbage collection must examine each row.

An *element* is a set member or a map field. A set, map or counter has one ``Expiry`` for all its writes.
Expired writes stay in their rows, and readers ignore those whose timestamp is below a *cutoff*.
``mark_extended_types`` records that the store holds such types, which old releases cannot read.
"""

from kvgossip.config import ENTRY_BYTES_MAX
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, stamp_ms
from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX, EMPTY_COUNTER, CounterEntry
from kvgossip.model.crdt.counter_shards import sum_live_increments, with_increment
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.expiry_writes import stamp_before_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling
from kvgossip.model.crdt.value import is_integer
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.encoding.mv_registers import overwrite_element, peek_sibling
from kvgossip.model.encoding.registers import encode_kv, peek_expiring_value, peek_persistent_stamp
from kvgossip.model.gc.deadline import NEVER, tombstone_deadline
from kvgossip.model.ids import collection_of, is_element
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Written
from kvgossip.node.write_path.collection_lookup import find_collection_expiry
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.key_state import etag_of, next_write_stamp
from kvgossip.node.write_path.operations import Increment, Write
from kvgossip.node.write_path.staging_area import PrefetchedRows
from kvgossip.store.interface import RowSummary

_new = tuple.__new__
"""Builds a named tuple from all of its fields in order, three times as fast as its constructor.

    LwwRegister   dot, stamp, value, touch (a later change of the TTL)
    RowSummary    digest, stamp, GC deadline
    Written       dot, stamp, etag, created, causal context, counter value, expiry time, is_unrecorded
                  (True if the key's version history missed the write)
"""


def stage_simple_write(
    group_commit: GroupCommit, write: Write, old_data: bytes | None, now: Now
) -> Written | None:
    """The fast path for an unconditional ``kv`` write, at half the cost of the general one.

    The key must be absent, or have a value whose TTL has not been changed since it was written. The old value
    must not be an integer with a TTL: other nodes may be incrementing it, and only the general path preserves
    the TTL for their increments. Also return None if the timestamp would exceed ``STAMP_MAX``.
    """
    old_stamp = STAMP_ZERO if old_data is None else peek_persistent_stamp(old_data)
    old_deadline = NEVER
    created = old_data is None
    if old_stamp is None:  # the row is something other than a plain value without a TTL
        assert old_data is not None
        expiring = peek_expiring_value(old_data)
        if expiring is None:
            return None
        old_stamp, old_deadline, old_body = expiring
        if is_integer(old_body):
            return None
        created = old_deadline <= now.wall_ms  # a value's GC deadline is its expiry time
    key = write.key
    dot = group_commit.writer.next_dot()
    stamp = group_commit.hlc.next(now, above=old_stamp)
    if stamp > STAMP_MAX:
        return None
    entry = _new(LwwRegister, (dot, stamp, write.value, None))
    summary = None
    if old_data is not None:
        old_digest = entry_digest(group_commit.digest_seed, key, old_data)
        summary = _new(RowSummary, (old_digest, old_stamp, old_deadline))
    group_commit.stage_own_dot(dot)
    digest = group_commit.stage_entry(
        key,
        entry,
        encode_kv(entry),
        replaced=summary,
        source=None,
        is_local_write=True,
        old_size=len(old_data or b""),
    )
    group_commit.hlc.use(stamp, now)
    return _new(Written, (dot, stamp, format_digest(digest), created, None, None, 0, False))


def stage_element_write(
    group_commit: GroupCommit, write: Write, old_data: bytes | None, now: Now, prefetched: PrefetchedRows
) -> Written | None:
    """The fast path for an unconditional PUT or DELETE of a set member or a map field.

    The element must be new, or consist of a single write without a TTL of its own.
    """
    key, value = write.key, write.value
    old_stamp, had_value, summary = STAMP_ZERO, False, None
    if old_data is not None:
        sibling = peek_sibling(old_data)
        # While the GC index is being built, a row's indexed deadline cannot be derived from its contents.
        if sibling is None or not group_commit.gc_index.is_complete:
            return None
        _, old_stamp, had_value = sibling
        old_digest = entry_digest(group_commit.digest_seed, key, old_data)
        old_deadline = NEVER if had_value else tombstone_deadline(old_stamp)
        summary = _new(RowSummary, (old_digest, old_stamp, old_deadline))
    collection = collection_of(key)
    expiry = find_collection_expiry(group_commit, collection, prefetched)
    if value is None and (not had_value or expiry is not None):
        return None  # the DELETE may change nothing, or may have to clear the TTL of an emptied collection

    dot = group_commit.writer.next_dot()
    stamp = next_write_stamp(group_commit, now, old_stamp, expiry)
    was_live, stored_stamp = had_value, stamp
    if expiry is not None:
        # The old value may have expired with its collection.
        was_live = had_value and old_stamp >= expiry.read_cutoff(now.wall_ms)
        # A peer's fast clock may have pushed ``stamp`` past the collection's upcoming expiry time. The
        # element would then survive that expiry, so it is stored with a timestamp just before that time.
        replaced = old_stamp if had_value else STAMP_ZERO
        stored_stamp = stamp_before_expiry(expiry, stamp, replaced=replaced, wall_ms=now.wall_ms)
    entry, data = overwrite_element(old_data, Sibling(dot, stored_stamp, value))
    if stamp > STAMP_MAX or len(data) > ENTRY_BYTES_MAX:
        return None

    group_commit.stage_own_dot(dot)
    digest = group_commit.stage_entry(key, entry, data, replaced=summary, source=None, is_local_write=True)
    group_commit.hlc.use(stamp, now)
    if not group_commit.formats.has_extended_types:
        group_commit.formats.mark_extended_types(entry)
    if value is not None:  # the next check of whether the collection is empty starts at this element
        group_commit.scan_hints.record_position(collection, key)
    created = not was_live
    return _new(Written, (dot, stamp, format_digest(digest), created, None, None, 0, False))


def stage_simple_increment(
    group_commit: GroupCommit, increment: Increment, now: Now, prefetched: PrefetchedRows
) -> Written | None:
    """The fast path for an unconditional increment that leaves the counter's TTL as it is.

    The counter must consist of increments alone, and its TTL, if any, must still be running.
    """
    key, amount = increment.key, increment.amount
    if is_element(key) and group_commit.find(collection_of(key), prefetched) is not None:
        return None  # the map has a TTL as well
    old_data = group_commit.find(key, prefetched)
    old = EMPTY_COUNTER if old_data is None else decode_entry(key, old_data)
    if not isinstance(old, CounterEntry) or old.register is not None:
        return None
    stamp = group_commit.hlc.next(now, above=STAMP_ZERO if old_data is None else old.stamp)
    expiry, cutoff, expires_ms = old.expiry, STAMP_ZERO, NO_TTL
    if expiry is not None:
        if expiry.has_passed(max(now.wall_ms, stamp_ms(stamp))):
            return None
        # The current TTL is still running, but an earlier one may have run out, at ``previously_emptied_at``.
        cutoff, expires_ms = expiry.previously_emptied_at, expiry.at_ms
    current = sum_live_increments(old.shards, cutoff)
    created = current is None
    if created and (increment.expires_ms != NO_TTL or expiry is not None):
        return None  # a new counter gets a new TTL
    current = current or 0
    total = current + amount
    if stamp > STAMP_MAX or max(abs(current), abs(total)) > COUNTER_VALUE_MAX:
        return None

    dot = group_commit.writer.next_dot()
    # A shard is one writer's total. Its expired part is kept, in case another node renewed the TTL in time.
    # ``can_use_ttl_history`` is False while some node may be too old to read that format.
    keep_expired = cutoff != STAMP_ZERO and group_commit.can_use_ttl_history()
    shards = with_increment(old.shards, dot, stamp, amount, cutoff=cutoff, keep_expired=keep_expired)
    entry = CounterEntry(None, shards, expiry)
    data = encode_entry(entry)
    summary = None
    if old_data is not None:
        if len(data) > len(old_data):
            return None  # the general path warns of a counter that grows, and enforces the size limit
        summary = group_commit.summary_of(key, old, group_commit.digest_of(key, old_data))
    group_commit.stage_own_dot(dot)
    digest = group_commit.stage_entry(key, entry, data, replaced=summary, source=None, is_local_write=True)
    group_commit.hlc.use(stamp, now)
    group_commit.formats.mark_extended_types(entry)
    etag = format_digest(digest) if expiry is None else etag_of(group_commit, key, entry, data, now)
    return _new(Written, (dot, stamp, etag, created, None, total, expires_ms, False))
