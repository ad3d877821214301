"""Decides which versions in a key's history fit within the configured limit, ``versions_max``.

A *repeat* is a write of the value that the key already had. If repeats counted toward the limit, a job that
rewrites a key every minute would evict its earlier values. Take the writes A B1 B2 B3 B4 B5, where B1 to B5
are a *series* of equal values, and a limit of 2. There are two quotas:

* The newest two versions that are not repeats are kept: B1 and A. Nothing older is.
* A repeat is kept if it is among the newest two versions of all (B5 and B4), or is the last of its series.
"""

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.history.record import VersionId


class VersionLimit:
    """Pass each version of a key to ``count`` once, newest first. Then ask whether the limit ``keeps`` it."""

    def __init__(self, versions_max: int) -> None:
        self.versions_max = versions_max
        self.seen_count = 0
        self._distinct_count = 0
        self._series: set[VersionId] = set()
        """The first write of each series of repeats that has been seen."""
        self._kept: set[VersionId] = set()
        self._last_counted: VersionId | None = None

    @property
    def is_reached(self) -> bool:
        """True if no older version will be kept."""
        return self._distinct_count >= self.versions_max

    @property
    def trimmed_before(self) -> Stamp:
        """The timestamp before which all versions are beyond the limit."""
        return min(self._kept).stamp if self.is_reached else STAMP_ZERO

    def has_counted(self, version: VersionId) -> bool:
        return self._last_counted is not None and version >= self._last_counted

    def keeps(self, version: VersionId) -> bool:
        return version in self._kept

    def count(self, version: VersionId, *, repeat_of: VersionId | None) -> None:
        """Count the next version. For a repeat, ``repeat_of`` is the first write of its series (B1 above)."""
        self._last_counted = version
        if self._admit(repeat_of):
            self._kept.add(version)

    def _admit(self, repeat_of: VersionId | None) -> bool:
        self.seen_count += 1
        if self.is_reached:
            return False
        if repeat_of is None:
            self._distinct_count += 1
            return True
        # Versions come newest first, so the first repeat seen of a series is the last one written.
        is_last_of_series = repeat_of not in self._series
        self._series.add(repeat_of)
        return is_last_of_series or self.seen_count <= self.versions_max
