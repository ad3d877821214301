"""The tally of a number: for each writer, what it has added.

A *part* has two readings of the sum that one writer has added: the last one, and the last one that a PUT or
DELETE of the number has seen. The part is worth the difference. So an add is gone exactly if a PUT or DELETE
had seen it. Only the writer makes readings, and each names one write for ever, so of two readings the later
one is right: **a merge adds nothing up**.

A part is *dead* if nothing was added since that PUT or DELETE. A new part says that all before its first
write is dead, or it could be mixed up with one of an earlier life of the key that was forgotten.

Totals only ever accumulate, so they wrap around at 64 bits. Their differences and sums are still exact while
the number itself is in range.

Compare the counters of Riak, where a removed one may come back with its old sum (basho/riak_dt, issue 98).
"""

from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.ids import ReplicaId


class Part(NamedTuple):
    """What one writer has added."""

    writer: ReplicaId
    last: int
    """The counter of its last add."""
    total: int
    stamp: Stamp
    reset: int
    """The counter of the last add that a PUT or DELETE has seen, and the total as of then."""
    reset_total: int

    @property
    def dot(self) -> Dot:
        return Dot(self.writer, self.last)

    @property
    def first_dot(self) -> Dot:
        """The first write that may be in the difference."""
        return Dot(self.writer, self.reset + 1)

    @property
    def is_dead(self) -> bool:
        return self.last <= self.reset

    @property
    def worth(self) -> int:
        return self.total - self.reset_total

    def dead(self) -> "Part":
        """This part as a PUT or DELETE leaves it; the same object if it was dead."""
        return self if self.is_dead else self._replace(reset=self.last, reset_total=self.total)

    def merge(self, other: "Part") -> "Part":
        """Of each of the two readings the later one.

        A new part may begin right behind the last add of an earlier life. Both then have a reading as of that
        add, and that of the new part, which is 0, is right.
        """
        last = max(self, other, key=lambda part: (part.last, part.stamp, part.total))
        reset = max(self, other, key=lambda part: (part.reset, part.reset_total == 0, part.reset_total))
        return Part(*last[:4], *reset[4:])


Tally = tuple[Part, ...]
"""In order of writer, each at most once."""


def merge_tallies(mine: Tally, theirs: Tally) -> Tally:
    """The join of two tallies; the object ``mine`` exactly if ``theirs`` was no news."""
    if not mine or not theirs:
        return mine or theirs
    merged = {part.writer: part for part in mine}
    for part in theirs:
        held = merged.get(part.writer)
        merged[part.writer] = part if held is None else held.merge(part)
    joined = tuple(merged[writer] for writer in sorted(merged))
    return mine if joined == mine else joined


def dead_tally(parts: Tally, *, before: Stamp | None = None) -> Tally:
    """All parts dead, or those with a stamp before ``before``; the same object if that changes nothing."""
    if all(part.is_dead or (before is not None and part.stamp >= before) for part in parts):
        return parts
    return tuple(part.dead() if before is None or part.stamp < before else part for part in parts)


def with_add(parts: Tally, dot: Dot, stamp: Stamp, amount: int, *, over: Stamp) -> Tally:
    """The tally after an add. What has a stamp before ``over`` has ended: the part of this writer then begins
    anew, with a total that goes on from the last one.

    A dead part is not continued. It may be an older copy that a returning node has brought, and a reset
    record elsewhere may hold a later total, which the new one would not include.
    """
    others = [part for part in parts if part.writer != dot.writer]
    mine = next((part for part in parts if part.writer == dot.writer), None)
    if mine is None or mine.is_dead:
        mine = Part(dot.writer, dot.counter, amount, stamp, dot.counter - 1, 0)
    else:
        (mine,) = dead_tally((mine,), before=over)
        mine = mine._replace(last=dot.counter, total=_wrapped(mine.total + amount), stamp=stamp)
    return tuple(sorted([*others, mine]))


def worth_of(parts: Iterable[Part]) -> int:
    return _wrapped(sum(part.worth for part in parts))


def _wrapped(number: int) -> int:
    """The signed 64-bit integer that equals ``number`` modulo 2^64."""
    return (number + (1 << 63)) % (1 << 64) - (1 << 63)
