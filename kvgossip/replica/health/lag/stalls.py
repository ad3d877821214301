"""Detects the peers from which replication is stalled.

A peer is *reachable* while frames keep arriving directly from it, and it is not down for long. Only that time
counts, so a peer that returns from an outage starts afresh. Suspicions and brief outages do not interrupt it,
because a link that drops large packets causes them all the time. There are two causes of a stall:

* ``OVERWRITTEN``: the peer keeps offering a large entry, and answers each request for it with "this version
  is gone". Other keys may replicate meanwhile, so this is tracked per key. A key makes progress when any
  version of it is merged, or when a transfer gets further than all earlier ones.
* ``SILENT``: the peer is *ahead* (it announces more entries than this node stores, or that clients are
  writing to it), and nothing arrives that could be its data. Differing Merkle roots alone prove nothing,
  because this node may be the one that is ahead.

  Small entries may still arrive over a link that drops large packets. They do not count while the same write
  stays *missing*: the node clock has a gap there, or lacks the write that a handshake has announced. Progress
  then takes a completed anti-entropy exchange, or a message that is larger than a packet. This applies only
  while links or exchanges keep starting over, because one slow exchange may reach that write last.

A stall is reported locally and in convergence checks, but is never gossiped as a health problem. Peers stop
running anti-entropy with a member that announces one, which would cut this node off from the healthy peers
that can still repair it.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from kvgossip.config import CHUNK_BYTES
from kvgossip.model.causality.dot import Dot, is_restart_counter
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.chunks.fetcher import VersionId
from kvgossip.replica.flow_control.token_bucket import BandwidthLimit
from kvgossip.replica.interface.status import Stall, StallCause
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.wire.messages import Chunk

OVERWRITTEN_MS = 20_000
"""How long the transfers of a key must keep failing."""
FAILURES_MIN = 3
"""Fewer failed transfers can be chance, if the key is written rarely."""
SILENT_MS = 60_000
"""How long nothing must arrive. This spans several anti-entropy rounds, and a batch on a narrow link."""
HEARD_MS = 15_000
"""A peer that has sent no frame for this long is not reachable, even if other members vouch for it."""
RETRY_MS = 45_000
"""A failing link or exchange starts over within this time. It is below ``SILENT_MS``, so once is no stall."""
SESSIONS_MAX = 64
"""How many recent exchanges are remembered, to tell a new one from those that are running."""
PACKET_BYTES = 1_500
"""A message with more data than this shows that the link carries full packets."""
KEYS_MAX = 256
"""The most failing keys that are tracked per peer. One is enough to report a stall."""


@dataclass(slots=True)
class _FailingKey:
    advanced_ms: int
    """When the key last made progress, or first failed."""
    failed_ms: int
    failure_count: int = 0
    furthest_offset: int = -1


class _PeerProgress:
    """What has arrived from one reachable peer."""

    def __init__(self, now_ms: int) -> None:
        self.advanced_ms = now_ms
        """When the peer last delivered something, or had nothing to deliver."""
        self.link_proven_ms = now_ms
        """The same, without the small entries that a link with an MTU problem also delivers."""
        self.live_ms = now_ms
        """When the peer was last seen alive or suspect."""
        self.handshake_ms: int | None = None
        """When the link was last opened, to the precision of a sample."""
        self.announced_write: Dot | None = None
        """The peer's latest write, as of its last handshake."""
        self.clock_total = 0
        """The sum of the node clock's counters that the peer's writes could have raised."""
        self.failing: dict[Key, _FailingKey] = {}


class StallDetector:
    def __init__(self, bandwidth_to: Callable[[Address], BandwidthLimit | None]) -> None:
        self._bandwidth_to = bandwidth_to
        self._peers: dict[Address, _PeerProgress] = {}
        self._sampled_ms = 0
        self._retried_ms = -RETRY_MS
        """When a link or an exchange was last opened."""
        self._sessions: deque[int] = deque(maxlen=SESSIONS_MAX)
        self._missing_bytes: dict[VersionId, int] = {}
        self._missing_since_ms: dict[Dot, int] = {}
        """When each missing write was first noticed. A gap is represented by its last write."""
        self.stalls: dict[Address, Stall] = {}
        """The stalls as of the last sample."""

    @property
    def has_missing_writes(self) -> bool:
        return bool(self._missing_since_ms)

    def on_hello(self, sender: Address, last_write: Dot) -> None:
        if (progress := self._peers.get(sender)) is not None:
            progress.handshake_ms = self._retried_ms = self._sampled_ms
            progress.announced_write = last_write if last_write.counter else None

    def on_exchange_message(self, session: int) -> None:
        """Record a message of an exchange that both sides have accepted."""
        if session not in self._sessions:
            self._sessions.append(session)
            self._retried_ms = self._sampled_ms

    def on_chunk(self, sender: Address, chunk: Chunk, now_ms: int) -> None:
        if chunk.data:
            for progress in self._peers.values():  # any peer may deliver the key
                failing = progress.failing.get(chunk.key)
                if failing is not None and chunk.offset > failing.furthest_offset:
                    failing.furthest_offset = chunk.offset
                    failing.advanced_ms, failing.failure_count = now_ms, 0
        elif sender in self._peers:
            keys = self._peers[sender].failing
            if chunk.key in keys or len(keys) < KEYS_MAX:
                failing = keys.setdefault(chunk.key, _FailingKey(now_ms, now_ms))
                # One failed transfer has an empty chunk for each request in flight, so bursts count once.
                if not failing.failure_count or now_ms - failing.failed_ms >= 1_000:
                    failing.failed_ms = now_ms
                    failing.failure_count += 1

    def on_merged(self, sender: Address, updates: Collection[tuple[Key, int]], now_ms: int) -> None:
        if sender in self._peers:
            self._peers[sender].advanced_ms = now_ms
        for progress in self._peers.values():
            if progress.failing:
                for key, _ in updates:
                    progress.failing.pop(key, None)

    def record_new_writes(self, sender: Address, size: int, now_ms: int) -> None:
        """Record the size of a message with timely writes. It matters only while ``has_missing_writes``."""
        if size > PACKET_BYTES and sender in self._peers:
            self._peers[sender].link_proven_ms = now_ms

    def record_catch_up(self, size: int, now_ms: int) -> None:
        """Record that missed entries are arriving. Any peer may have them, so all others can wait."""
        for progress in self._peers.values():
            progress.advanced_ms = now_ms
            if size > PACKET_BYTES:
                progress.link_proven_ms = now_ms

    def sample_transfers(self, missing_bytes: dict[VersionId, int], now_ms: int) -> None:
        """Record progress if a transfer lacks fewer bytes than before. Duplicate chunks do not count."""
        if any(size < self._missing_bytes.get(version, 0) for version, size in missing_bytes.items()):
            self.record_catch_up(CHUNK_BYTES, now_ms)
        self._missing_bytes = missing_bytes

    def record_synced(self, peer: Address, at_ms: int) -> None:
        """Record that this node has everything that ``peer`` had at ``at_ms``.

        In a large cluster, exchanges with any one peer are rare. This one therefore stands in for the other
        peers, except those whose link has just been reopened.
        """
        for address, other in self._peers.items():
            is_link_stable = other.handshake_ms is None or at_ms - other.handshake_ms >= HEARD_MS
            if address == peer or is_link_stable:
                other.link_proven_ms = max(other.link_proven_ms, at_ms)
        if (progress := self._peers.get(peer)) is not None:
            progress.advanced_ms = max(progress.advanced_ms, at_ms)
            progress.failing = {key: f for key, f in progress.failing.items() if f.advanced_ms > at_ms}

    def sample(
        self,
        peers: Collection[TrackedMember],
        *,
        root: int,
        is_ahead: Callable[[Member], bool],
        clock: NodeClock,
        is_own_writer: Callable[[ReplicaId], bool],
        now_ms: int,
    ) -> None:
        """Update ``stalls``, given the live and down peers and this node's Merkle root and node clock."""
        self._sampled_ms = now_ms
        reachable = self._sample_reachable(peers, now_ms)
        self._missing_since_ms = {
            dot: self._missing_since_ms.get(dot, now_ms)
            for dot in self._missing_writes(clock)
            if not is_own_writer(dot.writer)
        }
        is_retrying = now_ms - self._retried_ms < RETRY_MS
        missing_since_ms = min(self._missing_since_ms.values(), default=now_ms) if is_retrying else now_ms
        # A peer's writes may come through another node, such as a gateway, which the node clock reveals. A
        # writer ID that is no member's replica ID (it was renewed, or is temporary) could be any peer's.
        known = {peer.member.replica for peer in peers if peer.is_live or peer.address in reachable}
        unattributed = sum(
            clock.max_counter(writer)
            for writer in clock.ranges
            if writer not in known and not is_own_writer(writer)
        )
        allowance_ms = self._throttling_allowance_ms()
        stalls = {}
        for address, member in reachable.items():
            progress = self._peers[address]
            clock_total = unattributed + clock.max_counter(member.replica)
            # Once stalled, the data is still missing when the peer's clients stop writing.
            may_have_more = member.root != root and member.is_healthy
            is_owed = may_have_more and (address in self.stalls or is_ahead(member))
            if not is_owed or clock_total != progress.clock_total:
                progress.advanced_ms, progress.clock_total = now_ms, clock_total
            progress.link_proven_ms = max(
                progress.link_proven_ms, missing_since_ms if may_have_more else now_ms
            )
            if (stall := _find_stall(member, progress, allowance_ms, now_ms)) is not None:
                stalls[address] = stall
        self.stalls = stalls

    def _sample_reachable(self, peers: Collection[TrackedMember], now_ms: int) -> dict[Address, Member]:
        """Return the reachable peers, and forget the progress of all others."""
        previous, self._peers = self._peers, {}
        reachable = {}
        # If two members share an address, the live one has replaced the other.
        for peer in sorted(peers, key=lambda peer: peer.is_live):
            progress = previous.get(peer.address)
            if peer.is_live:
                progress = progress or _PeerProgress(now_ms)
                progress.live_ms = now_ms
            if progress is None or peer.heard_ms is None:
                continue
            if now_ms - min(peer.heard_ms, progress.live_ms) < HEARD_MS:
                reachable[peer.address], self._peers[peer.address] = peer.member, progress
        return reachable

    def _missing_writes(self, clock: NodeClock) -> Iterator[Dot]:
        for writer, ranges in clock.ranges.items():
            for first, _ in ranges:
                if first != 1 and not is_restart_counter(first):
                    yield Dot(writer, first - 1)
        for progress in self._peers.values():
            if progress.announced_write is not None and not clock.covers(progress.announced_write):
                yield progress.announced_write

    def _throttling_allowance_ms(self) -> int:
        """Return how long the lowest bandwidth limit may hold back data: the time of two chunks."""
        rates = [limit.bytes_per_s for limit in map(self._bandwidth_to, self._peers) if limit is not None]
        return 2 * CHUNK_BYTES * 1_000 // min(rates) if rates else 0


def _find_stall(member: Member, progress: _PeerProgress, allowance_ms: int, now_ms: int) -> Stall | None:
    """Return the peer's stall, if any. Keys that it has stopped offering are forgotten."""
    silent_ms = SILENT_MS + allowance_ms
    progress.failing = {key: f for key, f in progress.failing.items() if now_ms - f.failed_ms < silent_ms}
    for key, failing in progress.failing.items():
        has_kept_failing = failing.failed_ms - failing.advanced_ms >= OVERWRITTEN_MS + allowance_ms
        if has_kept_failing and failing.failure_count >= FAILURES_MIN:
            return Stall(
                member.replica, member.name, StallCause.OVERWRITTEN, now_ms - failing.advanced_ms, key
            )
    stalled_ms = now_ms - min(progress.advanced_ms, progress.link_proven_ms)
    if stalled_ms >= silent_ms:
        return Stall(member.replica, member.name, StallCause.SILENT, stalled_ms)
    return None
