"""The probe of SWIM: ping a member, ask others to ping it, and blame it only if all of that was in vain.

There is one probe in each interval. Its target is in turns the successor in the ring of replica ids, and the
next member of a shuffled list (Das, Gupta, Motivala 2002, section 4.3). So each member is probed in every
other interval by one node that knows its rhythm, and by every other node at random times, within two passes
of its list. No node becomes a hub. (With random probes alone, a dead member of a large cluster would not be
probed for four intervals in one of fifty cases.) Members of other zones have a list of their own, and
``cross_zone_share`` of the turns.

Two kinds of member are probed before their turn: one that is late by its own history (phi), and one that
another node suspects. In the second case each node decides at random, so that only a few of all nodes check
it themselves.

    ping -- no frame within probe_timeout --> ping-req to probe_helpers others -- none by the end --> failed

Proof of life is any frame from the target itself, or a helper's ack. A helper that hears nothing answers with
a nack. So the asking node knows whether the target is silent or it is deaf itself (Lifeguard 2017, IV.A). A
failed probe blames nobody if the member's history is long enough and says that it is not late yet.

Random helpers are of little use without a full mesh, so a second round follows (``bridges.py``).

In a large cluster a newcomer has to open dozens of links at once, and answers late. A suspicion of it would
be news for all, and cost more links. So there a member that this node has never heard is probed several
times before it is blamed. Whoever has heard it, or a suspicion of it, still blames it at once.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.bridges import Bridges
from kvgossip.protocol.swim.local_health import LocalHealth
from kvgossip.protocol.swim.member_table import MemberTable, TrackedMember, claim_about
from kvgossip.wire.messages import Ack, MemberNews, Nack, Ping, PingReq

RELAYED_MAX = 64
"""Pings that this node does for others at a time."""
LARGE_CLUSTER = 33
NEWCOMER_PROBES = 5
"""Among more than ``LARGE_CLUSTER`` members, one that was never heard gets up to this many probes."""
NEWCOMER_GRACE_WINDOW_MS = 60_000
"""The time in which a node excuses the probes of one newcomer. More would hide dead members for long."""
SEQUENCE_MASK = (1 << 32) - 1
REPLICA_MASK = (1 << 64) - 1

ChooseHelpers = Callable[[int, ReplicaId], Sequence[TrackedMember]]
"""At most this many live members, other than the given one."""


@dataclass(slots=True)
class Probe:
    """The probe that is under way."""

    sequence: int
    target: ReplicaId
    address: Address
    started_ms: int
    indirect_ms: int
    """When to ask helpers."""
    deadline_ms: int
    helpers: tuple[Address, ...] = ()
    nack_count: int = 0
    second_round_ms: int | None = None
    """When to ask further helpers; None if there are none, or they have been asked."""


@dataclass(frozen=True, slots=True)
class _RelayedPing:
    """A ping on behalf of another node."""

    requester: Address
    sequence: int
    target: ReplicaId
    nack_ms: int


class FailureDetector:
    """Who is asked for a sign of life, and what came of it."""

    def __init__(
        self,
        table: MemberTable,
        health: LocalHealth,
        *,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        choose_helpers: ChooseHelpers,
        now_ms: int,
    ) -> None:
        self._table = table
        self._health = health
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._choose_helpers = choose_helpers
        self._bridges = Bridges(table, tuning)
        self._same_zone_order: list[ReplicaId] = []
        self._other_zone_order: list[ReplicaId] = []
        self._is_successor_turn = False
        """True if the last turn was the successor's."""
        self._cross_zone_credit = rng.random()
        """Grows by ``cross_zone_share`` a turn; at 1 it is the turn of another zone."""
        self._urgent: dict[ReplicaId, None] = {}
        self._ignored_failures_ms: deque[int] = deque(maxlen=NEWCOMER_PROBES - 1)
        """When this node last excused failed probes of newcomers."""
        self._probe: Probe | None = None
        self._rtt_probe: Probe | None = None
        """The last probe, until its ack comes: any frame ends a probe, only the ack gives a round trip."""
        self._relayed: dict[int, _RelayedPing] = {}
        self._sequence = rng.getrandbits(31)
        self._next_probe_ms = now_ms + rng.randrange(tuning.probe_interval_ms)
        self.sent_count = 0
        self.failed_count = 0

    # -- inputs

    def prioritize(self, replica: ReplicaId) -> None:
        """A member is suspected: perhaps probe it soon. The chance is such that a few of all nodes do."""
        probability = 2 * (self._tuning.probe_helpers + 1) / max(self._table.present_count, 1)
        if self._rng.random() < probability:
            self._urgent[replica] = None

    def handle_ping(self, sender: Address, ping: Ping) -> None:
        """Answer, unless the ping is for another replica that had this address before."""
        if ping.target == self._table.local_member.replica:
            self._outbox.send(sender, Ack(ping.sequence, self._table.fingerprint))

    def handle_ping_req(self, sender: Address, request: PingReq, now_ms: int) -> None:
        target = self._table.peers.get(request.target)
        if target is None or len(self._relayed) >= RELAYED_MAX:
            return
        sequence = self._next_sequence()
        nack_ms = now_ms + self._timeout_ms(target)
        self._relayed[sequence] = _RelayedPing(sender, request.sequence, request.target, nack_ms)
        self._ping(target, sequence)

    def handle_ack(self, sender: Address, ack: Ack, now_ms: int) -> None:
        relayed = self._relayed.pop(ack.sequence, None)
        if relayed is not None:
            self._outbox.send(relayed.requester, Ack(relayed.sequence, self._table.fingerprint))
            return
        self._bridges.handle_ack(sender, ack.sequence)
        rtt_probe, probe = self._rtt_probe, self._probe
        if rtt_probe is not None and ack.sequence == rtt_probe.sequence and sender == rtt_probe.address:
            self._rtt_probe = None
            target = self._table.peers.get(rtt_probe.target)
            if target is not None:
                target.round_trip_ms = now_ms - rtt_probe.started_ms
        if probe is not None and ack.sequence == probe.sequence:
            self._succeed()

    def handle_nack(self, nack: Nack) -> None:
        if self._probe is not None and nack.sequence == self._probe.sequence:
            self._probe.nack_count += 1

    def handle_peer_activity(self, replica: ReplicaId) -> None:
        """Any frame came from ``replica`` itself."""
        if self._probe is not None and self._probe.target == replica:
            self._succeed()

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """If the link to the target is lost, ask helpers at once."""
        if self._probe is not None and self._probe.address == to:
            self._probe.indirect_ms = min(self._probe.indirect_ms, now_ms)

    def handle_timer(self, now_ms: int) -> ReplicaId | None:
        """Do what is due. Returns the member to be suspected if a probe has failed."""
        self._send_due_nacks(now_ms)
        probe, suspect = self._probe, None
        if probe is not None and now_ms >= probe.indirect_ms and not probe.helpers:
            self._start_indirect_probe(probe, now_ms)
        if probe is not None and probe.second_round_ms is not None and now_ms >= probe.second_round_ms:
            self._start_second_round(probe, now_ms)
        if probe is not None and now_ms >= probe.deadline_ms:
            self._probe = None
            suspect = self._handle_probe_failure(probe, now_ms)
        if self._probe is None and now_ms >= self._next_probe_ms:
            self._start_probe(now_ms)
        return suspect

    def ping_now(self, target: TrackedMember) -> None:
        """Ping a member outside of its turn. Any frame from it is an answer."""
        sequence = self._next_sequence()
        self._ping(target, sequence)
        if target.suspicion is not None:  # a bridge's ack starts the table sync that brings the refutation
            for address in self._bridges.known([target.member.peer])[:1]:
                self._outbox.send(address, PingReq(sequence, target.member.replica))

    def handle_local_stall(self) -> None:
        """This node stood still: give up its probe, because what it did not hear says nothing."""
        self._probe = self._rtt_probe = None
        self._relayed.clear()

    def next_deadline_ms(self) -> int:
        deadlines = [relayed.nack_ms for relayed in self._relayed.values()]
        if self._probe is None:
            deadlines.append(self._next_probe_ms)
        else:
            deadlines.append(self._probe.deadline_ms)
            if not self._probe.helpers:
                deadlines.append(self._probe.indirect_ms)
            elif self._probe.second_round_ms is not None:
                deadlines.append(self._probe.second_round_ms)
        return min(deadlines)

    # -- the probe

    def _start_probe(self, now_ms: int) -> None:
        interval_ms = self._tuning.probe_interval_ms * self._health.multiplier
        self._next_probe_ms = now_ms + interval_ms
        target = self._next_target(now_ms)
        if target is None:
            return
        timeout_ms = self._timeout_ms(target) * self._health.multiplier
        replica, address = target.member.replica, target.member.peer
        self._probe = self._rtt_probe = Probe(
            self._next_sequence(),
            replica,
            address,
            started_ms=now_ms,
            indirect_ms=now_ms + timeout_ms,
            deadline_ms=now_ms + max(interval_ms, 2 * timeout_ms),
        )
        self.sent_count += 1
        self._ping(target, self._probe.sequence)

    def _ping(self, target: TrackedMember, sequence: int) -> None:
        if target.suspicion is not None:  # it cannot refute what it has not heard
            self._outbox.send(target.member.peer, MemberNews((), (claim_about(target),)))
        self._outbox.send(target.member.peer, Ping(sequence, target.member.replica))

    def _next_target(self, now_ms: int) -> TrackedMember | None:
        while self._urgent:
            replica = next(iter(self._urgent))
            del self._urgent[replica]
            peer = self._table.peers.get(replica)
            if peer is not None and peer.claim.is_present:
                return peer
        overdue = self._most_overdue(now_ms)
        if overdue is not None:
            return overdue
        self._cross_zone_credit += self._cross_zone_share() if self._table.other_zone else 0
        is_other_zone = self._cross_zone_credit >= 1
        self._cross_zone_credit -= is_other_zone
        self._is_successor_turn = not self._is_successor_turn
        if self._is_successor_turn and not is_other_zone:
            successor = self._successor()
            if successor is not None:
                return successor
        return self._next_round_robin(is_other_zone=is_other_zone) or self._next_round_robin(
            is_other_zone=not is_other_zone
        )

    def _cross_zone_share(self) -> float:
        """While a member of another zone is suspected, its zone may be cut off: it gets half of the turns."""
        peers = self._table.peers
        has_other_zone_suspect = any(self._is_other_zone(peers[replica]) for replica in self._table.suspects)
        return max(self._tuning.cross_zone_share, 0.5 * has_other_zone_suspect)

    def _successor(self) -> TrackedMember | None:
        """The live member with the next replica id, of this zone if there is one. So every member is the
        successor of one other."""
        local_member, table = self._table.local_member, self._table
        pool = table.same_zone.order or table.other_zone.order
        if not pool:
            return None
        return table.peers[min(pool, key=lambda replica: (replica - local_member.replica) & REPLICA_MASK)]

    def _next_round_robin(self, *, is_other_zone: bool) -> TrackedMember | None:
        order = self._other_zone_order if is_other_zone else self._same_zone_order
        for _ in range(2):
            while order:
                peer = self._table.peers.get(order.pop())
                if peer is not None and peer.claim.is_present and self._is_other_zone(peer) == is_other_zone:
                    return peer
            peers = self._table.peers.items()
            order += [r for r, p in peers if p.claim.is_present and self._is_other_zone(p) == is_other_zone]
            self._rng.shuffle(order)
        return None

    def _most_overdue(self, now_ms: int) -> TrackedMember | None:
        """The member that is latest by its own history, if any is late and not suspected yet."""
        overdue_ms = now_ms - 2 * self._tuning.probe_interval_ms
        overdue: tuple[float, TrackedMember] | None = None
        for peer in self._table.peers.values():
            if peer.heard_ms is None or peer.heard_ms > overdue_ms or not peer.claim.is_present:
                continue
            if peer.suspicion is None and peer.phi.is_reliable(self._tuning):
                phi = peer.phi.phi(now_ms, self._tuning)
                if phi >= self._tuning.phi_threshold and (overdue is None or phi > overdue[0]):
                    overdue = (phi, peer)
        return None if overdue is None else overdue[1]

    def _start_indirect_probe(self, probe: Probe, now_ms: int) -> None:
        helpers = [p.member.peer for p in self._choose_helpers(self._tuning.probe_helpers, probe.target)]
        helpers += self._bridges.known([probe.address, *helpers])
        if helpers and len(helpers) < self._table.present_count - 2:
            nacked_ms = now_ms + self._tuning.probe_timeout_ms * 9 // 8
            probe.second_round_ms = min(nacked_ms, probe.deadline_ms)
        probe.helpers = tuple(helpers) or (probe.address,)
        for address in helpers:
            self._outbox.send(address, PingReq(probe.sequence, probe.target))
        if not helpers:  # nobody to ask: ask the target once more
            self._outbox.send(probe.address, Ping(probe.sequence, probe.target))

    def _start_second_round(self, probe: Probe, now_ms: int) -> None:
        """Start the second round.

        If every helper has sent a nack, the target is most likely dead. The round then does not delay the
        verdict, and a large cluster skips it.
        """
        probe.second_round_ms = None
        target = self._table.peers.get(probe.target)
        is_large = self._table.present_count > LARGE_CLUSTER
        is_unanimous = probe.nack_count >= len(probe.helpers)
        if target is None or target.suspicion is not None:
            return
        if is_large and is_unanimous and not self._is_other_zone(target):
            return
        excluded = (probe.address, *probe.helpers)
        helpers = self._bridges.search(probe.sequence, target, excluded, now_ms, only_heard=is_large)
        for address in helpers:
            self._outbox.send(address, PingReq(probe.sequence, probe.target))
        if helpers and not is_unanimous:
            probe.deadline_ms = max(probe.deadline_ms, now_ms + self._timeout_ms(target))

    def _handle_probe_failure(self, probe: Probe, now_ms: int) -> ReplicaId | None:
        self.failed_count += 1
        # Each helper owes an ack or a nack: if none of them answers, this node may be deaf itself.
        if probe.helpers != (probe.address,) and not probe.nack_count:
            self._health.record_failure()
        target = self._table.peers.get(probe.target)
        if target is None or not target.claim.is_present:
            return None
        is_new = target.heard_ms is None and target.suspicion is None
        if is_new and self._table.present_count > LARGE_CLUSTER and self._use_newcomer_grace(now_ms):
            self._urgent[probe.target] = None
            return None
        is_overdue = target.phi.phi(now_ms, self._tuning) >= self._tuning.phi_threshold
        return probe.target if is_overdue or not target.phi.is_reliable(self._tuning) else None

    def _use_newcomer_grace(self, now_ms: int) -> bool:
        """True if one more failed probe of a newcomer is excused."""
        ignored_ms = self._ignored_failures_ms
        if len(ignored_ms) == ignored_ms.maxlen and now_ms < ignored_ms[0] + NEWCOMER_GRACE_WINDOW_MS:
            return False
        ignored_ms.append(now_ms)
        return True

    def _succeed(self) -> None:
        self._probe = None
        self._health.record_success()

    # -- pings for others

    def _send_due_nacks(self, now_ms: int) -> None:
        for sequence in [s for s, relayed in self._relayed.items() if now_ms >= relayed.nack_ms]:
            relayed = self._relayed.pop(sequence)
            self._outbox.send(relayed.requester, Nack(relayed.sequence))

    def _timeout_ms(self, target: TrackedMember) -> int:
        return (
            self._tuning.probe_timeout_far_ms
            if self._is_other_zone(target)
            else self._tuning.probe_timeout_ms
        )

    def _is_other_zone(self, target: TrackedMember) -> bool:
        return target.member.zone != self._table.local_member.zone

    def _next_sequence(self) -> int:
        self._sequence = (self._sequence + 1) & SEQUENCE_MASK
        return self._sequence
