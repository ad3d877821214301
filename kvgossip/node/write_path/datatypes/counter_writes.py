"""Writes to counters: increments, and a PUT or DELETE that replaces a counter.

A counter is a CRDT with one *shard*, a running total, per writer. Each function here loads the key into a
``KeyState``, checks the request against it, takes an ``event`` (the write's dot and timestamp), has
``model/crdt/`` compute the new entry, and *stages* it, which adds it to the next commit.
"""

from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX, CounterEntry, Register
from kvgossip.model.crdt.increment import increment_counter
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import write_lww
from kvgossip.model.crdt.value import Value, parse_integer
from kvgossip.model.idempotency_record import IDEMPOTENCY_TTL_MS, IdempotencyRecord
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Rejected, RejectReason, Written
from kvgossip.node.write_path.datatypes.fast_increment import try_stage_increment
from kvgossip.node.write_path.datatypes.key_state import KeyState
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import NO_CONDITION, Increment, Write
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows

SHARDS_WARNING_COUNT = 1_000
"""A counter with this many shards is logged, because each increment sends 48 kB to every node."""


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
        fast_result = try_stage_increment(group_commit, increment, now, prefetched)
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


def stage_counter_overwrite(
    group_commit: GroupCommit, write: Write, now: Now, prefetched: PrefetchedRows
) -> Written | Rejected:
    """PUT or DELETE a counter, which cancels the increments seen so far. Raises ``CorruptRowError``."""
    state = KeyState(group_commit, write.key, now, prefetched)
    rejection = state.check_condition(write.condition)
    if rejection is not None:
        return rejection
    event = state.next_write_event()
    return state.stage(write_lww(state.entry, write.value, event), event)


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


def _shard_count(entry: Register | CounterEntry | None) -> int:
    return len(entry.shards) if isinstance(entry, CounterEntry) else 0


def _stage_idempotency_record(idempotency_row: KeyState, record: IdempotencyRecord, now: Now) -> None:
    event = idempotency_row.next_write_event()
    idempotency_row.stage(
        LwwRegister(event.dot, event.stamp, Value(record.encode(), "", now.wall_ms + IDEMPOTENCY_TTL_MS)),
        event,
    )
