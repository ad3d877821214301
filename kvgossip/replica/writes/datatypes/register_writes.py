"""PUT and DELETE on last-write-wins registers (``kv`` keys) and multi-value registers (``mv`` keys).

* A ``kv`` write supersedes the local entry regardless of clock skew, because it gets a higher timestamp.
* An ``mv`` write supersedes exactly the siblings in its causal context (``model/crdt/mv_register.py``).
* Size and sibling limits reject only local writes that grow an entry. They never reject a merge.
"""

from kvgossip.config import ENTRY_BYTES_MAX, SIBLINGS_MAX
from kvgossip.model.causality.hlc import TIMESTAMP_MAX, TIMESTAMP_ZERO
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.expiry import NO_TTL
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling, find_duplicate_write, write_mv
from kvgossip.model.crdt.value import is_integer
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.entries import encode_entry, encode_without_touch
from kvgossip.model.encoding.registers import (
    TOUCH_FLAG,
    encode_kv,
    peek_expiring_value,
    peek_persistent_timestamp,
)
from kvgossip.model.gc.deadline import NEVER
from kvgossip.model.ids import Key, Kind
from kvgossip.named_tuples import new_tuple
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import NO_CONDITION, Write
from kvgossip.store.interface import RowSummary

_KV = int(Kind.KV)


def stage_register_write(
    group_commit: GroupCommit,
    write: Write,
    current: Entry | None,
    old_data: bytes | None,
    now: Now,
    digest_seed: int,
) -> Written | Rejected:
    """Stage a PUT or DELETE. ``old_data`` is the key's row, if any, and ``current`` is that row decoded."""
    key, value, context, condition, _account = write
    old_digest = None if old_data is None else entry_digest(digest_seed, key, old_data)
    was_live = _is_live(current, now)

    if condition is not NO_CONDITION:
        etag = _current_etag(digest_seed, key, current, old_data, old_digest, now)
        if not condition.holds(etag, is_live=was_live):
            detail = f"the key is at version {etag or 'none'} on this node; read it again before you retry"
            return Rejected(RejectReason.PRECONDITION_FAILED, detail, context)

    # Answer a retried ``mv`` write with the sibling that it already created. A compare-and-set must
    # always change the ETag, so that a second one with the same precondition fails.
    if isinstance(current, MvRegister) and not condition.is_compare_and_set:
        retried = find_duplicate_write(current, context, value)
        if retried is not None:
            assert old_digest is not None
            sibling, client_context = retried
            etag = current.version(format_digest(old_digest), now.wall_ms)
            count = len(current.live(now.wall_ms))
            return Written(
                sibling.dot, sibling.timestamp, etag, not was_live, client_context, sibling_count=count
            )

    if context is not None:
        # If the client has seen dots under this node's writer ID that the node does not remember, as after a
        # restore, switch to a new ID. Otherwise the next dot could be a duplicate.
        group_commit.detect_writer_conflict(context.max_counter)
    dot = group_commit.writer.next_dot()
    old_timestamp = TIMESTAMP_ZERO
    if current is not None and old_data is not None:
        # The write must also win over a later touch, which ``last_timestamp`` includes.
        old_flags = old_data[1]
        old_timestamp = current.last_timestamp if old_flags & TOUCH_FLAG else current.timestamp
    timestamp = group_commit.hlc.next(now, above=old_timestamp)
    if timestamp > TIMESTAMP_MAX:
        detail = "the entry has the highest possible timestamp (year 3000)"
        return Rejected(RejectReason.STAMPS_EXHAUSTED, detail, context)

    entry: Entry
    if key[0] == _KV:
        entry, new_context = LwwRegister(dot, timestamp, value), None
        data = encode_entry(entry)
    else:
        assert current is None or isinstance(current, MvRegister)
        written = _write_mv(current, context, Sibling(dot, timestamp, value), now, len(old_data or b""))
        if isinstance(written, Rejected):
            return written
        entry, data, new_context = written

    # Stage it. The write can no longer be rejected.
    group_commit.stage_own_dot(dot)
    if isinstance(entry, MvRegister):
        # The client's context may name writes that never reached this node. The new entry supersedes them, so
        # they count as applied.
        group_commit.stage_dots(entry.version_vector.last_dots())
    summary = None
    if current is not None and old_digest is not None:
        summary = group_commit.summary_of(key, current, old_digest)
    digest = group_commit.stage_entry(key, entry, data, replaced=summary, source=None, is_local_write=True)
    group_commit.hlc.use(timestamp, now)
    etag = entry.version(format_digest(digest), now.wall_ms)
    count = len(entry.live(now.wall_ms)) if isinstance(entry, MvRegister) else 0
    return Written(dot, timestamp, etag, not was_live, new_context, sibling_count=count)


def try_stage_kv_write(
    group_commit: GroupCommit, write: Write, old_data: bytes | None, now: Now
) -> Written | None:
    """The fast path, at half the cost, for a ``kv`` key that has no row, or a value without a touch.

    An integer with a TTL is left to the general path.
    """
    # While the GC index is being rebuilt, the old row may not be indexed under the derived deadline.
    if not group_commit.gc_index.is_complete:
        return None
    old_timestamp = TIMESTAMP_ZERO if old_data is None else peek_persistent_timestamp(old_data)
    old_deadline = NEVER
    created = old_data is None
    if old_timestamp is None:  # the row is something other than a plain value without a TTL
        assert old_data is not None
        expiring = peek_expiring_value(old_data)
        if expiring is None:
            return None
        old_timestamp, old_deadline, old_body = expiring
        # Other nodes may be incrementing an integer. Only the general path makes those increments expire.
        if is_integer(old_body):
            return None
        created = old_deadline <= now.wall_ms  # a value's GC deadline is its expiry time

    key = write.key
    dot = group_commit.writer.next_dot()
    timestamp = group_commit.hlc.next(now, above=old_timestamp)
    if timestamp > TIMESTAMP_MAX:
        return None
    later_ttl_change = None
    entry = new_tuple(LwwRegister, (dot, timestamp, write.value, later_ttl_change))
    summary = None
    if old_data is not None:
        old_digest = entry_digest(group_commit.digest_seed, key, old_data)
        summary = new_tuple(RowSummary, (old_digest, old_timestamp, old_deadline))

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
    group_commit.hlc.use(timestamp, now)
    etag = format_digest(digest)
    context, counter_value, expires_ms, is_unrecorded = None, None, NO_TTL, False  # the fields' defaults
    return new_tuple(
        Written, (dot, timestamp, etag, created, context, counter_value, expires_ms, is_unrecorded, 0)
    )


def _current_etag(
    seed: int, key: Key, entry: Entry | None, data: bytes | None, digest: int | None, now: Now
) -> str | None:
    """Return the ETag of ``entry``, given its encoding and digest. None if there is no row."""
    if entry is None or data is None or digest is None:
        return None
    # A touch must not change the ETag, so an entry that has one is hashed again without it.
    untouched = encode_without_touch(entry, data)
    if untouched != data:
        digest = entry_digest(seed, key, untouched)
    return entry.version(format_digest(digest), now.wall_ms)


def _write_mv(
    current: MvRegister | None,
    context: VersionVector | None,
    written: Sibling,
    now: Now,
    old_size: int,
) -> tuple[MvRegister, bytes, VersionVector] | Rejected:
    """Return the new entry, its encoding and the client's new context, or a rejection for a limit.

    Only a PUT that grows the entry is rejected, and only after a second attempt without the expired siblings.
    A DELETE always succeeds and adds one tombstone, however many siblings remain.
    """
    rejection = None
    old_count = 0 if current is None else len(current.siblings)
    without_expired = None if current is None else current.without_expired(now.wall_ms)
    for base in (current, without_expired):
        entry, client_context = write_mv(base, context, written)
        data = encode_entry(entry)
        rejection = _check_limits(len(entry.siblings), old_count, len(data), old_size)
        if rejection is None or written.value is None:
            return entry, data, client_context
    assert rejection is not None
    reason, detail = rejection
    return Rejected(reason, f"{detail}; read it, resolve its siblings, and write with the context", context)


def _check_limits(count: int, old_count: int, size: int, old_size: int) -> tuple[RejectReason, str] | None:
    if count > SIBLINGS_MAX and count > old_count:
        detail = f"the key would have {count} siblings: at most {SIBLINGS_MAX} are allowed"
        return RejectReason.TOO_MANY_SIBLINGS, detail
    if size > ENTRY_BYTES_MAX and size > old_size:
        detail = f"the entry would have {size} bytes: at most {ENTRY_BYTES_MAX} are allowed"
        return RejectReason.ENTRY_TOO_LARGE, detail
    return None


def _is_live(entry: Entry | None, now: Now) -> bool:
    return entry is not None and bool(entry.live(now.wall_ms))
