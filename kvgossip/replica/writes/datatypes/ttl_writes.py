"""Changes the TTL of a key, set or map by a touch.

A touch of a collection rewrites only its expiry row. It can undo an expiry on other nodes: if node A extends
a set's TTL at 11:59, and node B hears of it at 12:01, the elements that expired on B at 12:00 come back.

A *drop* uses the same row to delete all elements with a single write. It raises the row's
``permanent_cutoff`` to the present. Elements written before that timestamp are gone, and no touch brings them
back.
"""

from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO, Timestamp, timestamp_at
from kvgossip.model.crdt.expiry import NO_TTL, CollectionExpiry, Expiry, next_expiry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import touch_entry
from kvgossip.model.crdt.value import is_integer
from kvgossip.model.digest import entry_version
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.encoding.registers import encode_kv, strip_touch
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import NoChange, Rejected, RejectReason, Written
from kvgossip.replica.writes.datatypes.key_state import (
    KeyState,
    find_collection_expiry,
    has_elements,
    has_elements_from,
    latest_element_timestamp,
    sample_element_timestamp,
)
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import NO_CONDITION, DropCollection, Touch
from kvgossip.replica.writes.staging_area import NO_PREFETCH, PrefetchedRows
from kvgossip.store.interface import RowSummary


def stage_touch(
    group_commit: GroupCommit, touch: Touch, now: Now, prefetched: PrefetchedRows = NO_PREFETCH
) -> Written | NoChange | Rejected:
    """Change the expiry time of a ``kv`` key, if it has a value."""
    assert kind_of(touch.key) is Kind.KV, "only a kv key has a TTL of its own"
    if touch.condition is NO_CONDITION and (written := _try_renew(group_commit, touch, now, prefetched)):
        return written
    state = KeyState(group_commit, touch.key, now, prefetched)
    if state.entry is None or state.value is None:
        return NoChange()
    rejection = state.check_condition(touch.condition)
    if rejection is not None:
        return rejection
    event = state.next_write_event()
    entry = touch_entry(state.entry, touch.expires_ms, event)
    return state.stage(entry, event, is_ttl_only=True, expires_ms=touch.expires_ms)


def stage_collection_touch(
    group_commit: GroupCommit, touch: Touch, now: Now
) -> Written | NoChange | Rejected:
    """Change the expiry time of a collection. As in Redis, an empty one does not exist and gets no TTL."""
    if not has_elements(group_commit, touch.key, now):
        return NoChange()
    sample_element_timestamp(group_commit, touch.key, now)
    return stage_collection_ttl(group_commit, touch.key, touch.expires_ms, now)


def stage_collection_ttl(
    group_commit: GroupCommit, collection: Key, at_ms: int, now: Now
) -> Written | Rejected:
    """Make a collection, empty or not, expire at ``at_ms``. ``NO_TTL`` clears its TTL."""
    write = _plan_write(group_commit, collection, at_ms, now)
    if isinstance(write, Rejected):
        return write
    return _stage_row(group_commit, write, now, is_ttl_only=True)


def stage_drop(group_commit: GroupCommit, drop: DropCollection, now: Now) -> Written | NoChange | Rejected:
    """Delete all elements written so far, and clear the collection's TTL.

    A set or map that never had a TTL has no expiry row. The caller deletes its elements one by one.
    """
    old = find_collection_expiry(group_commit, drop.key)
    # Expired elements count too, because a touch from another node would bring them back.
    if old is None or not has_elements_from(group_commit, drop.key, old.permanent_cutoff, now):
        return NoChange()
    write = _plan_write(group_commit, drop.key, NO_TTL, now, is_drop=True)
    if isinstance(write, Rejected):
        return write
    write.new = write.new._replace(permanent_cutoff=max(write.new.permanent_cutoff, write.timestamp))
    # Clients that were already notified that the collection expired need no notification of the drop.
    has_expired = not has_elements(group_commit, drop.key, now)
    expired_at_ms = old.at_ms if has_expired else None
    return _stage_row(group_commit, write, now, is_ttl_only=False, deleted_expiry_ms=expired_at_ms)


def _try_renew(group_commit: GroupCommit, touch: Touch, now: Now, rows: PrefetchedRows) -> Written | None:
    """The fast path for a value that has been touched before. An integer may have to become a counter."""
    key, expires_ms, _ = touch
    old_data, old = group_commit.find_entry(key, rows)
    if type(old) is not LwwRegister or old.touch is None or old.value is None or is_integer(old.value.body):
        return None
    dot, timestamp = group_commit.writer.next_dot(), group_commit.hlc.next(now, above=old.last_timestamp)
    if timestamp > TIMESTAMP_MAX:
        return None
    entry = old.with_touch(dot, timestamp, expires_ms)
    data = encode_kv(entry)
    if group_commit.try_stage_renewal(key, entry, data, old_data, None, now.wall_ms) is None:
        return None
    group_commit.stage_own_dot(dot)
    group_commit.hlc.use(timestamp, now)
    etag = entry_version(group_commit.digest_seed, key, strip_touch(data))
    return Written(dot, timestamp, etag, False, None, None, expires_ms)


@dataclass(slots=True)
class _ExpiryWrite:
    """A planned write to the expiry row of a collection."""

    collection: Key
    dot: Dot
    timestamp: Timestamp
    old: Expiry | None
    new: Expiry


def _plan_write(
    group_commit: GroupCommit, collection: Key, at_ms: int, now: Now, *, is_drop: bool = False
) -> _ExpiryWrite | Rejected:
    """Choose a dot and a timestamp without using them up, and compute the new ``Expiry``."""
    old = find_collection_expiry(group_commit, collection)
    # The expiry time is last-write-wins, so the new timestamp must exceed those in the old row.
    above = TIMESTAMP_ZERO if old is None else max(old.timestamp, old.permanent_cutoff)
    dot, timestamp = group_commit.writer.next_dot(), group_commit.hlc.next(now, above=above)
    if at_ms != NO_TTL and group_commit.hlc.latest_ahead >= max(timestamp, timestamp_at(at_ms)):
        latest = latest_element_timestamp(group_commit, collection)
        if latest >= timestamp_at(at_ms):
            timestamp = max(timestamp, Timestamp(latest + 1))
    # Drops get odd timestamps and TTLs even ones. After a tie, the row could not say which has its dot.
    if timestamp % 2 != is_drop:
        timestamp = Timestamp(timestamp + 1)
    if timestamp > TIMESTAMP_MAX:
        return Rejected(
            RejectReason.STAMPS_EXHAUSTED, "the expiry has the highest possible timestamp (year 3000)"
        )
    new = next_expiry(old, dot, timestamp, at_ms, wall_ms=now.wall_ms)
    return _ExpiryWrite(collection, dot, timestamp, old, new)


def _stage_row(
    group_commit: GroupCommit,
    write: _ExpiryWrite,
    now: Now,
    *,
    is_ttl_only: bool,
    deleted_expiry_ms: int | None = None,
) -> Written:
    """Stage the new row, and use up its dot and timestamp. The keywords describe the change for watches."""
    row = CollectionExpiry(write.new)
    summary = (
        None
        if write.old is None
        else _summary_of(group_commit, write.collection, CollectionExpiry(write.old))
    )
    group_commit.stage_own_dot(write.dot)
    group_commit.stage_entry(
        write.collection,
        row,
        encode_entry(row),
        replaced=summary,
        source=None,
        is_local_write=True,
        is_ttl_only=is_ttl_only,
        deleted_expiry_ms=deleted_expiry_ms,
    )
    group_commit.formats.mark_extended_types()
    group_commit.hlc.use(write.timestamp, now)
    return Written(
        write.dot, write.timestamp, etag="", created=False, context=None, expires_ms=write.new.at_ms
    )


def _summary_of(group_commit: GroupCommit, collection: Key, replaced: CollectionExpiry) -> RowSummary:
    digest = group_commit.digest_of(collection, encode_entry(replaced))
    return group_commit.summary_of(collection, replaced, digest)
