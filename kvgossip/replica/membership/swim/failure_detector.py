"""The failure detector: probes one member per interval, and declares unresponsive suspects down.

    ping -- no frame within probe_timeout --> ping-req to probe_helpers peers -- no ack --> failed

A probe succeeds on any frame from the target, or on a helper's ack (``indirect_probe.py``). A failed probe
raises no suspicion if the member's heartbeat history is reliable and its phi is below the threshold
(``phi_accrual.py``).

After a heal, the transport reconnects to far peers in turns. While it is *awaiting a link* to a member, a
probe of that member is canceled, and a suspicion starts over. The wait ends if the member misses its turn.
"""

from collections import deque
from collections.abc import Callable, Sequence
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership import peer_selection
from kvgossip.replica.membership.swim.indirect_probe import (
    LARGE_CLUSTER,
    IndirectProber,
    Pinger,
    PingRelay,
    Probe,
)
from kvgossip.replica.membership.swim.member_rows import TrackedMember
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.membership.swim.suspicion import FINAL_PINGS, LocalHealth
from kvgossip.wire.messages import Ack, Nack, Ping, PingReq

NEWCOMER_PROBES = 5
"""With more than ``LARGE_CLUSTER`` members, a never-contacted member gets up to this many probes."""
NEWCOMER_GRACE_WINDOW_MS = 60_000
"""In each such window, a node ignores only as many failed probes as one newcomer is allowed.

Ignoring more would hide dead members for too long.
"""
TIMED_PROBES_MAX = 32
"""The number of recent probes that are kept. On a slow link, an ack arrives several probes later."""
TIMED_PINGS_MAX = 256


class FailureDetector:
    """Probes one member at a time, and acts as a helper for other nodes' probes.

    Acks carry a fingerprint of the member table, so that the prober notices when the tables differ.
    """

    def __init__(
        self,
        table: MemberTable,
        health: LocalHealth,
        *,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        now_ms: int,
    ) -> None:
        self._table = table
        self._health = health
        self._tuning = tuning
        self._outbox = outbox
        self.order = ProbeOrder(table, tuning, rng)
        self._excused_ms: deque[int] = deque(maxlen=NEWCOMER_PROBES - 1)
        """The most recent times at which a newcomer's failed probe was ignored."""
        self._probe: Probe | None = None
        self._rtt_probe: Probe | None = None
        """The last probe, until its ack. Any frame ends a probe, but only the ack measures the RTT."""
        self._recent: dict[int, Probe] = {}
        """The latest probes by their sequence numbers, oldest first."""
        self._timed: dict[int, Probe] = {}
        """Likewise the pings of ``ping_timed``."""
        self._pinger = Pinger(table, tuning, outbox, rng)
        self.relay = PingRelay(table, self._pinger, outbox)
        self._indirect = IndirectProber(table, self._pinger, tuning, outbox, rng)
        self._next_probe_ms = now_ms + rng.randrange(tuning.probe_interval_ms)
        self.is_awaiting_link: Callable[[Address], bool] = lambda address: False
        """Set by the driver."""
        self.sent_count = 0
        self.failed_count = 0

    def find_answered(self, message: Ping | Ack) -> Probe | None:
        """Return the probe to which ``message`` responds, directly or through a helper, if any."""
        if not isinstance(message, Ack):
            return None
        return self._recent.get(message.sequence) or self._timed.get(message.sequence)

    # -- inputs

    def handle_ping(self, sender: Address, ping: Ping) -> None:
        """Send an ack, unless the ping is for another replica that previously had this address."""
        if ping.target == self._table.local_member.replica:
            self._outbox.send(sender, Ack(ping.sequence, self._table.fingerprint_for(sender), wall_ms=0))

    def handle_ack(self, sender: Address, ack: Ack, now_ms: int) -> None:
        if self.relay.try_forward_ack(ack):
            return
        self._indirect.handle_ack(sender, ack.sequence)
        self._measure_round_trip(sender, ack, now_ms)
        answered = self.find_answered(ack)
        if answered is not None and answered.target in self._table.peers:
            answered.is_answered = True
            self._table.peers[answered.target].record_answer(answered.started_ms)
        if self._probe is not None and ack.sequence == self._probe.sequence:
            self._succeed()

    def handle_nack(self, nack: Nack) -> None:
        if self._probe is not None and nack.sequence == self._probe.sequence:
            self._probe.nack_count += 1

    def handle_peer_activity(self, replica: ReplicaId) -> None:
        """Complete the probe of ``replica``, because a frame arrived directly from it."""
        if self._probe is not None and self._probe.target == replica:
            self._succeed()

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """Start the indirect probe immediately if the connection to the target is lost."""
        probe = self._probe
        if probe is not None and probe.address == to and probe.first_round_ms is not None:
            probe.first_round_ms = min(probe.first_round_ms, now_ms)

    def handle_timer(self, now_ms: int) -> ReplicaId | None:
        """Return the member to suspect if the probe has failed."""
        self.relay.send_due_nacks(now_ms)
        suspect = None
        if self._probe is not None:
            suspect = self._advance_probe(self._probe, now_ms)
        if self._probe is None and now_ms >= self._next_probe_ms:
            self._start_probe(now_ms)
        return suspect

    def ping_now(self, target: TrackedMember) -> None:
        """Ping a member outside the probe schedule. Any frame from it counts as a response.

        A suspect is also pinged through a bridge, because it may be alive but out of this node's reach. If
        the bridge knows that the suspect has refuted the suspicion, the table fingerprint in the bridge's ack
        differs from the local one. That starts a sync of the tables, which brings the refutation here.
        """
        sequence = self._pinger.ping(target)
        if target.suspicion is not None:
            bridges = self._indirect.live_bridges(excluded=[target.address])
            if bridges:
                self._outbox.send(bridges[0], PingReq(sequence, target.member.replica))

    def ping_timed(self, target: TrackedMember, now_ms: int, helpers: Sequence[Address] = ()) -> Probe:
        """Ping a member, or have ``helpers`` do so. The response is timed, but silence has no consequence."""
        sequence = self._pinger.next_sequence() if helpers else self._pinger.ping(target)
        for helper in helpers:
            self._outbox.send(helper, PingReq(sequence, target.member.replica))
        probe = Probe(sequence, target.member.replica, target.address, now_ms, now_ms, first_round_ms=None)
        self._timed[sequence] = probe
        if len(self._timed) > TIMED_PINGS_MAX:
            del self._timed[next(iter(self._timed))]
        return probe

    def handle_local_stall(self) -> None:
        """Cancel all probes after a local stall, because the missing responses prove nothing."""
        self._probe = self._rtt_probe = None
        self.relay.cancel_all()

    def next_deadline_ms(self) -> int:
        probe_ms = self._next_probe_ms if self._probe is None else self._probe.next_step_ms()
        suspicions_ms = [suspicion.next_step_ms for suspicion in self._table.suspects.values()]
        return min([probe_ms, *self.relay.deadlines_ms(), *suspicions_ms])

    # -- the probe

    def _start_probe(self, now_ms: int) -> None:
        interval_ms = self._tuning.probe_interval_ms * self._health.multiplier
        self._next_probe_ms = now_ms + interval_ms
        target = self.order.next_target(now_ms)
        if target is None:
            return
        timeout_ms = self._pinger.timeout_ms(target) * self._health.multiplier
        sequence = self._pinger.ping(target)
        self._probe = self._rtt_probe = Probe(
            sequence,
            target.member.replica,
            target.address,
            started_ms=now_ms,
            first_round_ms=now_ms + timeout_ms,
            deadline_ms=now_ms + max(interval_ms, 2 * timeout_ms),
        )
        self._recent[sequence] = self._probe
        if len(self._recent) > TIMED_PROBES_MAX:
            del self._recent[next(iter(self._recent))]
        self.sent_count += 1

    def _advance_probe(self, probe: Probe, now_ms: int) -> ReplicaId | None:
        """Take the steps that are due. If the probe has failed, return the member to suspect, if any."""
        if self.is_awaiting_link(probe.address):
            self._probe = None
            return None
        if probe.first_round_ms is not None and now_ms >= probe.first_round_ms:
            probe.first_round_ms = None
            self._indirect.run_first_round(probe)
            self._plan_second_round(probe, now_ms)
        if probe.second_round_ms is not None and now_ms >= probe.second_round_ms:
            probe.second_round_ms = None
            self._indirect.run_second_round(probe, now_ms)
        if now_ms < probe.deadline_ms:
            return None
        self._probe = None
        return self._handle_probe_failure(probe, now_ms)

    def _plan_second_round(self, probe: Probe, now_ms: int) -> None:
        """Plan to ask further helpers, if members other than this node and the target remain."""
        helpers = probe.helpers
        if helpers and len(helpers) < self._table.present_count - 2:
            # The helpers send their nacks after one timeout. Allow another eighth for them to arrive.
            nacked_ms = now_ms + self._tuning.probe_timeout_ms * 9 // 8
            probe.second_round_ms = min(nacked_ms, probe.deadline_ms)

    def _handle_probe_failure(self, probe: Probe, now_ms: int) -> ReplicaId | None:
        """Return the member to suspect, or None if it is gone, gets another probe, or has a low phi."""
        self.failed_count += 1
        # Every helper must send an ack or a nack. If none did, this node itself may be unhealthy.
        if probe.were_helpers_silent:
            self._health.record_failure()
        target = self._table.peers.get(probe.target)
        if target is None or not target.claim.is_present:
            return None
        if self._try_excuse_newcomer(target, now_ms):
            self.order.add_urgent(probe.target)  # probe it again
            return None
        if self._is_silence_normal(target, now_ms):
            return None
        return probe.target

    def _try_excuse_newcomer(self, target: TrackedMember, now_ms: int) -> bool:
        """Return True, and use up one allowance, if a failed probe of ``target`` is to be ignored.

        A *newcomer* has never sent a frame to this node, and no other node suspects it. In a large cluster,
        it has to open dozens of connections at once, and responds slowly. A suspicion would be gossiped to
        all members and cause even more connections.
        """
        is_newcomer = target.heard_ms is None and target.suspicion is None
        excused_ms = self._excused_ms
        is_used_up = (
            len(excused_ms) == excused_ms.maxlen and now_ms < excused_ms[0] + NEWCOMER_GRACE_WINDOW_MS
        )
        if not is_newcomer or self._table.present_count <= LARGE_CLUSTER or is_used_up:
            return False
        excused_ms.append(now_ms)
        return True

    def _is_silence_normal(self, target: TrackedMember, now_ms: int) -> bool:
        heartbeats, tuning = target.phi, self._tuning
        return heartbeats.is_reliable(tuning) and heartbeats.phi(now_ms, tuning) < tuning.phi_threshold

    def _measure_round_trip(self, sender: Address, ack: Ack, now_ms: int) -> None:
        """Record the RTT if ``ack`` comes directly from the target of the last probe."""
        probe = self._rtt_probe
        if probe is None or ack.sequence != probe.sequence or sender != probe.address:
            return
        self._rtt_probe = None
        target = self._table.peers.get(probe.target)
        if target is not None:
            target.round_trip_ms = now_ms - probe.started_ms

    def _succeed(self) -> None:
        self._probe = None
        self._health.record_success()

    # -- from suspect to down

    def expire_suspicions(self, now_ms: int) -> None:
        """Declare a suspect down when its suspicion timeout has expired.

        On a lossy network, a healthy member's refutation may not arrive in time. The suspect therefore gets a
        series of direct *final pings* around the deadline, half a probe timeout apart:

            ping  1  2  3  4  5  6  7  8  9  10 11 12    down
                                          ^ deadline

        If any frame has arrived from the suspect since the suspicion began, its timeout starts over instead.
        A suspect that this node does not watch is down only once a node that does has said so.
        """
        for replica, suspicion in list(self._table.suspects.items()):
            if now_ms < suspicion.next_step_ms:
                continue
            peer = self._table.peers[replica]
            if peer.heard_ms is not None and peer.heard_ms >= suspicion.started_ms:
                self._table.restart_suspicion(replica, now_ms)
            elif not self._table.watches(peer):
                if suspicion.has_verdict and now_ms >= suspicion.deadline_ms:
                    self._table.declare(replica, MemberState.DOWN)
                else:
                    suspicion.next_step_ms = now_ms + self._tuning.probe_timeout_ms
            elif self.is_awaiting_link(peer.address):
                self.ping_now(peer)  # this also brings its turn forward
                self._table.restart_suspicion(replica, now_ms)
            elif suspicion.final_ping_count < FINAL_PINGS:
                suspicion.record_final_ping(now_ms)
                self.ping_now(peer)
            else:
                self._table.declare(replica, MemberState.DOWN)


# -- whom to probe


RING_SIZE = 1 << 64
"""The number of possible replica IDs."""


class ProbeOrder:
    """Chooses the present member to probe next.

    The target alternates between this node's successor on the ring of replica IDs and the next member of a
    shuffled list (SWIM, section 4.3). Each member is therefore probed about every second interval by its
    predecessor, which thus builds up a heartbeat history for it. Every other node probes the member within
    two passes through its own list. The load is spread evenly, so no node becomes a hub. With random probes
    alone, a dead member of a large cluster would go unprobed for four intervals in 2% of cases. Members of
    other zones have a separate list, which gets ``CROSS_ZONE_SHARE`` of the probes. Such a probe takes the
    place of whichever turn was due.

    A member is probed out of turn in three cases:

    * It has been silent for unusually long (a high phi).
    * A failed probe is repeated, or the vote on clocks lacks its time (``add_urgent``).
    * Another node suspects it (``prioritize``).
    """

    def __init__(self, table: MemberTable, tuning: Tuning, rng: Random) -> None:
        self._table = table
        self._tuning = tuning
        self._rng = rng
        self._same_zone_order: list[ReplicaId] = []
        self._other_zone_order: list[ReplicaId] = []
        self._is_successor_turn = False
        """Flips at the start of each turn."""
        self._is_zone_turn = False
        self._cross_zone_credit = rng.random()
        """Grows by ``CROSS_ZONE_SHARE`` per probe. When it reaches 1, another zone is probed."""
        self._urgent: dict[ReplicaId, None] = {}
        """An ordered set of the members to probe out of turn."""

    def add_urgent(self, replica: ReplicaId) -> None:
        self._urgent[replica] = None

    def prioritize(self, replica: ReplicaId) -> None:
        """Call ``add_urgent`` for a suspect, with a probability so low that only a few nodes do."""
        # On average, twice as many nodes as take part in one probe: the prober and its indirect helpers.
        verifier_count = 2 * (self._tuning.probe_helpers + 1)
        table, watcher_count = self._table, self._table.present_count
        if table.layout.large_zones and replica in table.other_zone:
            # Few nodes watch that zone, and it counts as up until they have suspected all of its border.
            for peer in table.layout.borders.get(table.peers[replica].member.zone, ()):
                if peer.suspicion is None or table.local_member.replica not in peer.suspicion.accusers:
                    self.add_urgent(peer.member.replica)
            return
        if table.layout.large_zones:
            watcher_count = len(table.same_zone)
        probability = verifier_count / max(watcher_count, 1)
        if self._rng.random() < probability:
            self.add_urgent(replica)

    def next_target(self, now_ms: int) -> TrackedMember | None:
        return (
            self._pop_urgent() or self._next_for_zone() or self._most_overdue(now_ms) or self._next_in_turn()
        )

    def _next_for_zone(self) -> TrackedMember | None:
        """Give every second turn to other zones, if this node probes them on behalf of a large zone."""
        local = self._table.local_member
        is_large_border = local.zone in self._table.layout.large_zones and not local.is_inner
        self._is_zone_turn = is_large_border and not self._is_zone_turn
        return self._next_round_robin(is_other_zone=True) if self._is_zone_turn else None

    def _pop_urgent(self) -> TrackedMember | None:
        while self._urgent:
            replica = next(iter(self._urgent))
            del self._urgent[replica]
            peer = self._table.peers.get(replica)
            if peer is not None and peer.claim.is_present and self._table.watches(peer):
                return peer
        return None

    def _next_in_turn(self) -> TrackedMember | None:
        if self._table.watched_in_other_zones():
            self._cross_zone_credit += self._cross_zone_share()
        is_other_zone = self._cross_zone_credit >= 1
        if is_other_zone:
            self._cross_zone_credit -= 1
        self._is_successor_turn = not self._is_successor_turn
        if self._is_successor_turn and not is_other_zone:
            successor = self._successor()
            if successor is not None:
                return successor
        target = self._next_round_robin(is_other_zone=is_other_zone)
        if target is None:
            target = self._next_round_robin(is_other_zone=not is_other_zone)
        return target

    def _cross_zone_share(self) -> float:
        """Return the share of probes that go to other zones.

        It is at least half while a member of another zone is suspected, because that zone may be partitioned.
        """
        if self._table.local_member.zone in self._table.layout.large_zones:
            return 0  # they have turns of their own
        suspects = (self._table.peers[replica] for replica in self._table.suspects)
        if any(map(self._table.is_in_other_zone, suspects)):
            return 0.5
        return peer_selection.CROSS_ZONE_SHARE

    def _successor(self) -> TrackedMember | None:
        """Return the live member with the next replica ID on the ring, preferring the local zone.

        Every member is thus the successor of one other member.
        """
        local_member, table = self._table.local_member, self._table
        pool = table.same_zone.order or table.watched_in_other_zones()  # lists of the live members' IDs
        if not pool:
            return None

        def clockwise_distance(replica: ReplicaId) -> int:
            return (replica - local_member.replica) % RING_SIZE

        return table.peers[min(pool, key=clockwise_distance)]

    def _next_round_robin(self, *, is_other_zone: bool) -> TrackedMember | None:
        def is_eligible(peer: TrackedMember) -> bool:
            is_wanted = peer.claim.is_present and self._table.is_in_other_zone(peer) == is_other_zone
            return is_wanted and self._table.watches(peer)

        order = self._other_zone_order if is_other_zone else self._same_zone_order
        # If the list runs out, refill and reshuffle it, and try once more.
        for _ in range(2):
            while order:
                peer = self._table.peers.get(order.pop())
                if peer is not None and is_eligible(peer):
                    return peer
            order += [replica for replica, peer in self._table.peers.items() if is_eligible(peer)]
            self._rng.shuffle(order)
        return None

    def _most_overdue(self, now_ms: int) -> TrackedMember | None:
        """Return the unsuspected member with the highest phi above the threshold, if any."""
        # Even the successor is probed only every second interval, so a shorter silence is normal.
        overdue_ms = now_ms - 2 * self._tuning.probe_interval_ms
        most_overdue: TrackedMember | None = None
        highest_phi = 0.0
        for peer in self._table.peers.values():
            if peer.heard_ms is None or peer.heard_ms > overdue_ms or not peer.claim.is_present:
                continue
            if peer.suspicion is None and peer.phi.is_reliable(self._tuning) and self._table.watches(peer):
                phi = peer.phi.phi(now_ms, self._tuning)
                if phi >= self._tuning.phi_threshold and (most_overdue is None or phi > highest_phi):
                    most_overdue, highest_phi = peer, phi
        return most_overdue
