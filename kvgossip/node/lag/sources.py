"""Tracks the peers from which this node is catching up, and how much each has yet to send.

A peer becomes a source with its first batch of overdue entries. It stops being one when:

* it has left, has the same Merkle root as this node, or goes quiet without a known backlog, or
* anti-entropy completes, either with that peer or with one that probably had its entries.

``LogBacklog`` estimates the backlog of a replay, and ``HashCoverage`` that of a repair. In a delta transfer,
the sender reports it.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import log

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.member import Member
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.pending_batch import StagedRow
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
        self._last_writes: dict[Address, Dot] = {}
        self._coverage = HashCoverage(group_commit.hash_of)
        """Estimates the backlog of repairs. It is shared, because all peers repair the same differences."""

    def record_last_write(self, peer: Address, dot: Dot) -> None:
        """Record the last write in the Hello of ``peer``, which is where a replay ends."""
        self._last_writes[peer] = dot

    def record_batch(self, sender: Address, *, overdue_count: int, overdue_bytes: int, now_ms: int) -> None:
        """Record the arrival of a batch. Call this before ``record_repair`` or ``record_replay``."""
        source = self._sources.setdefault(sender, LagSource(started_ms=now_ms, last_ms=now_ms))
        source.pause_ms = max(now_ms - source.last_ms, source.pause_ms // 2)
        source.last_ms = now_ms
        source.overdue_count += overdue_count
        source.overdue_bytes += overdue_bytes

    def record_repair(self, sender: Address, keys_and_digests: Sequence[tuple[Key, int]]) -> None:
        self._coverage.add(keys_and_digests)
        self._record_repaired(sender, len(keys_and_digests), delta_backlog=None)

    def record_delta(self, sender: Address, entry_count: int, remaining_count: int) -> None:
        """Record entries of a delta transfer. They come in key order, so their hashes reveal nothing."""
        self._record_repaired(sender, entry_count, delta_backlog=remaining_count or None)

    def _record_repaired(self, sender: Address, entry_count: int, *, delta_backlog: int | None) -> None:
        self._sources[sender].is_repairing = True
        self._sources[sender].delta_backlog = delta_backlog
        # Anti-entropy takes over from a replay that times out, so its entries also shorten every replay.
        for source in self._sources.values():
            source.replay_backlog.count_down(entry_count)

    def record_replay(self, sender: Address, rows: Sequence[StagedRow]) -> None:
        batch = [row.entry.dots() for row in rows if row.entry is not None]
        self._sources[sender].replay_backlog.add(
            batch, announced=self._last_writes.get(sender), clock=self._group_commit.committed_clock
        )

    def record_synced(self, peer: Address, at_ms: int) -> None:
        if not self._sources:
            return
        finished = {peer} | self._parallel_repairs(peer) | self._superseded_by(peer, at_ms)
        self._set_sources(
            {address: source for address, source in self._sources.items() if address not in finished}
        )

    def remove_finished(self, now_ms: int) -> None:
        members = self._read_members()
        self._last_writes = {peer: dot for peer, dot in self._last_writes.items() if peer in members}
        self._set_sources(self.active(now_ms))

    @property
    def is_empty(self) -> bool:
        return not self._sources

    def active(self, now_ms: int) -> dict[Address, "LagSource"]:
        """Return the sources that may have more to send."""
        if not self._sources:
            return {}
        members = self._read_members()
        return {
            address: source
            for address, source in self._sources.items()
            if not self._is_finished(source, members.get(address), now_ms)
        }

    def backlog_of(self, source: "LagSource") -> int | None:
        """Estimate how many entries ``source`` has yet to send. None means unknown."""
        repairing = (
            (source.delta_backlog or self._coverage.estimate_missing()) if source.is_repairing else None
        )
        replaying = source.replay_backlog.estimate
        return max((count for count in (repairing, replaying) if count is not None), default=None)

    def _is_finished(self, source: "LagSource", member: Member | None, now_ms: int) -> bool:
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

    def _set_sources(self, sources: dict[Address, "LagSource"]) -> None:
        self._sources = sources
        if not any(source.is_repairing for source in sources.values()):
            self._coverage = HashCoverage(self._group_commit.hash_of)


# -- the backlog of a replay


class LogBacklog:
    """Estimates how many entries a peer has yet to replay.

    The peer sends the last version of each key, in the order of the keys' first writes. The estimate is how
    far their dots lie, on average, before the peer's last write. That works for both typical workloads:

    * **Each key was written once.** If the last write is number 1,000, a first batch with writes 1 to 100
      leaves 900 entries. Every batch gives a fresh estimate.
    * **N keys were overwritten at random.** Each write hits a given key with a chance of 1 in N. Going back
      from the end, it therefore takes N writes on average to find that key's last one. This holds for every
      batch, so it gives the total rather than the remainder. Only the first batch is used, and later ones are
      subtracted.

    Nearly consecutive dots in a batch indicate the first workload.
    """

    def __init__(self) -> None:
        self.estimate: int | None = None
        """The number of entries still to come, or None if that is unknown."""
        self._is_first_batch = True

    def add(self, batch: Sequence[Sequence[Dot]], *, announced: Dot | None, clock: NodeClock) -> None:
        """Record a batch, given as the dots of each entry. ``announced`` is the last write in the Hello."""
        writer = _most_frequent_writer(batch)
        if writer is None:
            return
        self.count_down(len(batch))
        counters = _last_counters(batch, writer)
        is_nearly_consecutive = max(counters) - min(counters) < 2 * len(counters)
        if self._is_first_batch or is_nearly_consecutive:
            last_announced = announced.counter if announced is not None and announced.writer == writer else 0
            log_end = _find_log_end(counters, announced=last_announced, received=clock.max_counter(writer))
            if log_end is not None:
                self._lower_to(_count_following(counters, log_end))
        self._is_first_batch = False

    def count_down(self, arrived_count: int) -> None:
        """Record that some of the entries have arrived, from the log or by anti-entropy."""
        if self.estimate is None:
            return
        self.estimate -= arrived_count
        if self.estimate <= 0:
            self.estimate = None  # unknown again: the replay may be over, or the estimate was too low

    def _lower_to(self, remaining: int) -> None:
        if self.estimate is None or remaining < self.estimate:  # a backlog only shrinks
            self.estimate = remaining


def _most_frequent_writer(batch: Sequence[Sequence[Dot]]) -> ReplicaId | None:
    """Guess whose log this is. Entries can also have dots of other writers."""
    dot_counts = Counter(dot.writer for dots in batch for dot in dots)
    return max(dot_counts, key=lambda writer: dot_counts[writer], default=None)


def _last_counters(batch: Sequence[Sequence[Dot]], writer: ReplicaId) -> list[int]:
    """Return, for each entry that ``writer`` has written to, the number of its last such write."""
    counters = []
    for dots in batch:
        by_writer = [dot.counter for dot in dots if dot.writer == writer]
        if by_writer:
            counters.append(max(by_writer))
    return counters


def _find_log_end(counters: list[int], *, announced: int, received: int) -> int | None:
    """Return the number of the peer's last write, or None if it is unknown.

    Suppose that the batch has writes 101 to 200. If the handshake ``announced`` write 1,000, the log reaches
    at least that far. If it announced 50, it is outdated, and the only clue is the highest write ``received``
    here. Write 1,000 would be a new one that came by gossip, but 210 may just be part of the replay.
    """
    log_end = max(announced, received)
    if announced >= max(counters):
        return log_end
    is_a_batch_ahead = _count_following(counters, log_end) >= len(counters)
    return log_end if is_a_batch_ahead else None


def _count_following(counters: list[int], log_end: int) -> int:
    """Estimate how many entries follow a batch with these counters.

    Writes 1 to 100 of 1,000 are on average 950 from the end. That distance is measured from the middle of the
    batch, whose second half has arrived too, so 900 entries follow.
    """
    mean_distance = log_end - sum(counters) // len(counters)
    return max(mean_distance - len(counters) // 2, 0)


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
    replay_backlog: LogBacklog = field(default_factory=LogBacklog)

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
