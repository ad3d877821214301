"""Tracks the peers from which this node is catching up, and how much each has yet to send.

A *source* is a peer that is sending *overdue* entries: writes that should have arrived seconds ago. They come
by *repair* (anti-entropy), or by *replay* of the part of the peer's replication log that this node missed.
A source's *backlog* is the estimated number of entries still to come.

For example, this node returns from an outage, and B replays 10,000 writes. B becomes a source with its first
batch, and ``node/lag/meter.py`` reports its backlog as lag. B stops being a source when:

* it has left, has the same Merkle root as this node, or goes quiet without a known backlog
  (``_is_finished``), or
* anti-entropy completes, either with B or with a peer that probably had B's entries (``record_synced``).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key
from kvgossip.model.member import Member
from kvgossip.node.lag.hash_coverage import HashCoverage
from kvgossip.node.lag.log_backlog import LogBacklog
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.node.write_path.staged_row import StagedRow
from kvgossip.store.interface import Store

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


@dataclass(slots=True)
class LagSource:
    """A peer that is sending overdue entries."""

    started_ms: int
    last_ms: int
    """When the latest batch arrived."""
    pause_ms: int = 0
    """The longest recent gap between batches. An earlier gap is halved with each new batch."""
    overdue_count: int = 0
    overdue_bytes: int = 0
    is_repairing: bool = False
    """True if any of the entries arrived by anti-entropy."""
    replay_backlog: LogBacklog = field(default_factory=LogBacklog)
    """An estimate of how much of its replication log this peer has yet to replay."""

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


class LagSources:
    """The current sources, by address."""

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
        """Record the last write that ``peer`` announced in its handshake, which is where a replay ends."""
        self._last_writes[peer] = dot

    def record_batch(self, sender: Address, *, overdue_count: int, overdue_bytes: int, now_ms: int) -> None:
        """Record the arrival of a batch. Call this before ``record_repair`` or ``record_replay``."""
        source = self._sources.setdefault(sender, LagSource(started_ms=now_ms, last_ms=now_ms))
        source.pause_ms = max(now_ms - source.last_ms, source.pause_ms // 2)
        source.last_ms = now_ms
        source.overdue_count += overdue_count
        source.overdue_bytes += overdue_bytes

    def record_repair(self, sender: Address, keys_and_digests: Sequence[tuple[Key, int]]) -> None:
        self._sources[sender].is_repairing = True
        # Anti-entropy proceeds in order of key hash, so the hashes seen so far show how much is left.
        self._coverage.add(keys_and_digests)
        # Anti-entropy takes over from a replay that times out, so its entries also shorten every replay.
        for source in self._sources.values():
            source.replay_backlog.count_down(len(keys_and_digests))

    def record_replay(self, sender: Address, rows: Sequence[StagedRow]) -> None:
        batch = [row.entry.dots() for row in rows if row.entry is not None]
        self._sources[sender].replay_backlog.add(
            batch, announced=self._last_writes.get(sender), clock=self._group_commit.committed_clock
        )

    def record_synced(self, peer: Address, at_ms: int) -> None:
        """Record that anti-entropy has delivered everything that ``peer`` had at ``at_ms``."""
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
        repairing = self._coverage.estimate_missing() if source.is_repairing else None
        replaying = source.replay_backlog.estimate
        return max((count for count in (repairing, replaying) if count is not None), default=None)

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
