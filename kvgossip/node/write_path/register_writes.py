"""Routes a client's change to the code for its data type, and implements the writes to registers.

There are two entry points: ``stage_write`` for every PUT and DELETE, and ``stage_change`` for all *other*
changes (increments, TTL changes and drops). Both pass counters, sets and maps on to ``counter_writes.py`` or
``collection_expiry.py``. LWW registers (``kv``) and multi-value registers (``mv``) follow these rules:

* A ``kv`` write supersedes the local entry regardless of clock skew, because it gets a higher timestamp.
* An ``mv`` write supersedes exactly the siblings in its causal context (``model/crdt/mv_register.py``).
* Size and sibling limits reject only local writes that grow an entry. They never reject a merge.

A write reads the entry to be overwritten, takes a new dot and a timestamp later than that entry's, and
*stages* the new entry: it adds it to the next commit. Only staging uses up the dot and the timestamp, so a
write can be rejected until then.
"""

from collections.abc import Sequence

from kvgossip.config import ENTRY_BYTES_MAX, SIBLINGS_MAX
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter_ttl import is_integer_with_ttl
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.mv_writes import find_duplicate_write, write_mv
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.counters import COUNTER_FORMAT
from kvgossip.model.encoding.entries import decode_entry, encode_entry, encode_without_touch
from kvgossip.model.encoding.registers import TOUCH_FLAG
from kvgossip.model.ids import Key, Kind, collection_of, is_collection_key, is_element
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import NoChange, Rejected, RejectReason, Written
from kvgossip.node.write_path.collection_expiry import stage_drop, stage_renewal
from kvgossip.node.write_path.counter_writes import stage_increment, stage_put, stage_touch
from kvgossip.node.write_path.fast_writes import stage_element_write, stage_simple_write
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.operations import NO_CONDITION, Change, DropCollection, Increment, Touch, Write
from kvgossip.node.write_path.staging_area import NO_PREFETCH, PrefetchedRows

_KV, _MV = int(Kind.KV), int(Kind.MV)
"""A key's first byte is its ``Kind``. Among client keys, ``key[0] > _MV`` means a set or map."""


def keys_read_by(changes: Sequence[Change]) -> list[Key]:
    """Return the keys to prefetch: the changed keys, and the row with the TTL of each affected set or map."""
    keys = [change.key for change in changes]
    distinct_collections = {collection_of(key): None for key in keys if key[0] > _MV and is_element(key)}
    return [*keys, *distinct_collections]


def stage_change(
    group_commit: GroupCommit,
    change: Increment | Touch | DropCollection,
    now: Now,
    effects: EffectQueue,
    prefetched: PrefetchedRows = NO_PREFETCH,
) -> Written | NoChange | Rejected:
    """Stage an increment, touch or drop. A rejection stages nothing. Raises ``CorruptRowError``.

    A *touch* changes a TTL without rewriting the value: ``stage_renewal`` does that for a set or map, and
    ``stage_touch`` for a ``kv`` key. A *drop* expires a whole set or map at once.
    """
    match change:
        case Increment():
            return stage_increment(group_commit, change, now, effects, prefetched)
        case Touch():
            if is_collection_key(change.key):
                return stage_renewal(group_commit, change, now)
            return stage_touch(group_commit, change, now)
        case DropCollection():
            return stage_drop(group_commit, change, now)


def stage_write(
    group_commit: GroupCommit, write: Write, now: Now, digest_seed: int, prefetched: PrefetchedRows
) -> Written | NoChange | Rejected:
    """Stage a PUT or DELETE. A rejection stages nothing. Raises ``CorruptRowError``.

    The write takes the first of five paths that applies. An ordinary PUT takes path 1.

    1. Fast path: an unconditional write to a ``kv`` key that has no row, or holds a plain value. That
       excludes a tombstone, a counter, an integer with a TTL, and a value whose TTL was changed later.
    2. Fast path: most unconditional writes to an *element* (a set member or map field).
    3. Any other write to an element, or a write over a counter.
    4. A write over a ``kv`` integer with a TTL, which may have become a counter on another node.
    5. Any other ``kv`` write, and every ``mv`` write.

    Paths 3 and 4 call ``stage_put``, which despite its name is only for these cases, and also takes DELETEs.

    A fast path returns None if it cannot handle the write. It infers the old row's entry in the GC index
    (when GC must next examine the row) without reading it, which is valid only while that index is complete.
    """
    key, _value, context, condition, _account = write
    old_data = group_commit.find(key, prefetched)
    # Path 1.
    is_kv_key = key[0] == _KV
    if is_kv_key and condition is NO_CONDITION and context is None and group_commit.gc_index.is_complete:
        written = stage_simple_write(group_commit, write, old_data, now)
        if written is not None:
            return written
    # Path 2, which checks the GC index itself.
    is_set_or_map = key[0] > _MV
    if is_set_or_map and condition is NO_CONDITION and is_element(key):
        written = stage_element_write(group_commit, write, old_data, now, prefetched)
        if written is not None:
            return written
    # Path 3. A row's first byte names its format, so a counter is recognized without decoding it.
    is_counter_key = not is_set_or_map and old_data is not None and old_data[0] == COUNTER_FORMAT
    if is_set_or_map or is_counter_key:
        return stage_put(group_commit, write, now, prefetched)
    current = None if old_data is None else decode_entry(key, old_data)
    # Path 4. Increments that another node has added to the integer are subject to its TTL, even if they
    # arrive after this overwrite. The new entry therefore keeps a *TTL period*: a record of when that TTL was
    # set and when it runs out. ``can_use_ttl_history`` is False while some node may be too old to read one.
    if (
        isinstance(current, LwwRegister)
        and current.value is not None
        and current.value.expires_ms  # saves the next call for most values
        and is_integer_with_ttl(current)
        and group_commit.can_use_ttl_history()
    ):
        return stage_put(group_commit, write, now, prefetched)
    # Path 5.
    return _stage_register_write(group_commit, write, current, old_data, now, digest_seed)


def _stage_register_write(
    group_commit: GroupCommit,
    write: Write,
    current: Entry | None,
    old_data: bytes | None,
    now: Now,
    digest_seed: int,
) -> Written | Rejected:
    """The general path for a ``kv`` or ``mv`` key. ``current`` is the decoded ``old_data``."""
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
            return Written(sibling.dot, sibling.stamp, etag, created=not was_live, context=client_context)

    # Choose the dot and the timestamp.
    if context is not None:
        # If the client has seen dots under this node's writer ID that the node does not remember, as after a
        # restore, switch to a new ID. Otherwise the next dot could be a duplicate.
        group_commit.detect_writer_conflict(context.max_counter)
    dot = group_commit.writer.next_dot()
    old_stamp = STAMP_ZERO
    if current is not None and old_data is not None:
        # If the flags in byte 1 show a touch, the write must also be later than that touch, whose timestamp
        # ``last_stamp`` includes.
        old_stamp = current.last_stamp if old_data[1] & TOUCH_FLAG else current.stamp
    stamp = group_commit.hlc.next(now, above=old_stamp)
    if stamp > STAMP_MAX:
        detail = "the entry has the highest possible timestamp (year 3000)"
        return Rejected(RejectReason.STAMPS_EXHAUSTED, detail, context)

    # Build the new entry.
    entry: Entry
    if key[0] == _KV:
        entry, new_context = LwwRegister(dot, stamp, value), None
        data = encode_entry(entry)
    else:
        assert current is None or isinstance(current, MvRegister)
        written = _write_mv(current, context, Sibling(dot, stamp, value), now, len(old_data or b""))
        if isinstance(written, Rejected):
            return written
        entry, data, new_context = written

    # Stage it. The write can no longer be rejected.
    group_commit.stage_own_dot(dot)
    if isinstance(entry, MvRegister):
        # The client's context may name writes that never reached this node. The new entry supersedes them, so
        # they count as applied.
        group_commit.stage_dots(entry.version_vector.last_dots())
    summary = None  # tells the store what to take out of its Merkle tree and GC index
    if current is not None and old_digest is not None:
        summary = group_commit.summary_of(key, current, old_digest)
    digest = group_commit.stage_entry(key, entry, data, replaced=summary, source=None, is_local_write=True)
    group_commit.hlc.use(stamp, now)
    etag = entry.version(format_digest(digest), now.wall_ms)
    return Written(dot, stamp, etag, created=not was_live, context=new_context)


def _current_etag(
    seed: int, key: Key, entry: Entry | None, data: bytes | None, digest: int | None, now: Now
) -> str | None:
    """Return the ETag of ``entry``, given its encoding and digest. None if there is no row."""
    if entry is None or data is None or digest is None:
        return None
    # A touch (TTL change) must not change the ETag, so an entry that has one is hashed again without it.
    untouched = encode_without_touch(entry, data)
    if untouched is not data:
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
