"""Numbers that clients add to: a ``kv`` key or a field of a map, with a tally beside its value.

A *counted* entry joins three things, each of which merges by itself: the *plain* entry, which is what a PUT
or DELETE leaves; the tally of what was added (``model/crdt/counter_shards.py``); and one end for all of it
(``model/crdt/expiry.py``). A read sees the number in the plain value, or 0, and on top of it all parts that
are neither dead nor over. If the value is a text, a read sees the text.

An entry is counted if it has a tally or an end. Otherwise it is plain, so each state has one form.
"""

import re
from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.counter_shards import Tally, dead_tally, merge_tallies, worth_of
from kvgossip.model.crdt.expiry import End, merge_ends
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value

Plain = LwwRegister | MvRegister
ELEMENT_TYPE = "application/json"
NUMBER_MAX = (1 << 59) - 1
"""So the sum of 16 writers fits into 64 bits."""
NUMBER_TYPE = "text/plain"
"""The content type of a number that began with an ``add``."""
_WHOLE_NUMBER = re.compile(rb"\s*([+-]?[0-9]{1,18})\s*", re.ASCII)


@dataclass(frozen=True, slots=True)
class CounterEntry:
    """``plain`` is None if nobody has written a value."""

    plain: Plain | None
    parts: Tally
    end: End | None

    @property
    def stamp(self) -> Stamp:
        """The greatest stamp in this entry."""
        stamps = [part.stamp for part in self.parts]
        if self.end is not None:
            stamps.append(self.end.stamp)
        return max(stamps if self.plain is None else (*stamps, self.plain.last_stamp))

    @property
    def last_stamp(self) -> Stamp:
        return self.stamp

    @property
    def is_tombstone(self) -> bool:
        return _is_empty(self.plain) and all(part.is_dead for part in self.parts)

    def is_gone(self, ended_ms: int) -> bool:
        """True if nothing is left of it once whatever had ended by ``ended_ms`` is over for good."""
        cut = STAMP_ZERO if self.end is None else self.end.cut(ended_ms)
        return _is_empty(self.plain) and all(part.is_dead or part.stamp < cut for part in self.parts)

    def dots(self) -> tuple[Dot, ...]:
        """The writes whose effect this entry is, renewals included."""
        return (*self.value_dots(), *self._renewals())

    def value_dots(self) -> tuple[Dot, ...]:
        """The writes that have made the value what it is: no renewal."""
        plain = () if self.plain is None else self.plain.value_dots()
        return (*plain, *(part.dot for part in self.parts))

    def known_dots(self) -> tuple[Dot, ...]:
        """The writes that a node may count as seen because it holds this entry."""
        plain = () if self.plain is None else self.plain.known_dots()
        return (*plain, *(part.dot for part in self.parts), *self._renewals())

    def live(self, wall_ms: int) -> Value | None:
        """The value that a read at ``wall_ms`` sees."""
        return shown_value(self, wall_ms)

    @property
    def last_write(self) -> tuple[Dot, Stamp]:
        """The write that was made last, renewals aside."""
        writes = [(part.stamp, part.dot) for part in self.parts]
        if isinstance(self.plain, LwwRegister):
            writes.append((self.plain.stamp, self.plain.dot))
        elif self.plain is not None:
            writes += [(sibling.stamp, sibling.dot) for sibling in self.plain.siblings]
        stamp, dot = max(writes) if writes or self.end is None else (self.end.stamp, self.end.dot)
        return dot, stamp

    def merge(self, other: "CounterEntry") -> "CounterEntry":
        """The join; ``self`` if ``other`` brings nothing."""
        plain = _merge_plain(self.plain, other.plain)
        parts, end = merge_tallies(self.parts, other.parts), merge_ends(self.end, other.end)
        if plain is self.plain and parts is self.parts and end == self.end:
            return self
        return CounterEntry(plain, parts, end)

    def after_expiry(self, expired_ms: int) -> "CounterEntry":
        """This entry without values that had expired by ``expired_ms``; the same object if there are none."""
        plain = None if self.plain is None else self.plain.after_expiry(expired_ms)
        return self if plain is self.plain else CounterEntry(plain, self.parts, self.end)

    def closed(self, cut: Stamp) -> "CounterEntry":
        """This field without what was written before ``cut``, as if that had been deleted; the same object if
        there is nothing."""
        assert not isinstance(self.plain, LwwRegister), "a key is in no set or map"
        plain = None if self.plain is None else self.plain.closed(cut)
        parts = dead_tally(self.parts, before=cut)
        is_same = plain is self.plain and parts is self.parts
        return self if is_same else CounterEntry(plain, parts, self.end)

    def unrenewed(self) -> "Plain | CounterEntry":
        """This entry without its end, and without the renewal of its value."""
        plain = None if self.plain is None else self.plain.unrenewed()
        if plain is not None and not self.parts:
            return plain
        return self if plain is self.plain and not self.end else CounterEntry(plain, self.parts, None)

    def version(self, name: str, wall_ms: int) -> str:
        """The version that a read at ``wall_ms`` sees. ``name`` is that of the entry's bytes, which stay as
        they are when a part of the number ends."""
        cut = STAMP_ZERO if self.end is None else self.end.cut(wall_ms)
        over_count = sum(not part.is_dead and part.stamp < cut for part in self.parts)
        return f"{name}-{over_count}" if over_count else name

    def check_invariants(self) -> None:
        assert self.parts or self.end is not None, "an entry without a tally or an end is plain"
        writers = [part.writer for part in self.parts]
        assert writers == sorted(set(writers)), "a tally is not in order"
        assert all(part.reset <= part.last for part in self.parts)

    def _renewals(self) -> tuple[Dot, ...]:
        touch = self.plain.touch if isinstance(self.plain, LwwRegister) else None
        found = () if touch is None else (touch.dot,)
        return found if self.end is None else (*found, self.end.dot)


NOTHING = CounterEntry(None, (), None)
"""What a node holds of a key that it does not know. Not to be stored."""


def as_counter(entry: Plain | CounterEntry) -> CounterEntry:
    """The three things of any entry. Not to be stored: a plain one stays plain."""
    return entry if isinstance(entry, CounterEntry) else CounterEntry(entry, (), None)


def merge_counted(mine: Plain | CounterEntry, theirs: Plain | CounterEntry) -> Plain | CounterEntry:
    """The join of two entries of which at least one is counted; ``mine`` if ``theirs`` brings nothing."""
    whole = as_counter(mine)
    merged = whole.merge(as_counter(theirs))
    return mine if merged is whole else merged


def shown_value(entry: Plain | CounterEntry | None, wall_ms: int, *, cut: Stamp = STAMP_ZERO) -> Value | None:
    """The one value that a read at ``wall_ms`` sees: of several in a field the latest.

    ``cut``: what was written before it is over, as the set or map has ended.
    """
    if entry is None:
        return None
    if isinstance(entry, LwwRegister):
        return entry.live(wall_ms)
    if isinstance(entry, MvRegister):
        latest = latest_sibling(entry, wall_ms, cut=cut)
        return None if latest is None else latest.value
    base, end = shown_value(entry.plain, wall_ms, cut=cut), entry.end
    if end is not None:
        cut = max(cut, end.cut(wall_ms))
    alive = [part for part in entry.parts if not part.is_dead and part.stamp >= cut]
    if not alive:
        return base
    first = Value(b"0", NUMBER_TYPE) if base is None else base
    number = number_of(first)
    if number is None:
        return base
    end_ms = end.at_ms if end is not None and end.at_ms > wall_ms else 0  # what was added later has none
    times = [time_ms for time_ms in (first.expires_ms, end_ms) if time_ms]
    body = b"%d" % (number + worth_of(alive))
    return Value(body, first.content_type or NUMBER_TYPE, min(times, default=0))


def shown_element(entry: Plain | CounterEntry, wall_ms: int, *, end: End | None) -> Value | None:
    """The same for an element of a set or map with this ``end``: the earlier one of both ends counts.

    What was added up is JSON there, so that it comes back as a number.
    """
    value = shown_value(entry, wall_ms, cut=STAMP_ZERO if end is None else end.cut(wall_ms))
    if value is None:
        return None
    if end is not None and end.at_ms > wall_ms and not 0 < value.expires_ms < end.at_ms:
        value = value._replace(expires_ms=end.at_ms)
    is_sum = isinstance(entry, CounterEntry) and any(not part.is_dead for part in entry.parts)
    return value._replace(content_type=ELEMENT_TYPE) if is_sum else value


def latest_sibling(entry: MvRegister, wall_ms: int, *, cut: Stamp = STAMP_ZERO) -> Sibling | None:
    """The live value that was written last and not before ``cut``, with its write."""
    live = [
        sibling
        for sibling in entry.siblings
        if sibling.value is not None and sibling.stamp >= cut and not sibling.value.is_expired(wall_ms)
    ]
    return max(live, key=lambda sibling: (sibling.stamp, sibling.dot), default=None)


def number_of(value: Value) -> int | None:
    """The whole number that a value is, white space around it aside; None if it is none."""
    found = _WHOLE_NUMBER.fullmatch(value.body) if len(value.body) <= 64 else None
    return None if found is None else int(found[1])


def _is_empty(plain: Plain | None) -> bool:
    return plain is None or plain.is_tombstone


def _merge_plain(mine: Plain | None, theirs: Plain | None) -> Plain | None:
    if mine is None or theirs is None:
        return mine or theirs
    if isinstance(mine, LwwRegister):
        assert isinstance(theirs, LwwRegister)  # the kind is part of the key
        return mine.merge(theirs)
    assert isinstance(theirs, MvRegister)
    return mine.merge(theirs)
