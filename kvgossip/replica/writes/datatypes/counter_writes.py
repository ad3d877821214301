"""Writes to counters: increments, and a PUT or DELETE that replaces a counter."""

from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, timestamp_ms
from kvgossip.model.crdt.counter import COUNTER_VALUE_MAX, EMPTY_COUNTER, CounterEntry, Register
from kvgossip.model.crdt.counter_shards import sum_live_increments, with_increment
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.increment import increment_counter
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import write_lww
from kvgossip.model.crdt.value import Value, parse_integer
from kvgossip.model.digest import format_digest
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.idempotency_record import IDEMPOTENCY_TTL_MS, IdempotencyRecord
from kvgossip.model.ids import collection_of, is_element
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.replica.writes.datatypes.key_state import KeyState, etag_of
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import NO_CONDITION, Increment, Write
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows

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
    written = state.stage(
        entry, event, expires_ms=0 if value is None else value.expires_ms, counter_value=total
    )
    if isinstance(written, Rejected):
        return written
    # Warn only when a shard is added, not on every increment.
    if len(entry.shards) >= SHARDS_WARNING_COUNT and len(entry.shards) > _shard_count(state.entry):
        effects.log("counter-grown", key=repr(bytes(increment.key[:80])), parts=len(entry.shards))
    if idempotency_row is not None:
        record = IdempotencyRecord(
            increment.amount,
            total,
            written.dot,
            written.timestamp,
            written.etag,
            written.created,
            written.expires_ms,
        )
        _stage_idempotency_record(idempotency_row, record, now)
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


def try_stage_increment(
    group_commit: GroupCommit, increment: Increment, now: Now, prefetched: PrefetchedRows
) -> Written | None:
    """The fast path for a counter made of increments alone, whose TTL, if any, is running and stays."""
    key, amount = increment.key, increment.amount
    if is_element(key) and group_commit.find(collection_of(key), prefetched) is not None:
        return None  # the counter is a field of a map that has, or once had, a TTL
    old_data, old = group_commit.find_entry(key, prefetched)
    old = old or EMPTY_COUNTER
    if not isinstance(old, CounterEntry) or old.register is not None:
        return None  # the key was also written by a PUT or DELETE

    timestamp = group_commit.hlc.next(now, above=TIMESTAMP_ZERO if old_data is None else old.timestamp)
    expiry, cutoff, expires_ms = old.expiry, TIMESTAMP_ZERO, NO_TTL
    if expiry is not None:
        if expiry.has_passed(max(now.wall_ms, timestamp_ms(timestamp))):
            return None
        # The current TTL is still running, but an earlier one may have run out, at ``previously_emptied_at``.
        cutoff, expires_ms = expiry.previously_emptied_at, expiry.at_ms
    current = sum_live_increments(old.shards, cutoff)
    created = current is None
    if created and (increment.expires_ms != NO_TTL or expiry is not None):
        return None  # a new counter gets a new TTL
    current = current or 0
    total = current + amount
    if timestamp > TIMESTAMP_MAX or max(abs(current), abs(total)) > COUNTER_VALUE_MAX:
        return None

    dot = group_commit.writer.next_dot()
    shards = with_increment(old.shards, dot, timestamp, amount, cutoff=cutoff)
    entry = CounterEntry(None, shards, expiry)
    data = encode_entry(entry)
    summary = None
    if old_data is not None:
        if len(data) > len(old_data):
            return None  # the general path warns of a counter that grows, and enforces the size limit
        summary = group_commit.summary_of(key, old, group_commit.digest_of(key, old_data))

    group_commit.stage_own_dot(dot)
    digest = group_commit.stage_entry(key, entry, data, replaced=summary, source=None, is_local_write=True)
    group_commit.hlc.use(timestamp, now)
    group_commit.formats.mark_extended_types()
    # An ETag is the digest of the row, except that it must not depend on changes of the TTL.
    etag = format_digest(digest) if expiry is None else etag_of(group_commit, key, entry, data, now)
    context, is_unrecorded = None, False  # the fields' defaults
    return Written(dot, timestamp, etag, created, context, total, expires_ms, is_unrecorded, 0)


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
        original.timestamp,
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
        LwwRegister(event.dot, event.timestamp, Value(record.encode(), "", now.wall_ms + IDEMPOTENCY_TTL_MS)),
        event,
    )
