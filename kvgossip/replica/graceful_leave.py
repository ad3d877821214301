"""Graceful leave: a node hands its data over to the remaining peers, then announces its departure.

The data directory may be deleted afterward. This *handover* therefore covers every write that the node has
committed when the leave begins, whichever node made it, and any of its own writes that commit later. It asks
live peers for their node clocks, and runs anti-entropy until those clocks together cover the writes. A peer
that is also leaving says so and does not count. A peer that starts to leave after responding must hand the
same writes over in turn, so some node is always responsible for each write.

For example, A leaves with writes 1 to 10. B reports 1 to 8, and C is leaving too. A syncs with B, asks again,
and leaves once B reports all ten. If the timeout expires first, ``LeaveResult`` counts two writes as
unreplicated.

The node's clients may move to any peer, and should find their writes there. The node therefore also waits
until each live peer that accepts clients has the writes that were made here.

The *staying members* are those that have not left and are not known to be leaving. They include members that
are down, because a crashed node may return, but only the live ones are queried. The *targets* of the handover
are the staying members' addresses, or the seeds if no member is known.
"""

from dataclasses import dataclass, field

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import STOPPING, Member
from kvgossip.replica.component import Component
from kvgossip.replica.gossip.disseminator import Disseminator
from kvgossip.replica.interface.effects import Done, EffectQueue, Now
from kvgossip.replica.interface.results import LeaveResult, Ticket
from kvgossip.replica.membership.peer_registry import PeerRegistry
from kvgossip.replica.repair.anti_entropy import AntiEntropy
from kvgossip.replica.repair.clock_polls import ClockPoll, ClockPolls, ClockReport
from kvgossip.replica.repair.clock_swap import PeerClocks
from kvgossip.replica.writes.group_commit import GroupCommit

LEAVE_TIMEOUT_MS = 5_000
"""The maximum time to wait for a remaining peer to confirm this node's writes."""
GRACE_MS = 1_000
"""The shorter wait that applies if no peer is likely to respond."""
SILENT_PEER_MS = 2_000
"""How long a live peer that does not respond is waited for, if other peers have the writes."""
RETRY_MS_MIN, RETRY_MS_MAX = 5, 250
"""The delay between two rounds of requests doubles from the first value up to the second."""
PEERS_PER_ROUND = 4
"""How many peers are queried per round, in rotation.

The first peer that responded is queried in every round as well, so that its progress is seen at once.
"""
GOSSIP_ROUNDS = 2
"""For this many rounds, gossip may deliver the writes before anti-entropy starts."""

type _InstanceId = tuple[ReplicaId, Generation]
"""One run of a peer's process."""
_EMPTY_CLOCK = NodeClock()


@dataclass(slots=True)
class _LeaveState:
    ticket: Ticket
    poll: ClockPoll
    to_hand_over: NodeClock
    """The writes that the staying peers must have between them before this node leaves."""
    started_ms: int
    deadline_ms: int
    retry_at_ms: int
    up_at_start: set[Address]
    """The members that were alive or suspect when the leave began. Their silence may be temporary."""
    round_count: int = 0
    peer_clocks: dict[_InstanceId, NodeClock] = field(default_factory=dict)
    """The node clocks of the peers that are staying, in the order of their first responses."""
    leaving: set[_InstanceId] = field(default_factory=set)
    """The peers that responded that they are leaving too."""
    send_failed: set[Address] = field(default_factory=set)
    """The addresses to which a send has failed during the leave."""

    def responders_among(self, members: list[Member]) -> list[Member]:
        """Return the members that have reported a clock, in the order of their first responses."""
        by_instance = {_instance_id(member): member for member in members}
        return [by_instance[instance] for instance in self.peer_clocks if instance in by_instance]

    def schedule_next_round(self, now_ms: int) -> None:
        doublings = min(self.round_count, 8)  # enough to reach ``RETRY_MS_MAX``
        self.retry_at_ms = now_ms + min(RETRY_MS_MIN * 2**doublings, RETRY_MS_MAX)
        self.round_count += 1

    def have_all_stayed_down(self, targets: list[Address]) -> bool:
        """Return True if every target was down when the leave began, and a send to each has failed since."""
        return self.up_at_start.isdisjoint(targets) and self.send_failed.issuperset(targets)


class GracefulLeave(Component):
    """Each ``begin`` results in one ``Done`` effect."""

    def __init__(
        self,
        peers: PeerRegistry,
        group_commit: GroupCommit,
        *,
        disseminator: Disseminator,
        exchanges: AntiEntropy,
        polls: ClockPolls,
        effects: EffectQueue,
    ) -> None:
        self._peers = peers
        self._table = peers.membership.table
        self._group_commit = group_commit
        self._disseminator = disseminator
        self._exchanges = exchanges
        self._polls = polls
        self._effects = effects
        self.estimate = HandoverEstimate(peers, group_commit, exchanges.scheduler.peer_clocks)
        self._leave: _LeaveState | None = None

    def has_work(self) -> bool:
        return self._leave is not None

    def begin(self, ticket: Ticket, now_ms: int, timeout_ms: int) -> None:
        """Start the handover: gossip pending writes now, and try to reconnect if no peer is live."""
        up_at_start = {peer.member.peer for peer in self._table.known() if peer.claim.is_present}
        leave = _LeaveState(
            ticket,
            self._polls.open_for_leave(now_ms, self._handle_report),
            to_hand_over=self._group_commit.committed_clock,
            started_ms=now_ms,
            deadline_ms=now_ms + timeout_ms,
            retry_at_ms=now_ms,
            up_at_start=up_at_start,
        )
        self._leave = leave
        self._disseminator.flush_now(now_ms)
        if not self._table.has_live:
            for address in self._handover_targets(leave):
                self._peers.handshake.send_hello(address)

    def _handle_report(self, report: ClockReport, _now_ms: int) -> None:
        """Record a peer's node clock, or that it is leaving too."""
        leave = self._leave
        assert leave is not None
        instance = report.replica, report.generation
        if not report.stays:
            leave.leaving.add(instance)
            return
        # A clock that is too large for a frame is omitted. Use the clock from anti-entropy instead.
        clock = (
            self._exchanges.scheduler.peer_clocks.get(report.address)
            if report.clock is None
            else report.clock
        )
        # Peers that keep restarting must not grow the dictionary beyond the size of the cluster.
        if instance in leave.peer_clocks or len(leave.peer_clocks) < len(self._table.peers):
            leave.peer_clocks[instance] = clock.join(leave.peer_clocks.get(instance, _EMPTY_CLOCK))

    def handle_send_failed(self, to: Address) -> None:
        if self._leave is not None:
            self._leave.send_failed.add(to)

    def react(self, now: Now) -> None:
        """Announce the leave if the handover is finished. Otherwise repeat the requests when due."""
        now_ms = now.monotonic_ms
        leave = self._leave
        if leave is None:
            return
        self._add_own_writes(leave)
        targets = self._handover_targets(leave)
        confirmed = self._confirmed_clock(leave)
        if confirmed is not None:
            unreplicated_count = leave.to_hand_over.count_beyond(confirmed)
        else:
            unreplicated_count = self.estimate.count_pessimistically(leave.to_hand_over, targets)
        is_finished = self._is_finished(
            leave,
            targets,
            has_response=confirmed is not None,
            is_replicated=unreplicated_count == 0,
            now_ms=now_ms,
        )
        lagging = self._find_lagging(leave, now_ms) if is_finished and confirmed is not None else []
        if (is_finished and not lagging) or now_ms >= leave.deadline_ms:
            self._announce_departure(leave, targets, unreplicated_count)
        elif now_ms >= leave.retry_at_ms and lagging:
            self._run_round_for_lagging(leave, lagging, now_ms)
        elif now_ms >= leave.retry_at_ms:
            self._run_round(leave, now_ms)

    def next_deadline_ms(self) -> int | None:
        return None if self._leave is None else min(self._leave.retry_at_ms, self._leave.deadline_ms)

    def check_invariants(self) -> None:
        assert self._leave is None or not self._polls.is_staying, "a leaving node reports that it is staying"

    # -- the steps of the handover

    def _is_finished(
        self,
        leave: _LeaveState,
        targets: list[Address],
        *,
        has_response: bool,
        is_replicated: bool,
        now_ms: int,
    ) -> bool:
        """Return True if the writes are handed over, or if waiting for the timeout is pointless.

        The first case that applies decides:

        1. The whole cluster is stopping. Wait up to ``GRACE_MS`` for gossip to deliver the latest writes.
        2. A staying member has responded (the normal case), or this node has no writes. Leave once all writes
           are replicated.
        3. No staying member responds. Allow ``GRACE_MS`` for one to come back. Then leave if earlier
           exchanges show that the writes are replicated, or if all members have been down throughout.
        4. Only seeds are known. Leave once a send to each has failed. The grace period is only for members.
        """
        is_grace_over = now_ms >= leave.started_ms + GRACE_MS
        if not targets:  # 1: the whole cluster is stopping
            is_gossiping = self._table.has_live and self._disseminator.unreplicated_count > 0
            return is_grace_over or not is_gossiping
        if has_response or not leave.to_hand_over.ranges:  # 2: a response, or nothing to hand over
            return is_replicated
        if self.estimate.knows_members():  # 3: the staying members are silent
            return is_grace_over and (is_replicated or leave.have_all_stayed_down(targets))
        return leave.have_all_stayed_down(targets)  # 4: only seeds are known

    def _announce_departure(
        self, leave: _LeaveState, targets: list[Address], unreplicated_count: int
    ) -> None:
        notified_count = len(self._peers.membership.live_addresses())
        self._peers.membership.leave()
        is_alone = bool(targets) and leave.have_all_stayed_down(targets) and not self.estimate.knows_members()
        self._effects.add(Done(leave.ticket, LeaveResult(notified_count, unreplicated_count, is_alone)))
        self._polls.close(leave.poll)
        self._leave = None

    def _add_own_writes(self, leave: _LeaveState) -> None:
        """Include local writes that a slow disk committed after the leave began."""
        writer = self._group_commit.writer.id
        own_ranges = self._group_commit.committed_clock.ranges.get(writer)
        if own_ranges is not None:
            leave.to_hand_over = leave.to_hand_over.join(NodeClock({writer: own_ranges}))

    def _may_stay(self, leave: _LeaveState, member: Member) -> bool:
        is_leaving = STOPPING in member.health_problems or _instance_id(member) in leave.leaving
        return not is_leaving and member.peer != self._table.local_member.peer

    def _staying_members(self, leave: _LeaveState) -> list[Member]:
        return [peer.member for peer in self._table.expected_members() if self._may_stay(leave, peer.member)]

    def _handover_targets(self, leave: _LeaveState) -> list[Address]:
        if self.estimate.knows_members():
            return [member.peer for member in self._staying_members(leave)]
        return self.estimate.seeds()

    def _confirmed_clock(self, leave: _LeaveState) -> NodeClock | None:
        """Return the union of the clocks that staying peers have reported during the leave, if any."""
        confirmed: NodeClock | None = None
        for member in self._staying_members(leave):
            clock = leave.peer_clocks.get(_instance_id(member))
            if clock is not None:
                confirmed = clock if confirmed is None else confirmed.join(clock)
        return confirmed

    def _find_lagging(self, leave: _LeaveState, now_ms: int) -> list[Member]:
        """Return the members to which clients may move, and that are not known to have this node's writes."""
        writer = self._group_commit.writer.id
        own_ranges = leave.to_hand_over.ranges.get(writer)
        if own_ranges is None:
            return []
        own_writes, lagging = NodeClock({writer: own_ranges}), []
        for member in (peer.member for peer in self._table.live()):
            if not self._may_stay(leave, member) or causes(
                member.health_problems, Reaction.DECLINES_SENTINEL
            ):
                continue
            clock = leave.peer_clocks.get(_instance_id(member))
            if clock is None:
                if now_ms >= leave.started_ms + SILENT_PEER_MS:
                    continue
                clock = self._exchanges.scheduler.peer_clocks.get(member.peer)
            if not clock.includes(own_writes):
                lagging.append(member)
        return lagging

    def _run_round_for_lagging(self, leave: _LeaveState, lagging: list[Member], now_ms: int) -> None:
        self._request_clocks(leave, lagging, now_ms)
        responders = leave.responders_among(lagging)
        if responders and leave.round_count >= GOSSIP_ROUNDS:
            self._request_exchange(responders, leave.round_count, now_ms)
        leave.schedule_next_round(now_ms)

    def _run_round(self, leave: _LeaveState, now_ms: int) -> None:
        """Ask some live staying members for their clocks, sync with one, and schedule the next round."""
        live = [peer.member for peer in self._table.live() if self._may_stay(leave, peer.member)]
        responders = leave.responders_among(live)
        first_responder = responders[:1]
        self._request_clocks(leave, first_responder + _rotating_subset(live, leave.round_count), now_ms)

        if responders and leave.round_count >= GOSSIP_ROUNDS:
            self._request_exchange(responders, leave.round_count, now_ms)
        leave.schedule_next_round(now_ms)

    def _request_clocks(self, leave: _LeaveState, members: list[Member], now_ms: int) -> None:
        for member in {member.peer: member for member in members}.values():  # one request per address
            self._polls.ask(leave.poll, member, now_ms)

    def _request_exchange(self, members: list[Member], round_count: int, now_ms: int) -> None:
        """Run anti-entropy with one of ``members``, ahead of any other exchange."""
        partners = [member.peer for member in members]
        scheduler = self._exchanges.scheduler
        if scheduler.current is None or scheduler.current.peer not in partners:
            scheduler.request_urgently(partners[round_count % len(partners)], now_ms)


class HandoverEstimate:
    """Estimates, without asking any peer, how many writes would be lost if this node disappeared now.

    It uses the node clocks from earlier anti-entropy. They may be old, so a leave relies on them only until a
    peer responds. Suppose that three live peers lack 0, 3 and 8 of this node's writes:

    * The optimistic estimate is 0. That is good enough to start a leave, which will still ask for
      confirmation.
    * The pessimistic estimate is 3. It is used when no peer has confirmed. The first peer may then be gone,
      so 0 would wrongly tell the operator that the data is safe.
    """

    def __init__(self, peers: PeerRegistry, group_commit: GroupCommit, peer_clocks: PeerClocks) -> None:
        self._peers = peers
        self._table = peers.membership.table
        self._group_commit = group_commit
        self._peer_clocks = peer_clocks

    def count_optimistically(self, to_hand_over: NodeClock) -> int:
        """Count the writes in ``to_hand_over`` that the most up-to-date live peer lacks.

        Peers that are stopping do not count. If no live peer remains, use the pessimistic estimate.
        """
        if not self.knows_members():
            # The writes would have to go to the seeds.
            return self.count_pessimistically(to_hand_over, self.seeds())
        staying = [
            peer
            for peer in self._table.expected_members()
            if STOPPING not in peer.member.health_problems
            and peer.member.peer != self._table.local_member.peer
        ]
        clocks = [self._peer_clocks.get(peer.member.peer) for peer in staying if peer.is_live]
        if clocks:
            return min(map(to_hand_over.count_beyond, clocks))
        return self.count_pessimistically(to_hand_over, [peer.member.peer for peer in staying])

    def count_pessimistically(self, to_hand_over: NodeClock, targets: list[Address]) -> int:
        """Estimate the unreplicated writes from the clocks that ``targets`` last reported in anti-entropy.

        The result is 0 only if every target has every write, because an up-to-date target may have left
        unnoticed since its last exchange. Otherwise, assume that the up-to-date targets are gone, and count
        what the best remaining one lacks.
        """
        clocks = self._peer_clocks
        missing_counts = (to_hand_over.count_beyond(clocks.get(address)) for address in targets)
        return min((count for count in missing_counts if count > 0), default=0)

    def count_all_pessimistically(self) -> int:
        """Return the pessimistic estimate for all committed writes and all expected members."""
        members = [peer.member.peer for peer in self._table.expected_members()]
        return self.count_pessimistically(self._group_commit.committed_clock, members)

    def knows_members(self) -> bool:
        """Return True if this node knows any member that is not evictable."""
        # An evictable member is down or gone, and this node has only heard of it from others.
        return not all(peer.is_evictable for peer in self._table.peers.values())

    def seeds(self) -> list[Address]:
        """Return the seeds, except this node and those known to be in another cluster."""
        cluster_check = self._peers.cluster_check
        seeds = cluster_check.seed_discovery.seeds.silent()
        return [seed for seed in seeds if not cluster_check.foreign_nodes.is_at(seed)]


def _rotating_subset(members: list[Member], round_count: int) -> list[Member]:
    """Return the next ``PEERS_PER_ROUND`` members in round-robin order."""
    if len(members) <= PEERS_PER_ROUND:
        return members
    start = round_count * PEERS_PER_ROUND
    return [members[index % len(members)] for index in range(start, start + PEERS_PER_ROUND)]


def _instance_id(member: Member) -> _InstanceId:
    return member.replica, member.generation
