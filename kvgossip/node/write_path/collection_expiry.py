"""The ends of sets and maps as a whole: touched, dropped, and removed with the last element."""

from itertools import chain

from kvgossip.model.causality.hlc import STAMP_MAX, STAMP_ZERO, Stamp
from kvgossip.model.crdt.counter import shown_value
from kvgossip.model.crdt.expiry import CollectionExpiry, next_end
from kvgossip.model.encoding.entries import decode_entry, encode_entry
from kvgossip.model.encoding.registers import peek_sibling
from kvgossip.model.ids import Key, elements_of
from kvgossip.node.interface.effects import Now
from kvgossip.node.interface.results import Refusal, Refused, Unneeded, Written
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.key_state import find_end
from kvgossip.node.write_path.operations import Drop, Touch

LOOKED_MAX = 10_000
"""To bound its time, a request reads no more removed or expired elements than this. Beyond that, a set or map
counts as one with elements."""
LOOKED_MIN = 64
"""Each search reads this many all the same, so the answer for a small set is always exact."""
DECODING_COST = 5
"""An element that has to be decoded counts as this many."""


def stage_renewal(staging: GroupCommit, touch: Touch, now: Now) -> Written | Unneeded | Refused:
    """Let a set or map end at another time. Nothing is written if it is empty. Raises ``CorruptRowError``."""
    if not has_elements(staging, touch.key, now):
        return Unneeded()
    return stage_end(staging, touch.key, touch.expires_ms, now)


def stage_drop(staging: GroupCommit, drop: Drop, now: Now) -> Written | Unneeded | Refused:
    """End a set or map with all that was written to it before. Raises ``CorruptRowError``."""
    if find_end(staging, drop.key) is None or not has_elements(staging, drop.key, now):
        return Unneeded()
    return stage_end(staging, drop.key, 0, now, is_drop=True)


def stage_end(
    staging: GroupCommit, whole: Key, at_ms: int, now: Now, *, is_drop: bool = False
) -> Written | Refused:
    """Give a set or map the end ``at_ms``, 0 for none. ``is_drop``: all before this write is over."""
    old = find_end(staging, whole)
    above = STAMP_ZERO if old is None else max(old.stamp, old.before)
    dot, stamp = staging.writer.next_dot(), staging.stamps.next(now, above=above)
    if stamp > STAMP_MAX:
        return Refused(Refusal.STAMPS_EXHAUSTED, "the expiry has the highest possible timestamp (year 3000)")
    end = next_end(old, dot, stamp, at_ms, wall_ms=now.wall_ms)
    row = CollectionExpiry(end._replace(before=max(end.before, stamp)) if is_drop else end)
    mark = None
    if old is not None:
        held = CollectionExpiry(old)
        mark = staging.mark_of(whole, held, staging.digest_of(whole, encode_entry(held)))
    staging.stage_own_dot(dot)
    staging.stage_entry(
        whole, row, encode_entry(row), replaced=mark, source=None, becomes_hot=True, is_renewal=not is_drop
    )
    staging.note_types()
    staging.stamps.use(stamp, now)
    return Written(dot, stamp, "", created=False, context=None, expires_ms=row.end.at_ms)


def has_elements(staging: GroupCommit, whole: Key, now: Now) -> bool:
    """True if a read finds an element of a set or map, or may find one. Raises ``CorruptRowError``.

    The search goes round the elements from where the last one ended, so the removal of all of them passes
    each row about once.
    """
    end, lookout = find_end(staging, whole), staging.lookout
    cut: Stamp = STAMP_ZERO if end is None else end.cut(now.wall_ms)
    first, last = elements_of(whole)
    start = lookout.find_position(whole) or first
    data = staging.find(start)
    if data is not None and _look(start, data, cut, now)[0]:
        return True
    rows = chain(staging.scan(start, last), staging.scan(first, start) if start > first else ())
    for looked, (key, data) in enumerate(rows):
        is_shown, cost = _look(key, data, cut, now)
        if is_shown or (lookout.spend(cost, now.monotonic_ms) > LOOKED_MAX and looked >= LOOKED_MIN):
            lookout.note_position(whole, key)
            return True
    return False


def _look(key: Key, data: bytes, cut: Stamp, now: Now) -> tuple[bool, int]:
    """Whether a read shows an element, and what finding that out counts against ``LOOKED_MAX``."""
    sibling = peek_sibling(data)
    if sibling is not None:
        _, stamp, has_value = sibling
        return has_value and stamp >= cut, 1
    entry = decode_entry(key, data)
    assert not isinstance(entry, CollectionExpiry)
    return shown_value(entry, now.wall_ms, cut=cut) is not None, DECODING_COST
