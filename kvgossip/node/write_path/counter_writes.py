"""Stages writes to counters and collection elements (PUT, DELETE, increment), and touches.

``model/crdt/mutations.py`` computes the new entries. This module stages them (adds them to the next commit)
and maintains the TTL of the enclosing *collection* (set or map). As in Redis, an empty collection does not
exist, so removing the last element clears the TTL.

Each function loads the key into a ``KeyState``, checks the request against it, takes an ``event`` (the
write's dot and timestamp), and stages the new entry.

A *touch* changes a TTL without rewriting the value (``is_ttl_only`` in the code). A counter has one *shard*,
a running total, per writer.
"""

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.hlc import STAMP_ZERO
from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX, CounterEntry, Register
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.increment import increment_counter
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import touch_entry, write_element, write_lww
from kvgossip.model.crdt.reads import visible_value
from kvgossip.model.crdt.value import Value, parse_integer
from kvgossip.model.idempotency_record import IDEMPOTENCY_TTL_MS, IdempotencyRecord
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, RejectReason, Written
from kvgossip.node.write_path.collection_expiry import stage_collection_expiry
from kvgossip.node.write_path.collection_lookup import has_elements
from kvgossip.node.write_path.fast_writes import stage_simple_increment
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.key_state import KeyState
from kvgossip.node.write_path.operations import NO_CONDITION, Increment, Touch, Write
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows

SHARDS_WARNING_COUNT = 1_000
"""A counter with this many shards is logged, because each increment sends 48 kB to every node."""


def stage_put(
    group_commit: GroupCommit, write: Write, now: Now, prefetched: PrefetchedRows
) -> Written | NoChange | Rejected:
    """PUT or DELETE a collection element or a counter. Raises ``CorruptRowError``.

    ``prefetched`` has committed rows that the caller has already read, which saves reading them again.
    """
    key, value = write.key, write.value
    state = KeyState(group_commit, key, now, prefetched)
    rejection = state.check_condition(write.condition)
    if rejection is not None:
        return rejection
    collection = state.collection
    if collection is None:
        # Not an element, so this overwrites or deletes a counter at a ``kv`` key.
        event = state.next_write_event()
        return state.stage(write_lww(state.entry, value, event), event)
    if value is None and state.value is None:
        return _remove_hidden_element(state)
    event = state.next_write_event()
    written = state.stage(write_element(state.entry, value, event), event)
    expiry = state.collection_expiry
    has_ttl = expiry is not None and now.wall_ms < expiry.at_ms
    if value is not None:
        # The next check of whether the collection is empty starts at this live element.
        group_commit.scan_hints.record_position(collection, key)
    if value is None and has_ttl and not _may_have_elements(group_commit, collection, now):
        # The last element is gone. A TTL that stayed would apply to elements added later.
        stage_collection_expiry(group_commit, collection, NO_TTL, now)
    return written


def stage_increment(
    group_commit: GroupCommit,
    increment: Increment,
    now: Now,
    effects: EffectQueue,
    prefetched: PrefetchedRows = NO_PREFETCH,
) -> Written | Rejected:
    """Increment a counter, or replay the result of a retried increment. Raises ``CorruptRowError``.

    If the request has an idempotency key, the result is stored in a row of its own in the same commit. A
    retry finds that row and returns the stored result.
    """
    if increment.idempotency_key is None and increment.condition is NO_CONDITION:
        fast_result = stage_simple_increment(group_commit, increment, now, prefetched)
        if fast_result is not None:
            return fast_result
    idempotency_row = (
        None if increment.idempotency_key is None else KeyState(group_commit, increment.idempotency_key, now)
    )
    if idempotency_row is not None and idempotency_row.value is not None:
        return _replay_increment(IdempotencyRecord.decode(idempotency_row.value.body), increment)
    state = KeyState(group_commit, increment.key, now, prefetched)
    rejection = state.check_condition(increment.condition)
    if rejection is not None:
        return rejection
    total = _add(state.value, increment.amount)
    if isinstance(total, Rejected):
        return total
    event = state.next_write_event()
    entry = increment_counter(state.entry, increment.amount, increment.expires_ms, event)
    # Read the result back for its expiry time.
    value = state.read_value(entry)
    written = state.stage(entry, event, expires_ms=0 if value is None else value.expires_ms)
    if isinstance(written, Rejected):
        return written
    # Warn only when a shard is added, not on every increment.
    if len(entry.shards) >= SHARDS_WARNING_COUNT and len(entry.shards) > _shard_count(state.entry):
        effects.log("counter-grown", key=repr(bytes(increment.key[:80])), parts=len(entry.shards))
    written = written._replace(counter_value=total)
    if idempotency_row is not None:
        _stage_idempotency_record(
            idempotency_row, IdempotencyRecord.from_result(increment.amount, written), now
        )
    return written


def stage_touch(group_commit: GroupCommit, touch: Touch, now: Now) -> Written | NoChange | Rejected:
    """Change the expiry time of a ``kv`` key. Raises ``CorruptRowError``."""
    assert kind_of(touch.key) is Kind.KV, "only a kv key has a TTL of its own"
    state = KeyState(group_commit, touch.key, now)
    if state.entry is None or state.value is None:
        return NoChange()
    rejection = state.check_condition(touch.condition)
    if rejection is not None:
        return rejection
    event = state.next_write_event()
    entry = touch_entry(state.entry, touch.expires_ms, event)
    return state.stage(entry, event, is_ttl_only=True, expires_ms=touch.expires_ms)


def _add(value: Value | None, amount: int) -> int | Rejected:
    """Return the counter's value after an increment. An absent value counts as 0."""
    current = 0 if value is None else parse_integer(value)
    if current is None:
        detail = (
            "the value is not an integer, so it cannot be incremented: set it to an integer, or delete it"
        )
        return Rejected(RejectReason.NOT_A_NUMBER, detail)
    total = current + amount
    if abs(total) > COUNTER_VALUE_MAX:
        detail = f"the counter would be {total}: its absolute value can be at most {COUNTER_VALUE_MAX}"
        return Rejected(RejectReason.OUT_OF_RANGE, detail)
    return total


def _replay_increment(original: IdempotencyRecord, retry: Increment) -> Written | Rejected:
    if original.amount != retry.amount:
        detail = (
            f"this Idempotency-Key was already used with add={original.amount}: use a new one for each"
            " increment"
        )
        return Rejected(RejectReason.KEY_REUSED, detail)
    return Written(
        original.dot,
        original.stamp,
        original.etag,
        created=original.created,
        context=None,
        counter_value=original.counter_value,
        expires_ms=original.expires_ms,
    )


def _may_have_elements(group_commit: GroupCommit, collection: Key, now: Now) -> bool:
    """Like ``has_elements``, but a corrupt row must not fail the removal that is already staged."""
    try:
        return has_elements(group_commit, collection, now)
    except (CorruptRowError, EncodingError):
        return True


def _shard_count(entry: Register | CounterEntry | None) -> int:
    return len(entry.shards) if isinstance(entry, CounterEntry) else 0


def _remove_hidden_element(state: KeyState) -> NoChange | Rejected:
    """Delete an element that reads as absent, so that it stays absent. The client sees no change.

    An element may reappear if, for example, its set has expired here, but another node extended the TTL
    in time. Without a tombstone, the element would return when that extension arrives.
    """
    if not _may_reappear(state):
        return NoChange()
    event = state.next_write_event()
    outcome = state.stage(write_element(state.entry, None, event), event)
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


def _stage_idempotency_record(idempotency_row: KeyState, record: IdempotencyRecord, now: Now) -> None:
    event = idempotency_row.next_write_event()
    idempotency_row.stage(
        LwwRegister(event.dot, event.stamp, Value(record.encode(), "", now.wall_ms + IDEMPOTENCY_TTL_MS)),
        event,
    )
