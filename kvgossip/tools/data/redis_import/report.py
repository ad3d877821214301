"""Counts what a Redis import copied and skipped, in memory independent of the number of keys."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from kvgossip.formats.text import escape_fully, pluralize
from kvgossip.model.ids import Kind

EXAMPLES_MAX = 3
EXAMPLE_BYTES_MAX = 40
REASONS_MAX = 50
"""Servers name the module types, so the number of reasons needs a limit."""

_NOUNS = {Kind.KV: ("string", "strings"), Kind.MAP: ("hash", "hashes"), Kind.SET: ("set", "sets")}


class KeyOutcome(Enum):
    """The outcome for a key.

    A large hash or set is copied in pages. If their outcomes differ, ``FAILED`` takes precedence over
    ``COPIED``, and ``COPIED`` over ``UNCHANGED``. The writer relies on the order of these members.
    """

    UNCHANGED = auto()
    COPIED = auto()
    FAILED = auto()


class Skipped(NamedTuple):
    """A key, or one field or member of it, that cannot be copied."""

    reason: str
    name: bytes
    element: bytes | None = None
    noun: str = "key"
    """What the report calls the skipped item, such as "key", "field" or "member"."""


@dataclass(slots=True)
class _SkippedGroup:
    count: int = 0
    examples: list[str] = field(default_factory=list)


@dataclass(slots=True)
class ImportReport:
    is_dry_run: bool
    outcomes: Counter[tuple[KeyOutcome, Kind]] = field(default_factory=Counter)
    element_count: int = 0
    """The fields and members that have been compared with the node."""
    vanished_count: int = 0
    """The keys that expired or were deleted between SCAN and their read."""
    gaps: list[str] = field(default_factory=list)
    """The reasons why keys may be missing that the import never saw."""
    _skipped: dict[tuple[str, str], _SkippedGroup] = field(default_factory=dict)

    def skip(self, skipped: Skipped) -> None:
        label = skipped.noun, skipped.reason
        if label not in self._skipped and len(self._skipped) >= REASONS_MAX:
            label = skipped.noun, "other reasons"
        group = self._skipped.setdefault(label, _SkippedGroup())
        group.count += 1
        if len(group.examples) < EXAMPLES_MAX:
            element = "" if skipped.element is None else f"{_quoted(skipped.element)} in "
            group.examples.append(element + _quoted(skipped.name))

    @property
    def has_skipped(self) -> bool:
        return bool(self._skipped or self.gaps)

    @property
    def key_count(self) -> int:
        return self.outcomes.total() + self.vanished_count + self._skipped_counts()["key"]

    def count(self, outcome: KeyOutcome) -> int:
        return sum(self.outcomes[outcome, kind] for kind in _NOUNS)

    def summary(self) -> str:
        """For example ``copied 3 keys (2 strings, 1 hash); 5 unchanged; skipped 1 key``."""
        kinds = [
            pluralize(count, *nouns)
            for kind, nouns in _NOUNS.items()
            if (count := self.outcomes[KeyOutcome.COPIED, kind])
        ]
        verb = "would copy" if self.is_dry_run else "copied"
        copied = f"{verb} {pluralize(self.count(KeyOutcome.COPIED), 'key')}"
        parts = [f"{copied} ({', '.join(kinds)})" if kinds else copied]
        others = {
            "unchanged": self.count(KeyOutcome.UNCHANGED),
            "expired or deleted during the import": self.vanished_count,
            "failed": self.count(KeyOutcome.FAILED),
        }
        parts += [f"{count:,} {label}" for label, count in others.items() if count]
        if skipped := [pluralize(count, noun) for noun, count in self._skipped_counts().items()]:
            parts.append(f"skipped {', '.join(skipped)}")
        if self.gaps:
            parts.append("the copy may be incomplete")
        return "; ".join(parts)

    def skipped_lines(self) -> Iterator[str]:
        """Format each reason for skipping with its count, followed by a few example names."""
        for (noun, reason), group in sorted(self._skipped.items(), key=lambda item: -item[1].count):
            more = group.count - len(group.examples)
            yield f"kvgossip: skipped {pluralize(group.count, noun)}: {reason}"
            yield f"  {', '.join(group.examples)}" + (f" and {more:,} more" if more else "")
        for gap in self.gaps:
            yield f"kvgossip: {gap}"

    def _skipped_counts(self) -> Counter[str]:
        counts: Counter[str] = Counter()
        for (noun, _), group in self._skipped.items():
            counts[noun] += group.count
        return counts


def _quoted(name: bytes) -> str:
    text = escape_fully(name[:EXAMPLE_BYTES_MAX].decode(errors="surrogateescape"))
    return f'"{text}"' if len(name) <= EXAMPLE_BYTES_MAX else f'"{text}..."'
