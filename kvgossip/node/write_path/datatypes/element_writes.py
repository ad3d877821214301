"""PUT and DELETE on an *element*: a member of a set or a field of a map.

Each element is a row. The TTL of the whole set or map (the *collection*) is in a separate row, and affects
deletes in two ways:

* As in Redis, an empty collection does not exist, so deleting the last element clears the TTL.
* Deleting an expired element may still need a tombstone. Suppose that a set expires here at 12:00, but
  another node extended its TTL at 11:59. The elements return when that extension arrives. An element that a
  client deleted here at 12:01 must not return with them.
"""

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import STAMP_ZERO
from kvgossip.model.crdt.counter import CounterEntry
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.mutations import write_element, write_lww
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, Written
from kvgossip.node.write_path.datatypes.collection_lookup import has_elements
from kvgossip.node.write_path.datatypes.key_state import KeyState
from kvgossip.node.write_path.datatypes.ttl_writes import stage_collection_ttl
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import Write
from kvgossip.node.write_path.staging_area import PrefetchedRows


def stage_element_write(
    group_commit: GroupCommit, write: Write, now: Now, prefetched: PrefetchedRows
) -> Written | NoChange | Rejected:
    """Add a PUT or DELETE of an element to the next commit. Raises ``CorruptRowError``."""
    state = KeyState(group_commit, write.key, now, prefetched)
    rejection = state.check_condition(write.condition)
    if rejection is not None:
        return rejection
    collection = state.collection
    if collection is None:  # the internal row of ``node/database_marker.py`` comes this way too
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
    except (CorruptRowError, EncodingError):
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
    permanent_cutoff = STAMP_ZERO if expiry is None else expiry.permanent_cutoff
    return visible_value(state.entry, state.now.wall_ms, cutoff=permanent_cutoff) is not None
