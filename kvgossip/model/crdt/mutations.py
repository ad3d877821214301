"""What a client's write makes of a number, of an element, and of their ends.

Each function returns the entry after a write with ``dot`` and ``stamp`` at ``wall_ms``. The stamp is above
all in the entry, and for an element above those of its set or map. ``cut``: what was written to the set or
map before this stamp is over.
"""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.counter import (
    NOTHING,
    CounterEntry,
    Plain,
    as_counter,
    latest_sibling,
    number_of,
    shown_value,
)
from kvgossip.model.crdt.counter_shards import dead_tally, with_add
from kvgossip.model.crdt.expiry import End, is_passed, merge_ends, next_end
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import Sibling, write_mv
from kvgossip.model.crdt.value import Value


class Moment(NamedTuple):
    """A write: its name, its stamp, and the time at its node."""

    dot: Dot
    stamp: Stamp
    wall_ms: int
    cut: Stamp = STAMP_ZERO


def added(entry: Plain | CounterEntry | None, amount: int, expires_ms: int, at: Moment) -> CounterEntry:
    """The number after an ``add``. ``expires_ms`` counts only if the number begins with it; 0 for never.

    What is there keeps its end. If that was given to the value alone, the whole number takes it over, with
    the stamp that it was given with: so a renewal elsewhere still moves it.
    """
    dot, stamp, wall_ms, cut = at
    held = _three(entry)
    plain, parts, old = held.plain, held.parts, held.end
    end = old
    if shown_value(entry, wall_ms, cut=cut) is None:
        if expires_ms or (old is not None and old.at_ms > wall_ms):
            end = next_end(old, dot, stamp, expires_ms, wall_ms=wall_ms)
    else:
        end = _taken_over(old, _end_of_value(plain, at), wall_ms)
    if end is not None and is_passed(end, stamp, wall_ms):
        end = next_end(end, dot, stamp, end.at_ms, wall_ms=wall_ms)
    over = cut if old is None else max(cut, old.cut(wall_ms))
    return CounterEntry(plain, with_add(parts, dot, stamp, amount, over=over), end)


def replaced(
    entry: Plain | CounterEntry | None, value: Value | None, at: Moment
) -> LwwRegister | CounterEntry:
    """A ``kv`` key after a PUT, or with None a DELETE. All that was added and is here is gone."""
    written = LwwRegister(at.dot, at.stamp, value)
    return _with_plain(entry, written, value, at) if isinstance(entry, CounterEntry) else written


def element_replaced(
    entry: Plain | CounterEntry | None, value: Value | None, at: Moment
) -> Plain | CounterEntry:
    """A member or field after a PUT, or with None a DELETE: it replaces what is here, and nothing else.

    A PUT of a member that is there is a write, too. Otherwise a concurrent DELETE would win.
    """
    plain = _three(entry).plain
    assert not isinstance(plain, LwwRegister), "an element merges as an mv key does"
    seen = VersionVector() if plain is None else plain.cover
    written, _ = write_mv(plain, seen, Sibling(at.dot, at.stamp, value))
    return _with_plain(entry, written, value, at) if isinstance(entry, CounterEntry) else written


def renewed(entry: Plain | CounterEntry, expires_ms: int, at: Moment) -> LwwRegister | CounterEntry:
    """A ``kv`` key whose value is live, after a touch: it expires at another time, 0 for never.

    A number has an end for all that others add meanwhile, so the touch moves that as well.
    """
    held = _three(entry)
    plain, parts, end = held.plain, held.parts, held.end
    assert plain is None or isinstance(plain, LwwRegister), "an element is renewed with its whole set or map"
    value = None if plain is None else plain.live(at.wall_ms)
    if plain is not None and value is not None:
        plain = plain.touched(at.dot, at.stamp, expires_ms)
        if not parts and end is None and number_of(value) is None:
            return plain
    return CounterEntry(plain, parts, next_end(end, at.dot, at.stamp, expires_ms, wall_ms=at.wall_ms))


def _three(entry: Plain | CounterEntry | None) -> CounterEntry:
    return NOTHING if entry is None else as_counter(entry)


def _with_plain(entry: CounterEntry, plain: Plain, value: Value | None, at: Moment) -> CounterEntry:
    """A counted entry after a PUT or DELETE. A PUT also gives it another end, if it has one."""
    end = entry.end
    if value is not None and end is not None:
        end = next_end(end, at.dot, at.stamp, value.expires_ms, wall_ms=at.wall_ms)
    return CounterEntry(plain, dead_tally(entry.parts), end)


def _taken_over(old: End | None, given: End | None, wall_ms: int) -> End | None:
    """The end of a number whose value was ``given`` one, if that is the later of the two."""
    if given is None or (
        not given.at_ms if old is None else (given.stamp, given.dot) <= (old.stamp, old.dot)
    ):
        return old
    return merge_ends(old, given._replace(before=STAMP_ZERO if old is None else old.cut(wall_ms)))


def _end_of_value(plain: Plain | None, at: Moment) -> End | None:
    """When the live value expires, as of the write or touch that said so; None if there is no value."""
    if isinstance(plain, LwwRegister):
        value = plain.live(at.wall_ms)
        dot, stamp = (plain.dot, plain.stamp) if plain.touch is None else plain.touch[:2]
    else:
        latest = None if plain is None else latest_sibling(plain, at.wall_ms, cut=at.cut)
        if latest is None:
            return None
        dot, stamp, value = latest.dot, latest.stamp, latest.value
    return None if value is None else End(dot, stamp, value.expires_ms, STAMP_ZERO)
