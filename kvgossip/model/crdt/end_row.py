"""The row of a set or map as a whole: when it ends. One that never had an end has no such row."""

from dataclasses import dataclass

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.expiry import End, merge_ends


@dataclass(frozen=True, slots=True)
class EndRow:
    """An entry that has an end and no value."""

    end: End

    @property
    def stamp(self) -> Stamp:
        return self.end.stamp

    @property
    def last_stamp(self) -> Stamp:
        """The greatest stamp in this entry."""
        return self.stamp

    @property
    def is_tombstone(self) -> bool:
        """True if it only says that something is over."""
        return not self.end.at_ms

    def dots(self) -> tuple[Dot, ...]:
        return (self.end.dot,)

    def value_dots(self) -> tuple[Dot, ...]:
        """The write that has deleted all of the set or map, if one has. An end alone changes no value."""
        return (self.end.dot,) if self.end.before == self.end.stamp else ()

    def known_dots(self) -> tuple[Dot, ...]:
        """The writes that a node may count as seen because it holds this entry."""
        return self.dots()

    def merge(self, other: "EndRow") -> "EndRow":
        """The join; ``self`` if ``other`` brings nothing."""
        end = merge_ends(self.end, other.end)
        return self if end is None or end == self.end else EndRow(end)

    def live(self, wall_ms: int) -> None:
        """A read sees no value here."""

    def husked(self, expired_ms: int) -> "EndRow":
        """There is no value to lose."""
        return self

    def unrenewed(self) -> "EndRow":
        return self

    def version(self, name: str, wall_ms: int) -> str:
        return name
