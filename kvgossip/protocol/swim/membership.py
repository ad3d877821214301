"""Membership of one node: the table, who is probed, what is spread, and who is given up.

SWIM (Das, Gupta, Motivala 2002) with Lifeguard's corrections (Dadgar, Phillips, Currey 2017) and phi accrual
(Hayashibara et al. 2004). Each part is a state machine in a file of its own. A member becomes a suspect when
a probe of it has failed, helpers included, unless its own history says that it is not late yet. It is down
when it has not refuted the suspicion in time and was not heard meanwhile.

    frames, acks  -> table.phi, Probing   news, digests -> MemberTable -> MemberNewsQueue, MemberChange
    failed probes -> MemberTable.accuse   Suspicion     -> MemberTable.declare

A node that was itself asleep blames nobody: what fell due meanwhile is excused, not acted upon.

Members that are down, and seeds, are tried again and again, one in each probe interval, so that islands find
each other.
"""

from collections.abc import Iterable, Sequence
from random import Random

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member, MemberRow, MemberState
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.swim.dissemination import MemberUpdateQueue
from kvgossip.protocol.swim.failure_detector import FailureDetector
from kvgossip.protocol.swim.local_health import LocalHealth
from kvgossip.protocol.swim.member_table import MemberTable, addresses, claim_about
from kvgossip.protocol.swim.peer_sampling import PeerSampler
from kvgossip.protocol.swim.replaced_members import ReplacedMembers
from kvgossip.protocol.swim.state_sync import MemberStateSync
from kvgossip.protocol.swim.suspicion import Suspicion
from kvgossip.wire import messages

STALL_MS = 500
"""A deadline met later than this means that this node was asleep or starved."""
NOTIFY_INTERVAL_MS = 200
"""The least time between two notices to a member that speaks although it is down here."""
FINAL_PINGS = 12
"""How many pings each node sends to a suspect itself, two in each probe timeout, before it gives it up. They
are many because half of all frames may be lost. The first answer ends them."""
FINAL_PINGS_AFTER_DEADLINE = 4
"""How many of the ``LAST_WORDS`` pings are sent after the suspect's time is up."""
RECONNECT_FANOUT = 3
"""Seeds and silent members that a node without any live peer asks in a round."""

MemberMessage = (
    messages.Ping
    | messages.Ack
    | messages.PingReq
    | messages.Nack
    | messages.MemberSyn
    | messages.MemberAck
    | messages.MemberAck2
    | messages.MemberNews
)


class Membership:
    """The member table of a node, its probes and its news. All times are of the monotonic clock."""

    def __init__(
        self,
        local_member: Member,
        stored_rows: Iterable[MemberRow],
        *,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        now_ms: int,
    ) -> None:
        self._tuning = tuning
        self._rng = rng
        self._outbox = outbox
        self._seeds: Sequence[Address] = ()
        self._next_reconnect_ms = now_ms
        self._next_seed_ms = now_ms
        self.table = MemberTable(local_member, stored_rows, tuning=tuning, disseminate=self._disseminate)
        self._replaced = ReplacedMembers(self.table, tuning)
        self.health = LocalHealth(tuning)
        self.sampler = PeerSampler(self.table, tuning=tuning, rng=rng)
        self.updates = MemberUpdateQueue(tuning, outbox, self.sampler.addresses)
        self.state_sync = MemberStateSync(self.table, tuning=tuning, rng=rng, outbox=outbox)
        self.failure_detector = FailureDetector(
            self.table,
            self.health,
            tuning=tuning,
            rng=rng,
            outbox=outbox,
            choose_helpers=self.sampler.helpers,
            now_ms=now_ms,
        )

    # -- queries

    def live_addresses(self) -> list[Address]:
        return addresses(self.table.live())

    def successors(self) -> dict[ReplicaId, ReplicaId]:
        """For each member that is an earlier instance of a live one, that live member."""
        return self._replaced.successors()

    def phi(self, replica: ReplicaId, now_ms: int) -> float:
        """How unlikely the member's silence is; 0 for one that was never heard in this start."""
        peer = self.table.peers.get(replica)
        return 0.0 if peer is None else peer.phi.phi(now_ms, self._tuning)

    # -- inputs: this node

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        self._seeds = tuple(seeds)

    def leave(self) -> None:
        """Announce to all live peers, and to whoever asks later, that this node leaves."""
        message = messages.MemberNews((), (self.table.leave(),))
        for address in self.live_addresses():
            self._outbox.send(address, message)

    def reset(self) -> None:
        """Know nobody any more: this node moves to another cluster, and leads nobody there."""
        self.table.clear()
        self.updates.clear()

    def forget(self, replica: ReplicaId) -> bool:
        """Take a member that is gone out of the table, everywhere. False if it is present, or unknown."""
        peer = self.table.peers.get(replica)
        if peer is None or peer.is_forgotten or peer.claim.is_present:
            return False
        self.table.declare(replica, MemberState.FORGOTTEN)
        return True

    # -- inputs: peers

    def handle_handshake(self, address: Address, replica: ReplicaId) -> None:
        """``replica`` answers at ``address``, so any other replica that was known there is down."""
        for other in [p.member.replica for p in self.table.peers.values() if p.member.peer == address]:
            if other != replica:
                self.table.declare(other, MemberState.DOWN)
        peer = self.table.peers.get(replica)
        if peer is None or peer.is_forgotten:
            self.state_sync.begin(address)

    def handle_advertised(self, dialed: Address, advertised: Address) -> None:
        """The node that was reached at ``dialled`` calls itself ``advertised``."""
        for peer in self.table.peers.values():
            if peer.member.peer == dialed:
                peer.redirects_to = advertised

    def handle_peer_activity(self, replica: ReplicaId, now_ms: int) -> None:
        """Any frame came from ``replica``."""
        peer = self.table.peers.get(replica)
        if peer is None:
            return
        self.table.record_heard(peer, now_ms)
        peer.phi.record_frame(now_ms, self._tuning)
        self.failure_detector.handle_peer_activity(replica)
        self.table.confirm(replica)
        is_notified = peer.notified_ms is not None and now_ms < peer.notified_ms + NOTIFY_INTERVAL_MS
        if not peer.claim.is_present and not is_notified:
            peer.notified_ms = now_ms
            self._outbox.send(peer.member.peer, messages.MemberNews((), (claim_about(peer),)))
            self.state_sync.begin(peer.member.peer)

    def receive(self, sender: Address, message: MemberMessage, now_ms: int) -> None:
        match message:
            case messages.Ping():
                self.failure_detector.handle_ping(sender, message)
            case messages.Ack():
                self.failure_detector.handle_ack(sender, message, now_ms)
                if message.table != self.table.fingerprint:
                    self.state_sync.begin_if_due(sender, now_ms)
            case messages.PingReq():
                self.failure_detector.handle_ping_req(sender, message, now_ms)
            case messages.Nack():
                self.failure_detector.handle_nack(message)
            case messages.MemberSyn():
                self.state_sync.handle_syn(sender, message, now_ms)
            case messages.MemberAck():
                self.state_sync.handle_ack(sender, message, now_ms)
            case messages.MemberAck2() | messages.MemberNews():
                self.state_sync.merge(message, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """A link is lost, or was never made."""
        self.failure_detector.handle_send_failed(to, now_ms)

    def detect_local_stall(self, now_ms: int) -> None:
        """If this node has stood still, excuse what it did not hear meanwhile.

        To be called before the frames that came meanwhile: otherwise their intervals would include the stall.
        """
        overdue_ms = now_ms - self._next_reconnect_ms  # a suspicion's deadline may be hastened into the past
        if overdue_ms > STALL_MS:
            self._next_reconnect_ms = now_ms
            self.handle_local_stall(overdue_ms)

    def handle_local_stall(self, stall_ms: int) -> None:
        """This node stood still for ``stall_ms``: take that out of every suspicion and every silence."""
        self.health.record_failure(2)
        self.failure_detector.handle_local_stall()
        for suspicion in self.table.suspects.values():
            suspicion.discount_stall(stall_ms)
        for peer in self.table.peers.values():
            peer.phi.discount_stall(stall_ms)

    def handle_timer(self, now_ms: int) -> None:
        self.detect_local_stall(now_ms)
        suspect = self.failure_detector.handle_timer(now_ms)
        if suspect is not None:
            self.table.suspect(suspect, now_ms)
        self._expire_suspicions(now_ms)
        if now_ms >= self._next_reconnect_ms:
            self._next_reconnect_ms = now_ms + self._jittered(self._tuning.probe_interval_ms)
            self._reconnect(now_ms)
            for replica in self._replaced.find_forgettable(now_ms):
                self.forget(replica)
        self.updates.handle_timer(now_ms, self.table.present_count)

    def next_deadline_ms(self) -> int:
        deadlines = [self.failure_detector.next_deadline_ms(), self._next_reconnect_ms]
        deadlines += [self._suspicion_due_ms(suspicion) for suspicion in self.table.suspects.values()]
        gossip_ms = self.updates.next_deadline_ms()
        return min(deadlines if gossip_ms is None else [*deadlines, gossip_ms])

    def take_piggyback(self, bytes_max: int) -> messages.MemberNews | None:
        """What to send along with a message."""
        return self.updates.take(bytes_max, self.table.present_count) if len(self.updates) else None

    def check_invariants(self) -> None:
        self.table.check_invariants()

    # -- details

    def _disseminate(self, update: messages.Record | messages.Claim) -> None:
        self.updates.add(update)
        if isinstance(update, messages.Claim) and update.claim.state is MemberState.SUSPECT:
            self.failure_detector.prioritize(update.replica)

    def _expire_suspicions(self, now_ms: int) -> None:
        """Look at suspects whose time is up. One that was heard meanwhile gets its time again.

        All others get their last pings, and are then down.
        """
        for replica, suspicion in list(self.table.suspects.items()):
            if now_ms < self._suspicion_due_ms(suspicion):
                continue
            peer = self.table.peers[replica]
            if peer.heard_ms is not None and peer.heard_ms >= suspicion.started_ms:
                self.table.restart_suspicion(replica, now_ms)
            elif suspicion.final_ping_count < FINAL_PINGS:
                suspicion.final_ping_count += 1
                suspicion.last_ping_ms = now_ms
                self.failure_detector.ping_now(peer)
            else:
                self.table.declare(replica, MemberState.DOWN)

    def _suspicion_due_ms(self, suspicion: Suspicion) -> int:
        """When the suspect is pinged next, or given up: never before it had time to answer the last ping."""
        timeout_ms = self._tuning.probe_timeout_ms
        offset_ms = (suspicion.final_ping_count - FINAL_PINGS + FINAL_PINGS_AFTER_DEADLINE) * timeout_ms // 2
        pause_ms = timeout_ms // 6 if suspicion.final_ping_count < FINAL_PINGS else timeout_ms
        return max(suspicion.deadline_ms + offset_ms, suspicion.last_ping_ms + pause_ms)

    def _reconnect(self, now_ms: int) -> None:
        """Ask a seed or a member that is not live whether it is there again.

        While there are others to learn from, a member gets only a ping. The digest of a large cluster, sent
        to members that are gone, would cost more than everything else.
        """
        is_seed_due = now_ms >= self._next_seed_ms
        if not self.table.to_reconnect and not is_seed_due and self.table.has_live:
            return
        live = {peer.member.peer for peer in self.table.live()}
        members = {peer.member.peer: peer for peer in self.table.to_reconnect.values()}
        candidates = set(members)
        if is_seed_due or not live:
            self._next_seed_ms = now_ms + self._tuning.seed_interval_ms
            unreached_seeds = set(self._seeds) - live
            candidates = unreached_seeds if live and unreached_seeds else candidates | unreached_seeds
        targets = sorted(candidates - live - {self.table.local_member.peer})
        for address in self._rng.sample(targets, min(len(targets), 1 if live else RECONNECT_FANOUT)):
            if live and address in members:
                self.failure_detector.ping_now(members[address])
            else:
                self.state_sync.begin(address)

    def _jittered(self, interval_ms: int) -> int:
        return interval_ms * 3 // 4 + self._rng.randrange(interval_ms // 2 + 1)
