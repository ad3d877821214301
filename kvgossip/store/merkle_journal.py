"""The *journal*: the latest changes under each child of the Merkle tree's root, in memory.

A change is recorded as its key hash and the child's sum before it, truncated to 32 bits. Two nodes whose
journals share a sum had the same rows at that point, so only the later changes can differ
(``replica/repair/journal_diff.py``). Each child has a journal of its own, so a hot key displaces only
a 256th of the history.

Nothing relies on the journal being right. It is never persisted, and it omits corrections and very large
commits. The change before such a gap then appears to have added more to the sum than it did.
"""

from array import array
from collections import defaultdict
from collections.abc import Collection
from functools import partial
from typing import NamedTuple

JOURNAL_DEPTH = 256
"""How many changes are kept for each child of the root. They take about 1 MB in all."""
SUM_MASK = (1 << 32) - 1
_WORDS_KEPT = 2 * JOURNAL_DEPTH
_WORDS_MAX = _WORDS_KEPT + 32
"""The excess lets old changes be removed several at a time."""


class ChangesSince(NamedTuple):
    """The changes to a child of the root since it had the truncated sum ``base``."""

    base: int
    added: dict[int, int]
    """What the rows at each key hash have added to the sum in total, truncated. It is never 0."""
    change_count: int


class MerkleJournal:
    def __init__(self) -> None:
        self._words: defaultdict[int, array[int]] = defaultdict(partial(array, "Q"))
        """For each child, the key hash and the earlier sum of each change, oldest first."""

    def record(self, child: int, key_hash: int, sum_before: int) -> None:
        words = self._words[child]
        words.append(key_hash)
        words.append(sum_before & SUM_MASK)
        if len(words) > _WORDS_MAX:
            del words[:-_WORDS_KEPT]

    def sums(self, child: int, current_sum: int, depth: int) -> list[int]:
        """Return the child's truncated sum now, and before each of its last ``depth`` changes."""
        return [current_sum & SUM_MASK, *self._words[child][: -2 * depth - 1 : -2]]

    def changes_since(self, child: int, current_sum: int, bases: Collection[int]) -> ChangesSince | None:
        """Return the changes since the child last had one of the sums in ``bases``, or None."""
        sums = self.sums(child, current_sum, JOURNAL_DEPTH)
        base = next(filter(bases.__contains__, sums), None)
        if base is None:
            return None
        count = sums.index(base)
        added: dict[int, int] = {}
        for index, key_hash in enumerate(self._words[child][-2 : -2 * count - 1 : -2]):
            added[key_hash] = (added.get(key_hash, 0) + sums[index] - sums[index + 1]) & SUM_MASK
        return ChangesSince(base, {key_hash: net for key_hash, net in added.items() if net}, count)

    def check_invariants(self) -> None:
        assert all(len(words) <= _WORDS_MAX for words in self._words.values())
