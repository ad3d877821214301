"""History retention policies and purge markers. Both are replicated last-write-wins rows.

Their row keys and values are:

policy        POLICY  kind  prefix  ->  keep_ms  versions_max  since_ms  extended_at_ms  previous_keep_ms
purge marker  PURGE   key           ->  empty; it purges the versions older than its own timestamp
"""

import struct
from collections.abc import Iterable
from typing import NamedTuple

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.errors import EncodingError
from kvgossip.model.causality.hlc import TIMESTAMP_ZERO, Timestamp
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.history.record import Retention, VersionId
from kvgossip.model.ids import Key, Kind

VERSIONS_DEFAULT = 100
VERSIONS_MAX = 10_000
POLICIES_MAX = 1_000
"""Limits the number of policies, because every write is compared with each prefix.

Nodes that set policies concurrently can exceed the limit.
"""
POLICY_ROWS = Key(bytes([Kind.POLICY])), Key(bytes([Kind.POLICY + 1]))
"""The half-open key range that contains all policy rows."""
_BODY = struct.Struct(">QIQQQ")


class Policy(NamedTuple):
    """The history settings for the keys under ``prefix``, whose first byte is the data type (``Kind``).

    The longest matching prefix applies, and a ``retention.keep_ms`` of 0 turns history off. For example, with
    one day for ``app/`` and 0 for ``app/cache/``, all keys under ``app/`` are recorded except the cache.
    """

    prefix: Key
    retention: Retention
    since_ms: int
    """When history was switched on."""
    extended_at_ms: int = 0
    """When the retention period was last extended; 0 if it never was."""
    previous_keep_ms: int = 0
    """The shortest retention period that was in force before ``extended_at_ms``.

    An old version's TTL is fixed when it is replaced. If retention grows from a day to a week, the
    versions that were already replaced still expire after a day.
    """

    def complete_since_ms(self, wall_ms: int) -> int:
        """Return the time since which the history is complete. Before it, history was off or has expired."""
        # Versions that were replaced before the extension still expire after the old, shorter period.
        # The old cutoff therefore keeps advancing, until it reaches the time of the extension.
        old_cutoff_ms = min(self.extended_at_ms, wall_ms - self.previous_keep_ms)
        cutoff_ms = wall_ms - self.retention.keep_ms
        return max(self.since_ms, cutoff_ms, old_cutoff_ms)

    def extended_at(self, wall_ms: int) -> Policy:
        """Return a copy which notes that a longer period replaces the present one at ``wall_ms``."""
        keep_ms = self.retention.keep_ms
        shortest_ms = min(self.previous_keep_ms, keep_ms) if self.previous_keep_ms else keep_ms
        return self._replace(extended_at_ms=wall_ms, previous_keep_ms=shortest_ms)


class Policies:
    """The policies that a node knows. The longest prefix wins."""

    def __init__(self, policies: Iterable[Policy] = ()) -> None:
        self.by_prefix = {policy.prefix: policy for policy in sorted(policies)}
        self.prefixes = tuple(
            prefix for prefix, candidate in self.by_prefix.items() if candidate.retention.keep_ms
        )
        """A key that starts with none of these has no history."""
        self._lengths = sorted({len(prefix) for prefix in self.by_prefix}, reverse=True)

    def find(self, key: Key) -> Policy | None:
        """The policy under which writes of ``key`` are recorded, or None if it has no history."""
        for length in self._lengths:
            policy = self.by_prefix.get(Key(key[:length]))
            if policy is not None:
                return policy if policy.retention.keep_ms else None
        return None

    def covers_all(self, prefix: Key) -> bool:
        """True if every key with this prefix is recorded."""
        disabled = (other for other, policy in self.by_prefix.items() if not policy.retention.keep_ms)
        return self.find(prefix) is not None and not any(other.startswith(prefix) for other in disabled)

    def overlapping(self, prefix: Key) -> list[Policy]:
        """The policies that record some key with this prefix."""
        longer = [
            self.by_prefix[candidate]
            for candidate in self.prefixes
            if candidate.startswith(prefix) and candidate != prefix
        ]
        covering = self.find(prefix)
        return longer if covering is None else [covering, *longer]


class VersionLimit:
    """Decides which versions of a key fit within ``versions_max``.

    Pass each version to ``count`` once, newest first, and then ask whether the limit ``keeps`` it. Take the
    writes A B1 B2 B3 B4 B5, where B1 to B5 are a *series* of equal values, and a limit of 2:

    * The newest two versions that are not repeats are kept: B1 and A. Nothing older is.
    * A repeat is kept if it is among the newest two of all (B5 and B4), or is the last of its series.
    """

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
    def trimmed_before(self) -> Timestamp:
        """The timestamp before which all versions are beyond the limit."""
        return min(self._kept).timestamp if self.is_reached else TIMESTAMP_ZERO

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


# -- rows


def policy_key(prefix: Key) -> Key:
    return Key(bytes([Kind.POLICY]) + prefix)


def purge_key(key: Key) -> Key:
    return Key(bytes([Kind.PURGE]) + key)


def encode_policy(
    keep_ms: int, versions_max: int, since_ms: int, extended_at_ms: int = 0, previous_keep_ms: int = 0
) -> bytes:
    return _BODY.pack(keep_ms, versions_max, since_ms, extended_at_ms, previous_keep_ms)


def decode_policy(row_key: Key, entry: LwwRegister) -> Policy | None:
    """Decode a policy row, or return None if the policy was deleted. Raises ``EncodingError``."""
    if entry.value is None:
        return None
    try:
        keep_ms, versions_max, *times_ms = _BODY.unpack_from(entry.value.body)
    except struct.error:
        raise EncodingError("a history policy is truncated") from None
    if not 0 < versions_max <= VERSIONS_MAX or max(keep_ms, *times_ms) > TIMESTAMP_MS_MAX:
        raise EncodingError("a history policy is out of range")
    return Policy(Key(row_key[1:]), Retention(keep_ms, versions_max, policy_dot=entry.dot), *times_ms)
