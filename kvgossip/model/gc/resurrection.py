"""Verdicts on what comes from a node that has missed a frontier: is it new, or was it deleted meanwhile?

Whoever has forgotten a tombstone can still tell, because a node clock names every write whose effect its node
holds. A write that the clock covers, and that the entry here neither holds nor supersedes, was deleted. It is
*dead*.

That holds only for what such a node brings. From any other node the same write is a repair: then this node
has lost a row unnoticed, for all nodes that have the frontier have forgotten the same.

**Ends** are judged in the same way: one that was seen here, and that the row here neither holds nor
supersedes, was removed, or has passed and gone with all that it ended. It is *outdated*. It must not end what
has outlived it, but it still ends what its sender wrote before it passed.
"""

from collections.abc import Callable, Collection

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import stamp_at
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.crdt.counter import NOTHING, CounterEntry, Plain, as_counter
from kvgossip.model.crdt.entry import Entry, live_values
from kvgossip.model.crdt.expiry import CollectionExpiry, End
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.gc.horizon import GcHorizon

ALIVE = 0
DEAD = 1
"""The entry has to go, and there is nothing in its place."""
REPLACED = 2
"""The entry, or a part of it, has to go. What takes its place must be fetched."""


def find_deleted_dots(
    mine: Entry | None, theirs: Entry, has_seen: Callable[[Dot], bool], *, is_rumor: bool = False
) -> frozenset[Dot]:
    """The writes in ``theirs`` that are dead. ``mine``: what is held of the key.

    A value is judged by the write that it is of, and not by its renewal. What says of a number that
    something is gone is never dead, and its end is left to ``without_outdated_end``. ``is_rumor``: nobody has
    compared anything, so a part whose beginning was forgotten here is not taken either. An exchange brings
    the rest of it.
    """
    if isinstance(theirs, CollectionExpiry):
        end = mine.end if isinstance(mine, CollectionExpiry) else None
        return frozenset(theirs.dots() if _is_outdated(end, theirs.end, has_seen) else ())
    if isinstance(theirs, LwwRegister) and (mine is None or isinstance(mine, LwwRegister)):
        return _dead_value(mine, theirs, has_seen)
    held, come = _three(mine), as_counter(theirs)
    parts = {part.writer for part in held.parts}
    dead = {
        part.dot
        for part in come.parts
        if part.writer not in parts
        and not part.is_dead
        and (has_seen(part.dot) or (is_rumor and has_seen(part.first_dot)))
    }
    if isinstance(come.plain, LwwRegister):
        dead |= frozenset() if come.plain.is_tombstone else _dead_value(held.plain, come.plain, has_seen)
    elif come.plain is not None:
        cover = held.plain.cover if isinstance(held.plain, MvRegister) else None
        seen = (dot for dot in come.plain.dots() if has_seen(dot))
        dead |= {dot for dot in seen if cover is None or not cover.covers(dot)}
    return frozenset(dead)


def without_deleted(entry: Entry, dead: frozenset[Dot]) -> Entry | None:
    """What is left of an entry; None if that is nothing.

    If something is left of a number, the rest stays as a tombstone: its sender keeps its row, and learns of
    it by a merge.
    """
    if isinstance(entry, LwwRegister):
        return None if entry.dot in dead else entry
    if isinstance(entry, MvRegister):
        alive = tuple(sibling for sibling in entry.siblings if sibling.dot not in dead)
        return MvRegister(entry.cover, alive) if alive else None
    return None if dead and dead >= frozenset(entry.value_dots()) else with_tombstones(entry, dead)


def with_tombstones(entry: Entry, dead: Collection[Dot]) -> Entry:
    """The entry with a tombstone in the place of each dead write. It kills the write wherever it is
    merged."""
    if isinstance(entry, LwwRegister):
        return entry.without_value() if entry.dot in dead else entry
    if isinstance(entry, MvRegister):
        siblings = (Sibling(s.dot, s.stamp, None) if s.dot in dead else s for s in entry.siblings)
        return MvRegister(entry.cover, tuple(siblings))
    if isinstance(entry, CollectionExpiry):
        return CollectionExpiry(entry.end.revoked()) if entry.end.dot in dead else entry
    plain = None if entry.plain is None else with_tombstones(entry.plain, dead)
    assert plain is None or isinstance(plain, LwwRegister | MvRegister)
    parts = tuple(part.dead() if part.dot in dead else part for part in entry.parts)
    return CounterEntry(plain, parts, entry.end)


def without_outdated_end(mine: Entry | None, theirs: CounterEntry, frontier: GcHorizon) -> CounterEntry:
    """A peer's number with its end revoked, if that is outdated and the number has begun anew here without
    one; else the same object.

    This holds for any peer: one that has the frontier may not have removed its old row yet. The parts that
    only the peer has, and that the end had ended for good, stay gone.
    """
    held, end = _three(mine), theirs.end
    if end is None or not _is_outdated(held.end, end, frontier.seen.covers):
        return theirs
    if held.plain is not None and end.dot in held.plain.dots():
        return theirs  # an add has taken it over from the value that is held here
    lasting = [value for value in live_values(held.plain, 0) if not value.expires_ms] if held.plain else []
    is_ahead = end.at_ms > frontier.ended_ms
    if not (lasting and is_ahead) and all(p.is_dead or p.stamp >= stamp_at(end.at_ms) for p in held.parts):
        return theirs
    writers, cut = {part.writer for part in held.parts}, end.cut(frontier.ended_ms)
    parts = tuple(p.dead() if p.writer not in writers and p.stamp < cut else p for p in theirs.parts)
    return CounterEntry(theirs.plain, parts, end.revoked())


def has_outlived(element: Entry, end: End, seen: NodeClock) -> bool:
    """True if an element has a write in ``seen`` that would be gone had ``end`` been in force when it
    passed."""
    held, cut = _three(element), stamp_at(end.at_ms)
    writes = [(part.dot, part.stamp) for part in held.parts if not part.is_dead]
    if isinstance(held.plain, MvRegister):
        writes += [(s.dot, s.stamp) for s in held.plain.siblings if s.value is not None]
    return any(stamp < cut and seen.covers(dot) for dot, stamp in writes)


def _is_outdated(mine: End | None, theirs: End, has_seen: Callable[[Dot], bool]) -> bool:
    return bool(theirs.at_ms) and (mine is None or mine.is_before(theirs)) and has_seen(theirs.dot)


def _dead_value(mine: Plain | None, theirs: LwwRegister, has_seen: Callable[[Dot], bool]) -> frozenset[Dot]:
    is_known = isinstance(mine, LwwRegister) and (mine.dot == theirs.dot or mine.merge(theirs) is mine)
    return frozenset() if is_known or not has_seen(theirs.dot) else frozenset((theirs.dot,))


def _three(mine: Entry | None) -> CounterEntry:
    return NOTHING if mine is None or isinstance(mine, CollectionExpiry) else as_counter(mine)
