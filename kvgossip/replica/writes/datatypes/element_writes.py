"""PUT and DELETE on a set member or a map field.

The TTL of the whole collection is in a separate row, and affects deletes in two ways:

* As in Redis, an empty collection does not exist, so deleting the last element clears the TTL.
* Deleting an expired element may still need a tombstone. Suppose that a set expires here at 12:00, but
  another node extended its TTL at 11:59. The elements return when that extension arrives. An element that a
  client deleted here at 12:01 must not return with them.
"""

from kvgossip.config import ENTRY_BYTES_MAX
from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.entry import visible_value
from kvgossip.model.crdt.expiry import NO_TTL, timestamp_before_expiry
from kvgossip.model.crdt.mutations import write_element, write_lww
from kvgossip.model.crdt.mv_register import Sibling
from kvgossip.model.crdt.value import Value
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.mv_registers import overwrite_element, peek_sibling
from kvgossip.model.gc.deadline import NEVER, tombstone_deadline
from kvgossip.model.ids import Key, collection_of
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import NoChange, Rejected, Written
from kvgossip.replica.writes.datatypes.key_state import (
    KeyState,
    find_collection_expiry,
    has_elements,
    next_write_timestamp,
)
from kvgossip.replica.writes.datatypes.ttl_writes import stage_collection_ttl
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Write
from kvgossip.replica.writes.staging_area import PrefetchedRows
from kvgossip.store.interface import RowSummary


def stage_element_write(
    group_commit: GroupCommit, write: Write, now: Now, prefetched: PrefetchedRows
) -> Written | NoChange | Rejected:
    """Stage a PUT or DELETE of an element. Raises ``CorruptRowError``."""
    state = KeyState(group_commit, write.key, now, prefetched)
    rejection = state.check_condition(write.condition)
    if rejection is not None:
        return rejection
    collection = state.collection
    if collection is None:  # the internal row of ``write_dispatch.py`` comes this way too
        event = state.next_write_event()
        return state.stage(write_lww(state.entry, write.value, event), event)
    if write.value is not None:
        written = _stage_value(state, write.value)
        # The next check of whether the collection is empty starts at this live element.
        group_commit.scan_hints.record_position(collection, write.key)
        return written
    if state.value is None:
        return _delete_absent_element(state)
    return _delete_live_element(group_commit, state, collection, now)


def try_stage_element_write(
    group_commit: GroupCommit, write: Write, old_data: bytes | None, now: Now, prefetched: PrefetchedRows
) -> Written | None:
    """The fast path for an element that is new, or has a single sibling without a TTL of its own."""
    key, value = write.key, write.value

    old_timestamp, had_value, old_row = TIMESTAMP_ZERO, False, None
    if old_data is not None:
        sibling = peek_sibling(old_data)
        # While the GC index is being rebuilt, the old row may not be indexed under the derived deadline.
        if sibling is None or not group_commit.gc_index.is_complete:
            return None
        _, old_timestamp, had_value = sibling
        old_digest = entry_digest(group_commit.digest_seed, key, old_data)
        old_deadline = NEVER if had_value else tombstone_deadline(old_timestamp)
        old_row = RowSummary(old_digest, old_timestamp, old_deadline)
    collection = collection_of(key)
    expiry = find_collection_expiry(group_commit, collection, prefetched)
    if value is None and (not had_value or expiry is not None):
        return None  # the DELETE may change nothing, or may have to clear the TTL of an emptied collection

    dot = group_commit.writer.next_dot()
    timestamp = next_write_timestamp(group_commit, now, old_timestamp, expiry)
    if expiry is None:
        was_live, stored_timestamp = had_value, timestamp
    else:
        # The old value may have expired with its collection.
        was_live = had_value and old_timestamp >= expiry.read_cutoff(now.wall_ms)
        # The row is backdated if it would otherwise survive the expiry. The HLC and the response keep
        # ``timestamp``.
        replaced_timestamp = old_timestamp if had_value else TIMESTAMP_ZERO
        stored_timestamp = timestamp_before_expiry(
            expiry, timestamp, replaced=replaced_timestamp, wall_ms=now.wall_ms
        )
    entry, data = overwrite_element(old_data, Sibling(dot, stored_timestamp, value))
    if timestamp > TIMESTAMP_MAX or len(data) > ENTRY_BYTES_MAX:
        return None

    group_commit.stage_own_dot(dot)
    digest = group_commit.stage_entry(key, entry, data, replaced=old_row, source=None, is_local_write=True)
    group_commit.hlc.use(timestamp, now)
    if not group_commit.formats.has_extended_types:
        group_commit.formats.mark_extended_types()
    if value is not None:  # the next check of whether the collection is empty starts at this element
        group_commit.scan_hints.record_position(collection, key)
    created = not was_live
    etag = format_digest(digest)
    context, counter_value, expires_ms, is_unrecorded = None, None, NO_TTL, False  # the fields' defaults
    return Written(dot, timestamp, etag, created, context, counter_value, expires_ms, is_unrecorded, 0)


def _stage_value(state: KeyState, value: Value | None) -> Written | Rejected:
    """Overwrite the element with ``value``, or with a tombstone if that is None."""
    event = state.next_write_event()
    return state.stage(write_element(state.entry, value, event), event)


def _delete_live_element(
    group_commit: GroupCommit, state: KeyState, collection: Key, now: Now
) -> Written | Rejected:
    written = _stage_value(state, None)
    expiry = state.collection_expiry
    has_ttl = expiry is not None and now.wall_ms < expiry.at_ms
    if has_ttl and not _may_have_elements(group_commit, collection, now):
        # The last element is gone. A TTL that stayed would apply to elements added later.
        stage_collection_ttl(group_commit, collection, NO_TTL, now)
    return written


def _may_have_elements(group_commit: GroupCommit, collection: Key, now: Now) -> bool:
    """Like ``has_elements``, but a corrupt row must not fail the removal that is already staged."""
    try:
        return has_elements(group_commit, collection, now)
    except CorruptRowError, EncodingError:
        return True


def _delete_absent_element(state: KeyState) -> NoChange | Rejected:
    """Make sure that an element that reads as absent stays absent. The client sees no change."""
    if not _may_reappear(state):
        return NoChange()
    outcome = _stage_value(state, None)
    return outcome if isinstance(outcome, Rejected) else NoChange()


def _may_reappear(state: KeyState) -> bool:
    """Return True if a TTL extension or an increment from another node could revive an absent element."""
    # ``has_increments`` includes expired increments, as long as no PUT or delete has canceled them.
    if isinstance(state.entry, CounterEntry) and state.entry.has_increments:
        return True
    # Read the element as if its collection had not expired. Writes below ``permanent_cutoff`` stay hidden:
    # that timestamp usually stems from a delete of the whole collection, and no extension can lower it.
    expiry = state.collection_expiry
    permanent_cutoff = TIMESTAMP_ZERO if expiry is None else expiry.permanent_cutoff
    return visible_value(state.entry, state.now.wall_ms, cutoff=permanent_cutoff) is not None
