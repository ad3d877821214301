"""Estimates how many entries anti-entropy has yet to repair, for the lag report.

No message says how much its sender has left. But anti-entropy proceeds in order of key hash, so the entries
that have arrived show how far it has got.
"""

from collections.abc import Callable, Iterable
from itertools import pairwise
from math import log

from kvgossip.model.ids import Key
from kvgossip.store.interface import HASH_MAX

SAMPLE_COUNT_MIN = 16
SAMPLE_COUNT_MAX = 2_048
UNVISITED_GAPS = 9
"""A gap of this many mean gaps counts as unvisited. Only one gap in 8,000 is that long by chance."""
NOISE_FRACTION = 0.005
"""An estimate below this share of what has arrived is explained by such chance gaps."""


class HashCoverage:
    """The part of the hash space that anti-entropy has repaired, and the number of entries in the rest.

    Differences are spread evenly over the hashes, whether they are new, overwritten or deleted keys, and they
    are repaired range by range. So the short gaps between the hashes of repaired entries give the density of
    differences, and the long gaps are the ranges that are still to come. For example, if 1,000 repaired
    entries lie in one quarter of the hash space, about 3,000 are missing.

    Ranges that were repaired before this object was created look unvisited, so the estimate is too high for a
    repair that resumes after a restart.
    """

    def __init__(self, hash_of: Callable[[Key], int]) -> None:
        self._hash_of = hash_of
        self._digests: dict[int, int] = {}
        """The sample, by key hash: the entries whose digest is a multiple of ``_step``."""
        self._step = 1
        """One entry in this many is sampled. It is a power of two, and doubles when the sample is full."""

    def add(self, entries: Iterable[tuple[Key, int]]) -> None:
        """Record repaired entries, each as its key and digest."""
        step = self._step
        self._digests |= {self._hash_of(key): digest for key, digest in entries if digest % step == 0}
        while len(self._digests) > SAMPLE_COUNT_MAX:
            self._step *= 2  # drops about half of the sample
            self._digests = {
                key_hash: digest for key_hash, digest in self._digests.items() if digest % self._step == 0
            }

    def estimate_missing(self) -> int | None:
        """Return the number of entries in the unvisited ranges, or None while the sample is too small."""
        if len(self._digests) < SAMPLE_COUNT_MIN:
            return None
        hashes = sorted(self._digests)
        # The hash space is treated as a ring, so the last gap wraps around to the first hash.
        gaps = sorted(high - low for low, high in pairwise([*hashes, hashes[0] + HASH_MAX + 1]))
        # The gaps are exponentially distributed, and their median is not distorted by the unvisited ranges.
        # The mean of such a distribution is its median divided by ln 2.
        median = gaps[len(gaps) // 2]
        limit = UNVISITED_GAPS * median / log(2)
        visited = [gap for gap in gaps if gap <= limit]
        mean = sum(visited) / len(visited)
        # A long gap that spans n mean gaps has room for n - 1 sampled entries.
        missing = sum(gap / mean - 1 for gap in gaps if gap > limit)
        return 0 if missing < NOISE_FRACTION * len(gaps) else round(missing * self._step)
