"""The lag meter: whether this node is behind its peers, by how much, and how fast it is catching up.

The meter is inactive until the runtime starts calling ``sample`` once a second. A node is behind while any of
these holds:

* It is bootstrapping, or was restored from a backup and has not synced yet.
* A source is sending it more than a few overdue entries.
* A peer has announced more entries than this node stores. The difference is the *deficit*.
* The transfer of a large value has been running for ``OVERDUE_MS``.
"""

from collections import deque
from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.ids import Address, Key
from kvgossip.model.member import Member
from kvgossip.replica.bootstrap.bootstrap_peers import BOOTSTRAP_PROBLEMS
from kvgossip.replica.bootstrap.phases import BootstrapPhase
from kvgossip.replica.chunks.fetcher import ChunkFetcher, VersionId
from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.health.lag.sources import FEW_ENTRIES, QUIET_MS, LagSources
from kvgossip.replica.health.lag.stalls import StallDetector
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.status import Lag, LagReason, Stall
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.pending_batch import MergeJob, RowOrigin, RumorOrigin, StagedRow
from kvgossip.store.interface import Store
from kvgossip.wire import messages
from kvgossip.wire.push_kinds import (
    PushKind,
    push_kind,
)

SAMPLE_INTERVAL_MS = 1_000

OVERDUE_MS = 3_000
"""A write that has not arrived after this long is no longer just in flight."""
PEAK_MS = 180_000
"""Long enough for all peers to collect the same garbage and to announce their new counts."""


WINDOW_MS = 15_000
"""Rates are averages over this time. It is about two batches at 256 kbit/s."""
SPAN_MS_MIN = 1_000
"""The shortest time that a rate is averaged over. Otherwise the first batch would give a very high rate."""
_INCOMPLETE_PHASES = {
    BootstrapPhase.COPYING: LagReason.BOOTSTRAP,
    BootstrapPhase.RESTORED: LagReason.RESTORE,
    BootstrapPhase.RECOVERING: LagReason.BOOTSTRAP,
}


class LagMeter:
    """Collects the signals of lag. It keeps at most one record per member or unfinished transfer."""

    def __init__(
        self,
        table: MemberTable,
        store: Store,
        group_commit: GroupCommit,
        *,
        clock: WallClock,
        chunk_fetcher: ChunkFetcher,
        read_bootstrap_phase: Callable[[], BootstrapPhase],
        bandwidth_to: Callable[[Address], BandwidthLimit | None],
        tuning: Tuning,
        now_ms: int,
    ) -> None:
        self._table = table
        self._store = store
        self._group_commit = group_commit
        self._clock = clock
        self._chunk_fetcher = chunk_fetcher
        self._read_bootstrap_phase = read_bootstrap_phase
        self._tuning = tuning
        self._is_active = False
        self._wall_offset_ms = 0
        """The wall time minus the monotonic time, as of the last sample."""
        self._overdue_age_ms = OVERDUE_MS
        """The age at which a write is overdue, allowing for the largest clock skew of a peer."""
        self._sources = LagSources(store, group_commit, self._members)
        self._exchange_row_count = 0
        """The highest entry count that a peer reported when opening anti-entropy during the bootstrap."""
        self._staged_count = 0
        """The rows of a snapshot that have arrived, but are not ingested yet."""
        self._transfers_seen_ms: dict[VersionId, int] = {}
        """When ``sample`` first saw each unfinished transfer of a large value."""
        self._slow_transfers_until_ms = now_ms
        """Until this time every transfer counts as lag, or the lag would vanish between two large values."""
        self._deficit = RowDeficit()
        self._stalls = StallDetector(bandwidth_to)
        self._progress = CatchUpProgress(now_ms)

    # -- observations

    def sample(self, now: Now) -> None:
        now_ms = now.monotonic_ms
        self._is_active = True
        self._overdue_age_ms = OVERDUE_MS + self._largest_skew_ms()
        self._wall_offset_ms = self._clock.wall_ms(now) - now_ms
        self._sample_transfers(now_ms)
        announced, local_count = self._announced_count(), self._store.tree.root.row_count
        self._deficit.sample(announced=announced, local_count=local_count, now_ms=now_ms)
        self._sources.remove_finished(now_ms)
        self._sample_stalls(now_ms)
        is_receiving = not self._sources.is_empty or bool(self._transfers_seen_ms)
        if is_receiving or self.read(now_ms) is not None:
            self._progress.sample(now_ms)
        else:
            self._progress = CatchUpProgress(now_ms)

    def on_hello(self, sender: Address, hello: messages.Hello) -> None:
        if self._is_active:
            # A Hello names its sender's latest write, which bounds its backlog.
            last_write = Dot(hello.sender.replica, hello.sender.counter)
            self._stalls.on_hello(sender, last_write)

    def on_exchange_message(self, message: messages.ExchangeMessage) -> None:
        """Record an exchange, and the peer's entry count at its start. SWIM gossips an older count."""
        if not isinstance(message, messages.ExchangeOpen | messages.ExchangeOver):
            self._stalls.on_exchange_message(message.session)
        if (
            isinstance(message, messages.ExchangeOpen | messages.ExchangeOpened)
            and self._read_bootstrap_phase() is BootstrapPhase.COPYING
        ):
            self._exchange_row_count = max(self._exchange_row_count, message.row_count)

    def on_chunk(self, sender: Address, chunk: messages.Chunk, now_ms: int) -> None:
        self._stalls.on_chunk(sender, chunk, now_ms)
        if chunk.data:
            self._progress.add(entry_count=0, byte_count=len(chunk.data), now_ms=now_ms)

    def on_snapshot_block(self, staged_count: int, *, total_count: int, size: int, now_ms: int) -> None:
        self._exchange_row_count = max(self._exchange_row_count, total_count)
        self._progress.add(entry_count=staged_count - self._staged_count, byte_count=size, now_ms=now_ms)
        self._staged_count = staged_count
        self._stalls.record_catch_up(size, now_ms)

    def on_snapshot_discarded(self) -> None:
        if self._staged_count:
            self._staged_count, self._progress = 0, CatchUpProgress(self._progress.advanced_ms)

    def continue_from(self, earlier: LagMeter) -> None:
        """Keep reporting the progress that was made before the replica restarted."""
        self._progress = earlier._progress

    def on_merged(self, job: MergeJob, rows: Mapping[Key, StagedRow], now_ms: int) -> None:
        """Record the entries that a peer's message changed (``job.updates``, as key and digest).

        ``rows`` is the batch in which they became durable. Missed writes arrive by repair.
        The other routes carry new writes, which count only if they are overdue.
        """
        if not self._is_active or not job.updates or isinstance(job.origin, RowOrigin):
            return
        self._stalls.on_merged(job.sender, job.updates, now_ms)
        route = route_of(job)
        wall_ms = now_ms + self._wall_offset_ms
        overdue_before_ms = wall_ms - self._overdue_age_ms
        first_key, _ = job.updates[0]
        if route is not ArrivalRoute.REPAIR and not _is_older(rows.get(first_key), overdue_before_ms):
            if self._stalls.has_missing_writes:
                size = sum(len(key) + len(rows[key].data or b"") for key, _ in job.updates if key in rows)
                self._stalls.record_new_writes(job.sender, size, now_ms)
            return  # the hot path: new writes that arrived on time
        merged = [rows[key] for key, _ in job.updates if key in rows]
        overdue_fraction = _fraction_older(merged, overdue_before_ms)
        sizes = [len(row.key) + len(row.data or b"") for row in merged]
        byte_count = inline_bytes(route, sizes, self._tuning)  # ``on_chunk`` has counted the rest
        self._progress.add(entry_count=len(job.updates), byte_count=byte_count, now_ms=now_ms)
        self._stalls.record_catch_up(sum(sizes), now_ms)

        self._sources.record_batch(
            job.sender,
            overdue_count=round(overdue_fraction * len(job.updates)),
            overdue_bytes=round(overdue_fraction * sum(sizes)),
            now_ms=now_ms,
        )
        if not isinstance(job.origin, RumorOrigin) and job.origin.delta_after:
            self._sources.record_delta(job.sender, job.origin.delta_remaining)
        elif route is ArrivalRoute.REPAIR:
            self._sources.record_repair(job.sender, job.updates)

    def record_synced(self, peer: Address, at_ms: int) -> None:
        """Record that anti-entropy has delivered everything that ``peer`` had at ``at_ms``."""
        self._sources.record_synced(peer, at_ms)
        self._stalls.record_synced(peer, at_ms)

    # -- the estimate

    def read(self, now_ms: int) -> Lag | None:
        """Return the current estimate, or None if this node is not known to be behind."""
        reason = _INCOMPLETE_PHASES.get(self._read_bootstrap_phase(), LagReason.REPLICATION)
        local_count = self._store.tree.root.row_count + self._staged_count
        deficit = self._deficit.count(announced=self._announced_count(), local_count=local_count)
        transfer_bytes = list(self._chunk_fetcher.missing_bytes().values())
        sources = list(self._sources.active(now_ms).values())
        if reason is LagReason.REPLICATION:
            # Ignore small or brief catch-ups, which occur even in a healthy cluster.
            sources = [source for source in sources if source.is_worth_reporting(now_ms)]
        backlogs = [self._sources.backlog_of(source) for source in sources]  # None if unknown
        is_behind = (
            reason is not LagReason.REPLICATION
            or any(backlog is None or backlog > 0 for backlog in backlogs)
            or (deficit > 0 and self._deficit.is_overdue(local_count=local_count, now_ms=now_ms))
            or (bool(transfer_bytes) and now_ms < self._slow_transfers_until_ms)
        )
        if not is_behind:
            return None
        lower_bound = max(deficit, len(transfer_bytes))
        # Row counts cannot reveal outdated entries, but a node that started empty only lacks entries.
        is_exact = reason is LagReason.BOOTSTRAP and (deficit > 0 or self._staged_count > 0)
        missing = lower_bound if is_exact else _estimate_missing(lower_bound, backlogs)
        return self._progress.report(reason, missing, transfer_bytes, now_ms)

    def read_stalls(self) -> list[Stall]:
        """Return the peers from which replication is stalled, sorted by name."""
        return sorted(self._stalls.stalls.values(), key=lambda stall: (stall.name, stall.replica))

    # -- details

    def _sample_transfers(self, now_ms: int) -> None:
        running, seen_ms = self._chunk_fetcher.missing_bytes(), self._transfers_seen_ms
        self._transfers_seen_ms = {version: seen_ms.get(version, now_ms) for version in running}
        if any(now_ms - at_ms >= OVERDUE_MS for at_ms in self._transfers_seen_ms.values()):
            # The next transfer may start after a pause (QUIET_MS), and takes OVERDUE_MS to count as slow.
            self._slow_transfers_until_ms = now_ms + OVERDUE_MS + QUIET_MS

    def _sample_stalls(self, now_ms: int) -> None:
        # Peers avoid a node with a problem of its own, such as a full disk, so they are not to blame then.
        is_receptive = BOOTSTRAP_PROBLEMS.issuperset(self._table.local_member.health_problems)
        self._stalls.sample_transfers(self._chunk_fetcher.missing_bytes(), now_ms)
        self._stalls.sample(
            list(filter(self._table.watches, self._table.expected_members())) if is_receptive else [],
            root=self._store.tree.root.sum,
            is_ahead=self._is_ahead,
            clock=self._group_commit.committed_clock,
            is_own_writer=self._group_commit.writer.is_own,
            now_ms=now_ms,
        )

    def _is_ahead(self, member: Member) -> bool:
        """Return True if a peer announces client writes, or more entries than this node stores."""
        if member.load.writes_per_s:
            return True
        local_count = self._store.tree.root.row_count
        has_more = member.entries > local_count  # a shortcut, because ``count`` scans its samples
        return has_more and self._deficit.count(announced=member.entries, local_count=local_count) > 0

    def _largest_skew_ms(self) -> int:
        offsets_ms = (self._clock.offsets.offset_ms(peer.member.replica) for peer in self._table.live())
        return max((abs(offset_ms) for offset_ms in offsets_ms if offset_ms is not None), default=0)

    def _members(self) -> dict[Address, Member]:
        """Return the peers that have not left. A live one takes precedence over others at its address."""
        return {
            peer.member.peer: peer.member for peer in (*self._table.expected_members(), *self._table.live())
        }

    def _announced_count(self) -> int:
        """Return the highest entry count that a peer has announced.

        After the bootstrap, only healthy peers count. An unhealthy peer may be unable to collect
        tombstones, and its surplus rows would look like lag here.
        """
        if self._read_bootstrap_phase() is BootstrapPhase.COPYING:
            return max([self._exchange_row_count, *(member.entries for member in self._members().values())])
        return max(
            (peer.member.entries for peer in self._table.watched() if peer.member.is_healthy), default=0
        )


def _estimate_missing(lower_bound: int, backlogs: list[int | None]) -> int | None:
    """Estimate how many entries a node that is behind lacks. Return None if there is no way to tell.

    The estimates overlap, so the highest counts: a backlog of 1,000 includes the 300 new keys of a deficit.
    """
    highest = max([lower_bound, *(backlog for backlog in backlogs if backlog is not None)])
    if highest > 0:
        return highest
    # This node is behind, so zero is credible only if peers are sending, and all are known to be done.
    return 0 if backlogs and None not in backlogs else None


def _fraction_older(rows: list[StagedRow], wall_ms: int) -> float:
    """Estimate the share of ``rows`` written before ``wall_ms`` from the first few, to keep it cheap."""
    examined = rows[:FEW_ENTRIES]
    older = [row for row in examined if _is_older(row, wall_ms)]
    return len(older) / len(examined) if examined else 0.0


def _is_older(row: StagedRow | None, wall_ms: int) -> bool:
    return row is not None and row.entry is not None and timestamp_ms(row.entry.last_timestamp) < wall_ms


# -- the report


class _Sample(NamedTuple):
    at_ms: int
    entry_count: int
    byte_count: int


class CatchUpProgress:
    """What has arrived since a catch-up began, and at what rate. Batches may be seconds apart."""

    def __init__(self, started_ms: int) -> None:
        self.entry_count = 0
        self.byte_count = 0
        self.advanced_ms = started_ms
        """When something last arrived."""
        self._samples = deque([_Sample(started_ms, 0, 0)])

    def add(self, *, entry_count: int, byte_count: int, now_ms: int) -> None:
        self.entry_count += entry_count
        self.byte_count += byte_count
        self.advanced_ms = now_ms

    def sample(self, now_ms: int) -> None:
        self._samples.append(_Sample(now_ms, self.entry_count, self.byte_count))
        while self._samples[0].at_ms < now_ms - WINDOW_MS:
            self._samples.popleft()
        # The wait for the first batch says nothing about the rate, so drop its samples, one per call.
        starts_before_first_batch = self._samples[0].byte_count == 0
        if starts_before_first_batch and self._has_advanced_twice():
            self._samples.popleft()

    def report(self, reason: LagReason, missing: int | None, transfer_bytes: list[int], now_ms: int) -> Lag:
        """Build the report. ``transfer_bytes`` has the bytes still to fetch of each large value.

        The other ``missing`` entries are assumed to have the mean size seen so far.
        """
        is_stalled = now_ms - self.advanced_ms >= WINDOW_MS
        entry_rate, byte_rate = (0.0, 0.0) if is_stalled else self._rates(now_ms)
        transfer_count, pending_bytes = len(transfer_bytes), sum(transfer_bytes)
        known_count = self.entry_count + transfer_count
        missing_bytes = remaining_ms = None
        if missing is not None and known_count:
            mean_bytes = (self.byte_count + pending_bytes) / known_count
            unknown_size_count = missing - transfer_count
            missing_bytes = pending_bytes + round(unknown_size_count * mean_bytes)
            remaining_ms = round(missing_bytes / byte_rate * 1_000) if byte_rate else None
        return Lag(
            reason=reason,
            missing_entries=missing,
            missing_bytes=missing_bytes,
            received_entries=self.entry_count,
            received_bytes=self.byte_count,
            entries_per_s=entry_rate,
            bytes_per_s=byte_rate,
            remaining_ms=remaining_ms,
            stalled_ms=now_ms - self.advanced_ms if is_stalled else 0,
        )

    def _rates(self, now_ms: int) -> tuple[float, float]:
        first = self._samples[0]
        span_s = max(now_ms - first.at_ms, SPAN_MS_MIN) / 1_000
        return (self.entry_count - first.entry_count) / span_s, (self.byte_count - first.byte_count) / span_s

    def _has_advanced_twice(self) -> bool:
        """Return True if the samples show two arrivals (three distinct totals), enough to measure a rate."""
        return len({sample.byte_count for sample in self._samples}) > 2


class _DeficitSample(NamedTuple):
    at_ms: int
    announced: int
    local_count: int


class RowDeficit:
    """How many more entries a peer has announced than this node stores.

    This is a lower bound on the missing entries, because it does not see overwritten keys. The counts of two
    healthy nodes also differ, for two reasons that must not count as lag:

    * Writes are in flight. A deficit is therefore overdue only if it also exists against an earlier
      announcement.
    * A node that collects its tombstones first has fewer rows without missing any, so the comparison uses
      this node's highest count of the last ``PEAK_MS``.
    """

    def __init__(self) -> None:
        self._samples: deque[_DeficitSample] = deque()

    def sample(self, *, announced: int, local_count: int, now_ms: int) -> None:
        self._samples.append(_DeficitSample(now_ms, announced, local_count))
        while self._samples[0].at_ms < now_ms - PEAK_MS:
            self._samples.popleft()

    def count(self, *, announced: int, local_count: int) -> int:
        """Return by how much ``announced`` exceeds this node's highest recent row count, or 0."""
        return max(announced - max([local_count, *(sample.local_count for sample in self._samples)]), 0)

    def is_overdue(self, *, local_count: int, now_ms: int) -> bool:
        """Return True if this node has not reached a count that was announced ``OVERDUE_MS`` ago."""
        earlier = (s.announced for s in reversed(self._samples) if s.at_ms <= now_ms - OVERDUE_MS)
        return self.count(announced=next(earlier, 0), local_count=local_count) > 0


# -- the route by which entries arrived


class ArrivalRoute(Enum):
    RUMOR = auto()
    """New writes, spread by single-key rumors or between zones."""
    BATCH = auto()
    """New writes, pushed in a batch."""
    REPAIR = auto()
    """Differences that anti-entropy has found."""


def route_of(job: MergeJob) -> ArrivalRoute:
    if not isinstance(job.origin, RumorOrigin):
        return ArrivalRoute.REPAIR
    kind = push_kind(job.origin.sequence)
    return ArrivalRoute.BATCH if kind is PushKind.BATCH else ArrivalRoute.RUMOR


def inline_bytes(route: ArrivalRoute, entry_sizes: list[int], tuning: Tuning) -> int:
    """Return the total size of the entries that came in the message itself. Larger ones came in chunks."""
    if route is ArrivalRoute.BATCH:
        return sum(entry_sizes)  # these have no offers
    size_max = tuning.inline_bytes_max if route is ArrivalRoute.REPAIR else tuning.rumor_inline_bytes_max
    return sum([size for size in entry_sizes if size <= size_max])
