"""Tells a node what it would otherwise learn by probing the members that it does not watch.

Forgetting a member and partial rounds of tombstone GC need to know that a majority has been running, and the
vote on clocks needs everybody's time. One border node of each large zone therefore pings all of its neighbors
in turn, a *roll call*. An ack then carries one ``ZoneSummary`` for each zone that its receiver does not watch
in full, whose size depends only on the number of wrong clocks. The receiver enters it into its own rows, and
so passes it on in its own acks.

A summary never makes a member seem more recently heard than it was: its age counts from the start of the
probe. It is used only if both nodes agree on which members of the zone are live.

Loads are not compared between large zones. They travel one record at a time instead, after a probe.
"""

from collections.abc import Iterator, Sequence
from math import ceil
from statistics import median_low

from kvgossip.config import TIMESTAMP_MS_MAX, Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.replica.clocks.clock_skew import ClockOffsets
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.wire.messages import MEMBER_ITEMS_MAX, MemberNews, MemberRecord, MemberTime, ZoneSummary

ROLL_CALL_PROBES = 10
"""The duration of a roll call, in probe intervals."""
UNKNOWN_MAX = 8
"""A zone is not summarized while more of its members than this have yet to respond."""
_U32_MAX = (1 << 32) - 1


class ZoneSummaries:
    def __init__(self, membership: Membership, offsets: ClockOffsets, tuning: Tuning, outbox: Outbox) -> None:
        self._table = membership.table
        self._failure_detector = membership.failure_detector
        self._offsets = offsets
        self._outbox = outbox
        self._tolerance_ms = tuning.clock_drift_ms_max // 10
        self._to_call: list[ReplicaId] = []
        self._own_sent: dict[str, int] = {}
        """The version of this node's record that each other zone was last sent."""
        self._inner_sent: dict[str, dict[ReplicaId, int]] = {}
        """Likewise for the records of the inner neighbors. The most recently sent is last."""

    # -- liveness and clocks

    def continue_roll_call(self, now_ms: int) -> None:
        """Call this once per probe interval, on one node of a large zone."""
        table = self._table
        for _ in range(ceil(len(table.same_zone) / ROLL_CALL_PROBES)):
            self._to_call = self._to_call or list(table.same_zone.order)
            if (replica := self._to_call.pop()) in table.same_zone:
                self._failure_detector.ping_timed(table.peers[replica], now_ms)

    def summarize_for(self, to: Address, now_ms: int, wall_ms: int) -> tuple[ZoneSummary, ...]:
        """``wall_ms`` is this node's uncorrected wall time."""
        layout = self._table.layout
        peer = layout.large_zones and (layout.near.get(to) or layout.far.get(to))
        if not peer:
            return ()
        zones = {*layout.live, self._table.local_member.zone} if peer.member.is_inner else layout.large_zones
        summaries = (self._summarize(zone, now_ms, wall_ms) for zone in sorted(zones - {peer.member.zone}))
        return tuple(summary for summary in summaries if summary is not None)[:MEMBER_ITEMS_MAX]

    def apply(self, summaries: Sequence[ZoneSummary], asked_ms: int) -> Iterator[tuple[ReplicaId, int]]:
        """Record the news in the response to a probe. Yield those members, with their wall times."""
        for summary in summaries:
            peers = self._table.layout.live.get(summary.zone, ())
            if summary.members_hash != _hash_of([peer.member.replica for peer in peers]):
                continue
            run_ms, unknown = asked_ms - summary.age_ms, set(summary.unknown)
            outliers = {outlier.replica: outlier.wall_ms for outlier in summary.outliers}
            for peer in peers:
                replica, known_ms = peer.member.replica, peer.heard_indirectly_ms
                is_news = known_ms is None or run_ms > known_ms
                if is_news and replica not in unknown and not self._table.watches(peer):
                    peer.record_answer(run_ms)
                    yield replica, outliers.get(replica, summary.wall_ms)

    def _summarize(self, zone: str, now_ms: int, wall_ms: int) -> ZoneSummary | None:
        local = self._table.local_member
        times_ms = {local.replica: wall_ms} if zone == local.zone else {}
        unknown, oldest_ms = [], now_ms
        for peer in self._table.layout.live.get(zone, ()):
            # Only a probe or a summary brings a member's time, so other frames do not count here.
            run_ms, offset_ms = peer.heard_indirectly_ms, self._offsets.estimate_ms(peer.member.replica)
            if run_ms is None or offset_ms is None or not 0 <= wall_ms + offset_ms <= TIMESTAMP_MS_MAX:
                unknown.append(peer.member.replica)
            else:
                times_ms[peer.member.replica], oldest_ms = wall_ms + offset_ms, min(oldest_ms, run_ms)
        if not times_ms or len(unknown) > UNKNOWN_MAX or now_ms - oldest_ms > _U32_MAX:
            return None
        median_ms = median_low(times_ms.values())
        outliers = tuple(
            MemberTime(replica, time_ms)
            for replica, time_ms in times_ms.items()
            if abs(time_ms - median_ms) > self._tolerance_ms
        )
        if len(outliers) > MEMBER_ITEMS_MAX:
            return None
        members_hash = _hash_of([*times_ms, *unknown])
        return ZoneSummary(zone, members_hash, now_ms - oldest_ms, median_ms, outliers, tuple(unknown))

    # -- loads

    def send_loads(self, to: Address, *, with_inner: bool) -> None:
        """After a probe, send this node's record, and optionally an inner neighbor's, if they are new."""
        table, records = self._table, []
        if not table.is_compared_without_loads(to) or not table.watches(peer := table.layout.far[to]):
            return
        if self._own_sent.get(peer.member.zone) != table.local_member.version:
            self._own_sent[peer.member.zone] = table.local_member.version
            records.append(MemberRecord(table.local_member, table.claim))
        if with_inner and (inner := self._take_next_inner(peer.member.zone)) is not None:
            records.append(MemberRecord(inner.member, inner.claim))
        if records:
            self._outbox.send(to, MemberNews(tuple(records), claims=()))

    def discard_unknown(self) -> None:
        layout = self._table.layout
        self._own_sent = {zone: sent for zone, sent in self._own_sent.items() if zone in layout.live}
        self._inner_sent = {zone: sent for zone, sent in self._inner_sent.items() if zone in layout.live}

    def _take_next_inner(self, zone: str) -> TrackedMember | None:
        """Return the changed record that ``zone`` has been waiting for the longest."""
        table = self._table
        neighbors = table.layout.live.get(table.local_member.zone, ())
        inner = {peer.member.replica: peer for peer in neighbors if peer.member.is_inner}
        # Each border node begins elsewhere in the list, so that their rounds interleave.
        unsent = sorted(inner, key=lambda replica: replica ^ table.local_member.replica)
        known = {replica: at for replica, at in self._inner_sent.get(zone, {}).items() if replica in inner}
        sent = self._inner_sent[zone] = {replica: -1 for replica in unsent if replica not in known} | known
        for replica, version in sent.items():
            if version != inner[replica].member.version:
                del sent[replica]
                sent[replica] = inner[replica].member.version
                return inner[replica]
        return None


def _hash_of(replicas: Sequence[ReplicaId]) -> int:
    return sum(replicas) & _U32_MAX
