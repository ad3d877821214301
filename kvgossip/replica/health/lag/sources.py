"""Tracks the peers from which this node is catching up, and how much each has yet to send.

A peer becomes a source with its first batch of overdue entries. It stops being one when:

* it has left, has the same Merkle root as this node, or goes quiet without a known backlog, or
* anti-entropy completes, either with that peer or with one that probably had its entries.

``HashCoverage`` estimates the backlog of a repair. In a delta transfer, the sender reports it.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import log

from kvgossip.model.ids import Address, Key
from kvgossip.model.member import Member
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import HASH_MAX, Store

FEW_ENTRIES = 32
"""Up to this many overdue entries are not lag. Even a healthy cluster occasionally repairs that many."""
FEW_BYTES = 1 << 20
BRIEF_MS = 1_000
"""A catch-up that is over within this time is not reported."""
QUIET_MS = 2_000
"""The shortest silence after which a source counts as quiet."""
_REPAIR_QUIET_MS = 15_000
"""The longer silence allowed during a repair. It is about two batches at 256 kbit/s."""
_SUPERSEDED_AFTER_MS = 15_000
"""After this much silence from a source, a sync with any peer in its zone counts as a sync with it."""


class LagSources:
    def __init__(
        self, store: Store, group_commit: GroupCommit, read_members: Callable[[], dict[Address, Member]]
    ) -> None:
        self._store = store
        self._group_commit = group_commit
        self._read_members = read_members
        self._sources: dict[Address, LagSource] = {}
        self._coverage = HashCoverage(group_commit.hash_of)
        """Estimates the backlog of repairs. It is shared, because all peers repair the same differences."""

    def record_batch(self, sender: Address, *, overdue_count: int, overdue_bytes: int, now_ms: int) -> None:
        """Record the arrival of a batch. Call this before ``record_repair``."""
        source = self._sources.setdefault(sender, LagSource(started_ms=now_ms, last_ms=now_ms))
        source.pause_ms = max(now_ms - source.last_ms, source.pause_ms // 2)
        source.last_ms = now_ms
        source.overdue_count += overdue_count
        source.overdue_bytes += overdue_bytes

    def record_repair(self, sender: Address, keys_and_digests: Sequence[tuple[Key, int]]) -> None:
        self._coverage.add(keys_and_digests)
        self.record_delta(sender, remaining_count=0)

    def record_delta(self, sender: Address, remaining_count: int) -> None:
        """Record entries of a delta transfer. They come in key order, so their hashes reveal nothing."""
        self._sources[sender].is_repairing = True
        self._sources[sender].delta_backlog = remaining_count or None

    def record_synced(self, peer: Address, at_ms: int) -> None:
        if not self._sources:
            return
        finished = {peer} | self._parallel_repairs(peer) | self._superseded_by(peer, at_ms)
        self._set_sources(
            {address: source for address, source in self._sources.items() if address not in finished}
        )

    def remove_finished(self, now_ms: int) -> None:
        self._set_sources(self.active(now_ms))

    @property
    def is_empty(self) -> bool:
        return not self._sources

    def active(self, now_ms: int) -> dict[Address, LagSource]:
        """Return the sources that may have more to send."""
        if not self._sources:
            return {}
        members = self._read_members()
        return {
            address: source
            for address, source in self._sources.items()
            if not self._is_finished(source, members.get(address), now_ms)
        }

    def backlog_of(self, source: LagSource) -> int | None:
        """Estimate how many entries ``source`` has yet to send. None means unknown."""
        return (source.delta_backlog or self._coverage.estimate_missing()) if source.is_repairing else None

    def _is_finished(self, source: LagSource, member: Member | None, now_ms: int) -> bool:
        if member is None:
            return True  # the peer has left
        if member.root == self._store.tree.root.sum:
            return True  # equal Merkle roots mean equal data
        if not source.is_quiet(now_ms):
            return False
        is_merely_stalled = source.is_large and bool(self.backlog_of(source))
        return not is_merely_stalled

    def _parallel_repairs(self, peer: Address) -> set[Address]:
        """If ``peer`` sent a large repair, return all repairing sources, which presumably sent the same."""
        synced = self._sources.get(peer)
        if synced is not None and synced.is_repairing and synced.is_large:
            return {address for address, source in self._sources.items() if source.is_repairing}
        return set()

    def _superseded_by(self, peer: Address, at_ms: int) -> set[Address]:
        """Return the stalled sources in the zone of ``peer``, which probably had their entries too."""
        zones = {address: member.zone for address, member in self._read_members().items()}
        return {
            address
            for address, source in self._sources.items()
            if at_ms - source.last_ms >= _SUPERSEDED_AFTER_MS and zones.get(address) == zones.get(peer)
        }

    def _set_sources(self, sources: dict[Address, LagSource]) -> None:
        self._sources = sources
        if not any(source.is_repairing for source in sources.values()):
            self._coverage = HashCoverage(self._group_commit.hash_of)


# -- the backlog of a repair


SAMPLE_COUNT_MIN = 16
SAMPLE_COUNT_MAX = 2_048
UNVISITED_GAPS = 9
"""A gap of this many mean gaps counts as unvisited. Only one gap in 8,000 is that long by chance."""
NOISE_FRACTION = 0.005
"""An estimate below this share of what has arrived is explained by such chance gaps."""


class HashCoverage:
    """The part of the hash space that anti-entropy has repaired, and the number of entries in the rest.

    Differences are spread evenly over the hashes, whether they are new, overwritten or deleted keys, and they
    are repaired in order of hash, range by range. So the short gaps between the hashes of repaired entries
    give the density of differences, and the long gaps are the ranges that are still to come. For example, if
    1,000 repaired entries lie in one quarter of the hash space, about 3,000 are missing.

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


# -- the state of one source


@dataclass(slots=True)
class LagSource:
    started_ms: int
    last_ms: int
    pause_ms: int = 0
    """The longest recent gap between batches. An earlier gap is halved with each new batch."""
    overdue_count: int = 0
    overdue_bytes: int = 0
    is_repairing: bool = False
    """True if any of the entries arrived by anti-entropy."""
    delta_backlog: int | None = None
    """How many entries the peer expects to send, during a delta transfer."""

    @property
    def is_large(self) -> bool:
        """True for a real catch-up, as opposed to the few late entries of a healthy cluster."""
        return self.overdue_count > FEW_ENTRIES or self.overdue_bytes > FEW_BYTES

    def is_worth_reporting(self, now_ms: int) -> bool:
        """Return True if the catch-up is large and long enough to show as lag in normal operation."""
        return self.is_large and now_ms - self.started_ms >= BRIEF_MS

    def is_quiet(self, now_ms: int) -> bool:
        """Return True if the next batch should have arrived by now."""
        quiet_ms = _REPAIR_QUIET_MS if self.is_repairing else max(QUIET_MS, 2 * self.pause_ms)
        return now_ms - self.last_ms >= quiet_ms
