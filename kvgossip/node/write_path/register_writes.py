"""Local writes: what a client's PUT or DELETE does to the staged state.

The rules: a ``kv`` write supersedes what its node had seen, whatever any clock says, because its
stamp is above that entry's; an ``mv`` write supersedes what its client had seen and nothing else
(``model/crdt/mv_register.py``); a limit refuses a local write that adds to an entry, and never a merge. Numbers that
clients add to, sets and maps have rules of their own (``node/write_path/counter_writes.py``, ``ends.py``).
"""

from collections.abc import Sequence

from kvgossip.config import ENTRY_BYTES_MAX, SIBLINGS_MAX
from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling, find_repeated, write_mv
from kvgossip.model.digest import entry_digest, format_digest
from kvgossip.model.encoding.counters import COUNTED_FORMAT
from kvgossip.model.encoding.entries import decode_entry, encode_entry, written_bytes
from kvgossip.model.encoding.registers import (
    TOUCH_FLAG,
    encode_kv,
    peek_lasting,
    peek_sibling,
    removed_element,
)
from kvgossip.model.gc.deadline import NEVER
from kvgossip.model.ids import Key, Kind, collection_of, is_element, is_whole, kind_of
from kvgossip.node.interface.effect_queue import EffectQueue
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Refusal, Refused, Unneeded, Written
from kvgossip.node.write_path.collection_expiry import stage_drop, stage_renewal
from kvgossip.node.write_path.counter_writes import stage_add, stage_put, stage_touch
from kvgossip.node.write_path.group_commit import Ahead, GroupCommit
from kvgossip.node.write_path.operations import NO_CONDITION, Add, Change, Drop, Touch, Write
from kvgossip.store.interface import RowSummary

_KV, _MV = int(Kind.KV), int(Kind.MV)
_new = tuple.__new__


def keys_read_by(changes: Sequence[Change]) -> list[Key]:
    """The rows to read ahead: those that are changed, and once each those of their sets and maps."""
    keys = [change.key for change in changes]
    return [*keys, *{collection_of(key): None for key in keys if key[0] > _MV and is_element(key)}]


def stage_change(
    staging: GroupCommit, change: Add | Touch | Drop, now: Now, journal: EffectQueue
) -> Written | Unneeded | Refused:
    """Refused: nothing was staged. Raises ``CorruptRowError``."""
    match change:
        case Add():
            return stage_add(staging, change, now, journal)
        case Touch():
            return (stage_renewal if is_whole(change.key) else stage_touch)(staging, change, now)
        case Drop():
            return stage_drop(staging, change, now)


def stage_write(
    staging: GroupCommit, write: Write, now: Now, digest_seed: int, ahead: Ahead
) -> Written | Unneeded | Refused:
    """Refused: nothing was staged. ``ahead``: rows that were read for it. Raises ``CorruptRowError``."""
    key, value, context, condition, _ = write
    replaced = staging.find(key, ahead)
    if key[0] == _KV and condition is NO_CONDITION and context is None and staging.dues.are_complete:
        last = STAMP_ZERO if replaced is None else peek_lasting(replaced)
        if last is not None and (plain := _stage_plain(staging, write, replaced, last, now)):
            return plain
    is_removal = key[0] > _MV and value is None and condition is NO_CONDITION
    if (
        is_removal
        and replaced is not None
        and (removed := _stage_removal(staging, key, replaced, now, ahead))
    ):
        return removed
    if key[0] > _MV or (replaced is not None and replaced[0] == COUNTED_FORMAT):
        return stage_put(staging, write, now, ahead)
    current = None if replaced is None else decode_entry(key, replaced)
    replaced_digest = None if replaced is None else entry_digest(digest_seed, key, replaced)
    if condition is not NO_CONDITION:
        etag = None
        if current is not None and replaced is not None and replaced_digest is not None:
            name = _version_digest(digest_seed, key, current, replaced, replaced_digest)
            etag = current.version(format_digest(name), now.wall_ms)
        if not condition.holds(etag, is_live=_is_live(current, now)):
            detail = f"the key is at version {etag or 'none'} on this node; read it again before you retry"
            return Refused(Refusal.PRECONDITION_FAILED, detail, context)
    if isinstance(current, MvRegister) and not condition.names_versions:
        repeated = find_repeated(current, context, value)
        if repeated is not None:
            assert replaced_digest is not None
            sibling, seen = repeated
            etag = current.version(format_digest(replaced_digest), now.wall_ms)
            created = not _is_live(current, now)
            return Written(sibling.dot, sibling.stamp, etag, created=created, context=seen)
    if context is not None:
        staging.look_for_strangers(context.greatest)
    dot = staging.writer.next_dot()
    above = STAMP_ZERO
    if current is not None and replaced is not None:
        above = current.last_stamp if replaced[1] & TOUCH_FLAG else current.stamp
    stamp = staging.stamps.next(now, above=above)
    if stamp > STAMP_MAX:
        detail = "the entry has the highest possible timestamp (year 3000)"
        return Refused(Refusal.STAMPS_EXHAUSTED, detail, context)
    entry: Entry
    if kind_of(key) is Kind.KV:
        entry, seen_now = LwwRegister(dot, stamp, value), None
        data = encode_entry(entry)
    else:
        assert current is None or isinstance(current, MvRegister)
        written = _write_mv(staging, current, context, Sibling(dot, stamp, value), now, len(replaced or b""))
        if isinstance(written, Refused):
            return written
        entry, data, seen_now = written
    staging.stage_own_dot(dot)
    if isinstance(entry, MvRegister):
        staging.stage_dots(entry.cover.last_dots())
    mark = None
    if current is not None and replaced_digest is not None:
        mark = staging.mark_of(key, current, replaced_digest)
    digest = staging.stage_entry(key, entry, data, replaced=mark, source=None, becomes_hot=True)
    staging.stamps.use(stamp, now)
    etag = entry.version(format_digest(digest), now.wall_ms)
    return Written(dot, stamp, etag, created=not _is_live(current, now), context=seen_now)


def _stage_plain(
    staging: GroupCommit, write: Write, replaced: bytes | None, above: Stamp, now: Now
) -> Written | None:
    """The usual write at half the cost: of a ``kv`` key, without a condition, over nothing or over a lasting
    value with the stamp ``above``. None if there is no stamp left."""
    key, dot, stamp = write.key, staging.writer.next_dot(), staging.stamps.next(now, above=above)
    if stamp > STAMP_MAX:
        return None
    entry = _new(LwwRegister, (dot, stamp, write.value, None))
    mark = (
        None
        if replaced is None
        else _new(RowSummary, (entry_digest(staging.seed, key, replaced), above, NEVER))
    )
    staging.stage_own_dot(dot)
    digest = staging.stage_entry(
        key,
        entry,
        encode_kv(entry),
        replaced=mark,
        source=None,
        becomes_hot=True,
        old_size=len(replaced or b""),
    )
    staging.stamps.use(stamp, now)
    return _new(Written, (dot, stamp, format_digest(digest), replaced is None, None, None, 0, False))


def _stage_removal(staging: GroupCommit, key: Key, replaced: bytes, now: Now, ahead: Ahead) -> Written | None:
    """The usual removal at a third of the cost: of an element with one lasting value, from a set or map that
    has no end. None for any other, and then nothing is staged."""
    sibling = peek_sibling(replaced)
    if (
        sibling is None
        or not staging.dues.are_complete
        or staging.find(collection_of(key), ahead) is not None
    ):
        return None
    _, above, has_value = sibling
    dot, stamp = staging.writer.next_dot(), staging.stamps.next(now, above=above)
    if not has_value or stamp > STAMP_MAX:
        return None
    entry, data = removed_element(replaced, dot, stamp)
    mark = _new(RowSummary, (entry_digest(staging.seed, key, replaced), above, NEVER))
    staging.stage_own_dot(dot)
    digest = staging.stage_entry(key, entry, data, replaced=mark, source=None, becomes_hot=True)
    staging.stamps.use(stamp, now)
    return _new(Written, (dot, stamp, format_digest(digest), False, None, None, 0, False))


def _version_digest(seed: int, key: Key, entry: Entry, data: bytes, digest: int) -> int:
    """The digest by which clients know the version of an entry: a renewal is no other one."""
    written = written_bytes(entry, data)
    return digest if written is data else entry_digest(seed, key, written)


def _write_mv(
    staging: GroupCommit,
    current: MvRegister | None,
    context: VersionVector | None,
    written: Sibling,
    now: Now,
    held_bytes: int,
) -> tuple[MvRegister, bytes, VersionVector] | Refused:
    """The entry, its bytes and what the client has seen; or why there is no room for it.

    Only a put that adds to what is there is refused, and not for values that have expired. A delete leaves
    one tombstone, whatever stands beside it.
    """
    refused = None
    held_count = 0 if current is None else len(current.siblings)
    for held in (current, None if current is None else current.without_expired(now.wall_ms)):
        entry, seen = write_mv(held, context, written)
        data = encode_entry(entry)
        refused = _refusal(len(entry.siblings), held_count, len(data), held_bytes)
        if refused is None or written.value is None:
            return entry, data, seen
    assert refused is not None
    reason, detail = refused
    return Refused(reason, f"{detail}; read it, resolve its siblings, and write with the context", context)


def _refusal(count: int, held_count: int, size: int, held_bytes: int) -> tuple[Refusal, str] | None:
    if count > SIBLINGS_MAX and count > held_count:
        detail = f"the key would have {count} siblings: at most {SIBLINGS_MAX} are allowed"
        return Refusal.TOO_MANY_SIBLINGS, detail
    if size > ENTRY_BYTES_MAX and size > held_bytes:
        detail = f"the entry would have {size} bytes: at most {ENTRY_BYTES_MAX} are allowed"
        return Refusal.ENTRY_TOO_LARGE, detail
    return None


def _is_live(entry: Entry | None, now: Now) -> bool:
    return entry is not None and bool(entry.live(now.wall_ms))
