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
from kvgossip.model.crdt.counter_shards import CounterShards, merge_shards, reset_shards, sum_shards
from kvgossip.model.crdt.expiry import Expiry, merge_expiries
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister, Sibling
from kvgossip.model.crdt.value import Value

Register = LwwRegister | MvRegister
ELEMENT_CONTENT_TYPE = "application/json"
COUNTER_VALUE_MAX = (1 << 59) - 1
"""So the sum of 16 writers fits into 64 bits."""
COUNTER_CONTENT_TYPE = "text/plain"
"""The content type of a number that began with an ``add``."""
_INTEGER = re.compile(rb"\s*([+-]?[0-9]{1,18})\s*", re.ASCII)


@dataclass(frozen=True, slots=True)
class CounterEntry:
    """``plain`` is None if nobody has written a value."""

    register: Register | None
    shards: CounterShards
    expiry: Expiry | None

    @property
    def stamp(self) -> Stamp:
        """The greatest stamp in this entry."""
        stamps = [shard.stamp for shard in self.shards]
        if self.expiry is not None:
            stamps.append(self.expiry.stamp)
        return max(stamps if self.register is None else (*stamps, self.register.last_stamp))

    @property
    def last_stamp(self) -> Stamp:
        return self.stamp

    @property
    def is_tombstone(self) -> bool:
        return _is_empty(self.register) and all(shard.is_reset for shard in self.shards)

    def is_empty_at(self, expired_ms: int) -> bool:
        """True if nothing is left of it once whatever had ended by ``ended_ms`` is over for good."""
        cutoff = STAMP_ZERO if self.expiry is None else self.expiry.cutoff(expired_ms)
        return _is_empty(self.register) and all(
            shard.is_reset or shard.stamp < cutoff for shard in self.shards
        )

    def dots(self) -> tuple[Dot, ...]:
        """The writes whose effect this entry is, renewals included."""
        return (*self.value_dots(), *self._expiry_dots())

    def value_dots(self) -> tuple[Dot, ...]:
        """The writes that have made the value what it is: no renewal."""
        register = () if self.register is None else self.register.value_dots()
        return (*register, *(shard.dot for shard in self.shards))

    def known_dots(self) -> tuple[Dot, ...]:
        """The writes that a node may count as seen because it holds this entry."""
        register = () if self.register is None else self.register.known_dots()
        return (*register, *(shard.dot for shard in self.shards), *self._expiry_dots())

    def live(self, wall_ms: int) -> Value | None:
        """The value that a read at ``wall_ms`` sees."""
        return visible_value(self, wall_ms)

    @property
    def last_write(self) -> tuple[Dot, Stamp]:
        """The write that was made last, renewals aside."""
        writes = [(shard.stamp, shard.dot) for shard in self.shards]
        if isinstance(self.register, LwwRegister):
            writes.append((self.register.stamp, self.register.dot))
        elif self.register is not None:
            writes += [(sibling.stamp, sibling.dot) for sibling in self.register.siblings]
        stamp, dot = max(writes) if writes or self.expiry is None else (self.expiry.stamp, self.expiry.dot)
        return dot, stamp

    def merge(self, other: "CounterEntry") -> "CounterEntry":
        """The join; ``self`` if ``other`` brings nothing."""
        register = _merge_registers(self.register, other.register)
        shards, expiry = merge_shards(self.shards, other.shards), merge_expiries(self.expiry, other.expiry)
        if register is self.register and shards is self.shards and expiry == self.expiry:
            return self
        return CounterEntry(register, shards, expiry)

    def after_expiry(self, expired_ms: int) -> "CounterEntry":
        """This entry without values that had expired by ``expired_ms``; the same object if there are none."""
        register = None if self.register is None else self.register.after_expiry(expired_ms)
        return self if register is self.register else CounterEntry(register, self.shards, self.expiry)

    def delete_before(self, cutoff: Stamp) -> "CounterEntry":
        """This field without what was written before ``cut``, as if that had been deleted; the same object if
        there is nothing."""
        assert not isinstance(self.register, LwwRegister), "a key is in no set or map"
        register = None if self.register is None else self.register.delete_before(cutoff)
        shards = reset_shards(self.shards, before=cutoff)
        is_same = register is self.register and shards is self.shards
        return self if is_same else CounterEntry(register, shards, self.expiry)

    def without_touch(self) -> "Register | CounterEntry":
        """This entry without its end, and without the renewal of its value."""
        register = None if self.register is None else self.register.without_touch()
        if register is not None and not self.shards:
            return register
        return (
            self
            if register is self.register and not self.expiry
            else CounterEntry(register, self.shards, None)
        )

    def version(self, stored_version: str, wall_ms: int) -> str:
        """The version that a read at ``wall_ms`` sees. ``name`` is that of the entry's bytes, which stay as
        they are when a part of the number ends."""
        cutoff = STAMP_ZERO if self.expiry is None else self.expiry.cutoff(wall_ms)
        expired_count = sum(not shard.is_reset and shard.stamp < cutoff for shard in self.shards)
        return f"{stored_version}-{expired_count}" if expired_count else stored_version

    def check_invariants(self) -> None:
        assert self.shards or self.expiry is not None, "an entry without a tally or an end is plain"
        writers = [shard.writer for shard in self.shards]
        assert writers == sorted(set(writers)), "a tally is not in order"
        assert all(shard.reset <= shard.last for shard in self.shards)

    def _expiry_dots(self) -> tuple[Dot, ...]:
        touch = self.register.touch if isinstance(self.register, LwwRegister) else None
        dots = () if touch is None else (touch.dot,)
        return dots if self.expiry is None else (*dots, self.expiry.dot)


EMPTY_COUNTER = CounterEntry(None, (), None)
"""What a node holds of a key that it does not know. Not to be stored."""


def as_counter(entry: Register | CounterEntry) -> CounterEntry:
    """The three things of any entry. Not to be stored: a plain one stays plain."""
    return entry if isinstance(entry, CounterEntry) else CounterEntry(entry, (), None)


def merge_counters(
    local: Register | CounterEntry, remote: Register | CounterEntry
) -> Register | CounterEntry:
    """The join of two entries of which at least one is counted; ``mine`` if ``theirs`` brings nothing."""
    counter = as_counter(local)
    merged = counter.merge(as_counter(remote))
    return local if merged is counter else merged


def visible_value(
    entry: Register | CounterEntry | None, wall_ms: int, *, cutoff: Stamp = STAMP_ZERO
) -> Value | None:
    """The one value that a read at ``wall_ms`` sees: of several in a field the latest.

    ``cut``: what was written before it is over, as the set or map has ended.
    """
    if entry is None:
        return None
    if isinstance(entry, LwwRegister):
        return entry.live(wall_ms)
    if isinstance(entry, MvRegister):
        latest = latest_sibling(entry, wall_ms, cutoff=cutoff)
        return None if latest is None else latest.value
    base, expiry = visible_value(entry.register, wall_ms, cutoff=cutoff), entry.expiry
    if expiry is not None:
        cutoff = max(cutoff, expiry.cutoff(wall_ms))
    live_shards = [shard for shard in entry.shards if not shard.is_reset and shard.stamp >= cutoff]
    if not live_shards:
        return base
    initial = Value(b"0", COUNTER_CONTENT_TYPE) if base is None else base
    number = parse_integer(initial)
    if number is None:
        return base
    expires_ms = (
        expiry.at_ms if expiry is not None and expiry.at_ms > wall_ms else 0
    )  # what was added later has none
    times = [time_ms for time_ms in (initial.expires_ms, expires_ms) if time_ms]
    body = b"%d" % (number + sum_shards(live_shards))
    return Value(body, initial.content_type or COUNTER_CONTENT_TYPE, min(times, default=0))


def visible_element(entry: Register | CounterEntry, wall_ms: int, *, expiry: Expiry | None) -> Value | None:
    """The same for an element of a set or map with this ``end``: the earlier one of both ends counts.

    What was added up is JSON there, so that it comes back as a number.
    """
    value = visible_value(entry, wall_ms, cutoff=STAMP_ZERO if expiry is None else expiry.cutoff(wall_ms))
    if value is None:
        return None
    if expiry is not None and expiry.at_ms > wall_ms and not 0 < value.expires_ms < expiry.at_ms:
        value = value._replace(expires_ms=expiry.at_ms)
    is_sum = isinstance(entry, CounterEntry) and any(not shard.is_reset for shard in entry.shards)
    return value._replace(content_type=ELEMENT_CONTENT_TYPE) if is_sum else value


def latest_sibling(entry: MvRegister, wall_ms: int, *, cutoff: Stamp = STAMP_ZERO) -> Sibling | None:
    """The live value that was written last and not before ``cut``, with its write."""
    live = [
        sibling
        for sibling in entry.siblings
        if sibling.value is not None and sibling.stamp >= cutoff and not sibling.value.is_expired(wall_ms)
    ]
    return max(live, key=lambda sibling: (sibling.stamp, sibling.dot), default=None)


def parse_integer(value: Value) -> int | None:
    """The whole number that a value is, white space around it aside; None if it is none."""
    match = _INTEGER.fullmatch(value.body) if len(value.body) <= 64 else None
    return None if match is None else int(match[1])


def _is_empty(register: Register | None) -> bool:
    return register is None or register.is_tombstone


def _merge_registers(local: Register | None, remote: Register | None) -> Register | None:
    if local is None or remote is None:
        return local or remote
    if isinstance(local, LwwRegister):
        assert isinstance(remote, LwwRegister)  # the kind is part of the key
        return local.merge(remote)
    assert isinstance(remote, MvRegister)
    return local.merge(remote)
