"""Connects the member table, the failure detector and dissemination, and forgets replaced members.

    frames, acks       -> PhiHistory, FailureDetector
    failed probes      -> MemberTable.suspect
    expired suspicions -> MemberTable.declare
    updates, digests   -> MemberTable -> MemberUpdateQueue, MemberChange

If this node itself stalls, it discounts the stall from all timeouts rather than suspecting its peers.
"""

from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.ids import Address, Generation, ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, Member, MemberRow, MemberState
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.membership.peer_selection import choose_by_zone
from kvgossip.replica.membership.swim.address_conflicts import AddressConflicts
from kvgossip.replica.membership.swim.dissemination import MemberUpdateQueue
from kvgossip.replica.membership.swim.failure_detector import FailureDetector
from kvgossip.replica.membership.swim.member_rows import TrackedMember, addresses, claim_about
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.membership.swim.state_sync import MemberStateSync
from kvgossip.replica.membership.swim.suspicion import LocalHealth
from kvgossip.wire import messages

STALL_MS = 500
"""A timer that fires this late means that the node was suspended or starved of CPU."""
NOTIFY_INTERVAL_MS = 200
"""The minimum time between notifications to a member that is marked absent but still sends frames."""
RECONNECT_FANOUT = 3
"""The number of seeds and missing members contacted per round by a node without live peers."""

SILENCE_MS_MIN = 3_500
"""The shortest time without a response that counts. It outlasts a few TCP retransmissions, or a pause."""
SILENCE_PROBES = 3.5
"""The same in probe intervals. Even an idle node normally gets an ack or a nack in each."""
SILENCE_PING_PROBES = 1.25
"""The silence, in probe intervals, after which ``ping_if_silent`` pings a few members."""
_RESPONSES = (messages.Ack, messages.Nack, messages.MemberAck, messages.MemberAck2)
"""Only these end a silence, because they prove that a peer hears this node too."""


class Membership:
    """The facade of the SWIM protocol. All times come from the monotonic clock."""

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
        self.seeds: Sequence[Address] = ()
        self.former_address: Address | None = None
        """The address that this node advertised in its previous run."""
        self._next_reconnect_ms = self._next_seed_ms = self._next_ping_ms = now_ms
        self._silent_since_ms = now_ms
        """When the last response from any peer arrived, plus the local stalls since."""
        self.table = MemberTable(local_member, stored_rows, tuning=tuning, disseminate=self._disseminate)
        self.replaced = ReplacedMembers(self.table, tuning)
        self.conflicts = AddressConflicts(self.table, outbox)
        self.health = LocalHealth(tuning)
        self.updates = MemberUpdateQueue(tuning, outbox, self.choose_addresses)
        self.state_sync = MemberStateSync(self.table, tuning=tuning, rng=rng, outbox=outbox)
        self.failure_detector = FailureDetector(
            self.table, self.health, tuning=tuning, rng=rng, outbox=outbox, now_ms=now_ms
        )

    # -- queries

    def live_addresses(self) -> list[Address]:
        return addresses(self.table.live())

    def choose_addresses(self, count: int) -> list[Address]:
        """Return the addresses of up to ``count`` distinct watched members, mostly from the local zone."""
        table = self.table
        chosen = choose_by_zone(self._rng, table.same_zone.order, table.watched_in_other_zones(), count=count)
        return [table.peers[replica].member.peer for replica in chosen]

    def sample_healthy(self) -> TrackedMember | None:
        """Return a live member without a health problem, chosen uniformly from all zones on each call."""
        healthy = [peer for peer in self.table.live() if peer.member.is_healthy]
        return self._rng.choice(healthy) if healthy else None

    def successors(self) -> dict[ReplicaId, ReplicaId]:
        return self.replaced.successors()

    def is_stopped_address(self, address: Address) -> bool:
        """Return True if a stopped member is the only reason to contact ``address``.

        Nobody is expected to respond there, and a node that does may be unrelated to this cluster.
        """
        return (
            any(peer.address == address for peer in self.table.stopped.values())
            and address not in self.seeds
            and all(peer.address != address for peer in self.table.expected_members())
        )

    def phi(self, replica: ReplicaId, now_ms: int) -> float:
        """Return the member's phi suspicion level, or 0 if this process has never heard from it."""
        peer = self.table.peers.get(replica)
        return 0.0 if peer is None else peer.phi.phi(now_ms, self._tuning)

    def hears_no_peer(self, now_ms: int) -> bool:
        """Return True if there are other members, and none has responded for longer than probing explains.

        Other frames do not count, because they also reach a node that can receive but not send.

        This changes no member's state, and only informs clients and delays forgetting. A false alarm is
        therefore cheap, and it need not wait for suspicions, which take longer when no peer confirms them.
        """
        limit_ms = max(SILENCE_MS_MIN, SILENCE_PROBES * self._tuning.probe_interval_ms)
        return self._silent_ms(now_ms) >= limit_ms and bool(self.table.expected_members())

    # -- inputs: this node

    def set_seeds(self, seeds: Sequence[Address]) -> None:
        self.seeds = tuple(seeds)

    def ping_if_silent(self, now_ms: int) -> bool:
        """Ping a few members if all are silent, and return True if so. Call this at least once a second.

        After a stall or a partition, Lifeguard stretches the probe interval, and healthy peers could be
        silent for too long for ``hears_no_peer``. These pings are not probes, so they raise no suspicion.
        """
        interval_ms = self._tuning.probe_interval_ms
        if self._silent_ms(now_ms) < SILENCE_PING_PROBES * interval_ms or now_ms < self._next_ping_ms:
            return False
        self._next_ping_ms = now_ms + interval_ms // 2
        live = self.table.watched()
        if not live:
            return False  # ``_reconnect`` starts state syncs, which get responses too
        # After a partition, a random sample may hold only members that are yet to be declared down.
        last_heard = max(live, key=lambda peer: peer.heard_ms or 0)
        others = [peer for peer in live if peer is not last_heard]
        for peer in (last_heard, *self._rng.sample(others, min(len(others), self._tuning.probe_helpers))):
            self.failure_detector.ping_now(peer)
        return True

    def leave(self) -> None:
        """Announce that this node is leaving, by gossip and to all live peers but far inner ones."""
        claim, local = self.table.leave(), self.table.local_member
        # A node may add this tag just before it leaves, too late for gossip.
        records = (messages.MemberRecord(local, self.table.claim),) if EPHEMERAL_TAG in local.tags else ()
        message = messages.MemberNews(records=records, claims=(claim,))
        live = self.table.live()
        for address in addresses(p for p in live if p.member.zone == local.zone or not p.member.is_inner):
            self._outbox.send(address, message)

    def send_redis_offer(self, peers: Iterable[Member]) -> None:
        """Send this node's record directly to those of ``peers`` that are in its zone, if it has an offer.

        Gossip and state sync do not suffice, because they take a copy without the offer for the full record
        of the same version. Such copies come from the disk.
        """
        local = self.table.local_member
        if local.redis is not None:
            news = messages.MemberNews(records=(messages.MemberRecord(local, self.table.claim),), claims=())
            for peer in peers:
                if peer.zone == local.zone:
                    self._outbox.send(peer.peer, news)

    def reset(self) -> None:
        """Discard all members before joining another cluster, so that the two clusters do not merge."""
        self.table.clear()
        self.updates.clear()

    def forget(self, replica: ReplicaId) -> bool:
        """Remove an absent member cluster-wide. Return False if it is present or unknown."""
        peer = self.table.peers.get(replica)
        if peer is None or peer.is_forgotten or peer.claim.is_present:
            return False
        self.table.mark_if_left(peer)
        self.table.declare(replica, MemberState.FORGOTTEN)
        return True

    # -- inputs: peers

    def handle_handshake(self, address: Address, replica: ReplicaId) -> None:
        """Record that ``replica`` is at ``address``, and declare any other replica known there down."""
        known_there = [other for other, peer in self.table.peers.items() if peer.address == address]
        for other in known_there:
            if other != replica:
                self.table.declare(other, MemberState.DOWN)
        peer = self.table.peers.get(replica)
        if peer is None or peer.is_forgotten:
            self.state_sync.begin(address)

    def handle_advertised(self, dialed: Address, advertised: Address) -> None:
        """Record that the node reached at ``dialed`` advertises another address.

        This is evidence that the member known at ``dialed`` has been replaced by that node.
        """
        for peer in self.table.peers.values():
            if peer.address == dialed:
                peer.redirects_to = advertised

    def handle_peer_activity(self, replica: ReplicaId, now_ms: int, *, is_forwarded: bool = False) -> None:
        """Treat any frame from ``replica`` as a heartbeat. If it is marked absent, prompt it to refute.

        After a forwarded frame, that is left to the nodes that watch its origin.
        """
        peer = self.table.peers.get(replica)
        if peer is None:
            return
        self.table.record_heard(peer, now_ms)
        self.replaced.discard_evidence(replica)
        peer.phi.record_frame(now_ms, self._tuning)
        self.failure_detector.handle_peer_activity(replica)
        self.table.confirm(replica)
        is_notified = peer.notified_ms is not None and now_ms < peer.notified_ms + NOTIFY_INTERVAL_MS
        is_left_to_others = is_forwarded and not self.table.watches(peer)
        if not (peer.shared_claim.is_present or is_notified or is_left_to_others):
            peer.notified_ms = now_ms
            self._outbox.send(peer.address, messages.MemberNews(records=(), claims=(claim_about(peer),)))
            self.state_sync.begin(peer.address)

    def receive(self, sender: Address, message: messages.MemberMessage, now_ms: int) -> None:
        if isinstance(message, _RESPONSES):
            self._silent_since_ms = now_ms
        match message:
            case messages.Ping():
                self.failure_detector.handle_ping(sender, message)
                self._repeat_redis_offer(sender)
            case messages.Ack():
                self.failure_detector.handle_ack(sender, message, now_ms)
                self._compare_tables(sender, message.table, now_ms)
            case messages.PingReq():
                self.failure_detector.relay.handle_ping_req(sender, message, now_ms)
            case messages.Nack():
                self.failure_detector.handle_nack(message)
            case messages.MemberSyn():
                self.state_sync.handle_syn(sender, message, now_ms)
            case messages.MemberAck():
                self.state_sync.handle_ack(sender, message, now_ms)
            case messages.MemberAck2():
                self.state_sync.merge(message, now_ms)
            case messages.MemberNews():
                self.state_sync.merge(message, now_ms)
                self.conflicts.handle_notices(message.claims, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self.failure_detector.handle_send_failed(to, now_ms)

    def detect_local_stall(self, now_ms: int) -> None:
        """Check whether this node has stalled, and if so discount the stall.

        Call this before handling the frames that arrived meanwhile, or their heartbeat intervals would
        include the stall.
        """
        # The reconnect timer is always set, so its delay measures the stall. ``next_deadline_ms`` would not
        # do, because each further accuser shortens a suspicion, which can move its deadline into the past.
        overdue_ms = now_ms - self._next_reconnect_ms
        if overdue_ms > STALL_MS:
            self._next_reconnect_ms = now_ms
            self.handle_local_stall(overdue_ms)

    def handle_local_stall(self, stall_ms: int) -> None:
        """Discount a local stall of ``stall_ms`` from every suspicion and heartbeat history."""
        # A stall raises Lifeguard's local health multiplier twice as much as a failed probe does.
        self.health.record_failure(points=2)
        self.failure_detector.handle_local_stall()
        self._silent_since_ms += stall_ms
        for suspicion in self.table.suspects.values():
            suspicion.discount_stall(stall_ms)
        for peer in self.table.peers.values():
            peer.phi.discount_stall(stall_ms)

    def handle_timer(self, now_ms: int) -> None:
        self.detect_local_stall(now_ms)
        suspect = self.failure_detector.handle_timer(now_ms)
        if suspect is not None:
            self.table.suspect(suspect, now_ms)
        self.failure_detector.expire_suspicions(now_ms)
        if now_ms >= self._next_reconnect_ms:
            self._next_reconnect_ms = now_ms + self._jittered(self._tuning.probe_interval_ms)
            self._reconnect(now_ms)
            self._contact_stopped_member()
            if not self.table.has_live and not self.table.expected_members():
                self._silent_since_ms = now_ms  # nobody owes a response
            for replica in self.replaced.find_forgettable(now_ms):
                if not self.conflicts.is_refused(replica, now_ms):
                    self.forget(replica)
        self.updates.handle_timer(now_ms, self.table.present_count)

    def next_deadline_ms(self) -> int:
        deadlines = [self.failure_detector.next_deadline_ms(), self._next_reconnect_ms]
        gossip_ms = self.updates.next_deadline_ms()
        if gossip_ms is not None:
            deadlines.append(gossip_ms)
        return min(deadlines)

    def take_piggyback(self, bytes_max: int) -> messages.MemberNews | None:
        return self.updates.take(bytes_max, self.table.present_count)

    def check_invariants(self) -> None:
        self.table.check_invariants()

    # -- reconnecting

    def _reconnect(self, now_ms: int) -> None:
        """Contact seeds and missing members, so that the sides of a healed partition find each other.

        A member is *missing* if it is down or unconfirmed. An isolated node starts a state sync with several
        of them. A node with live peers contacts one missing member or, once per ``seed_interval_ms``, an
        unreached seed. The missing member then gets only a ping, because in a large cluster, sending digests
        to missing members would dominate the traffic.
        """
        is_seed_due = now_ms >= self._next_seed_ms
        if self.table.has_live and not self.table.to_reconnect and not is_seed_due:
            return
        live = {peer.address for peer in self.table.live()}
        missing = {
            peer.address: peer for peer in filter(self.table.watches, self.table.to_reconnect.values())
        }
        if is_seed_due or not live:
            self._next_seed_ms = now_ms + self._tuning.seed_interval_ms
        if not live:
            candidates = {*missing, *self.seeds}
            if self.former_address is not None and self.table.local_member.peer in missing:
                candidates.add(self.former_address)  # this node may have swapped addresses with that member
            for address in self._sample_others(candidates, count=RECONNECT_FANOUT):
                self.state_sync.begin(address)
            return
        unreached_seeds = set(filter(self._would_watch, self.seeds)) - live if is_seed_due else set()
        for address in self._sample_others(unreached_seeds or set(missing) - live, count=1):
            if address in missing:
                self.failure_detector.ping_now(missing[address])
            else:
                self.state_sync.begin(address)

    def _would_watch(self, address: Address) -> bool:
        peer = self.table.layout.far.get(address)
        return peer is None or self.table.watches(peer)

    def _contact_stopped_member(self) -> None:
        """Ping a stopped member now and then, in case it has returned and cannot find this node.

        It may remember this node as stopped too, or at a former address. The running members share the work:
        together, they ping each stopped member about once per ``seed_interval_ms``, whatever the size of the
        cluster. An isolated node pings one in every round.
        """
        table, tuning = self.table, self._tuning
        if not table.stopped:
            return
        pings_per_round = len(table.stopped) * tuning.probe_interval_ms / tuning.seed_interval_ms
        if table.has_live and self._rng.random() >= pings_per_round / table.present_count:
            return
        peer = self._rng.choice(list(table.stopped.values()))
        if self.is_stopped_address(peer.address) and table.watches(peer):
            self.failure_detector.ping_now(peer)

    def _sample_others(self, candidates: set[Address], *, count: int) -> list[Address]:
        others = sorted(candidates - {self.table.local_member.peer})
        return self._rng.sample(others, min(len(others), count))

    # -- internals

    def _compare_tables(self, sender: Address, fingerprint: int, now_ms: int) -> None:
        table = self.table
        if fingerprint != table.fingerprint_for(sender):
            self.state_sync.begin_if_due(sender, now_ms)
        elif table.layout.large_zones:  # no digest and no frame of their own will confirm far stored rows
            for replica in list(table.to_reconnect):
                table.confirm(replica)

    def _silent_ms(self, now_ms: int) -> int:
        # Frames may be waiting unread behind a stall that has not been discounted yet.
        return min(now_ms, self._next_reconnect_ms + STALL_MS) - self._silent_since_ms

    def _disseminate(self, update: messages.MemberRecord | messages.Claim) -> None:
        """Queue a change of the table for gossip. If it is a suspicion, consider probing the suspect."""
        self.updates.add(update)
        if isinstance(update, messages.Claim) and update.claim.state is MemberState.SUSPECT:
            self.failure_detector.order.prioritize(update.replica)

    def _repeat_redis_offer(self, to: Address) -> None:
        """Make up for a lost message, as long as some member may be passing on records without offers."""
        if self.table.local_member.redis is not None:
            live = [peer.member for peer in self.table.live()]
            if any(member.redis is None for member in live):
                self.send_redis_offer(member for member in live if member.peer == to)

    def _jittered(self, interval_ms: int) -> int:
        return interval_ms * 3 // 4 + self._rng.randrange(interval_ms // 2 + 1)


# -- replaced members


FORGET_AFTER_PROBES = 30
"""The wait before a predecessor is forgotten, in probe intervals: half a minute by default.

While nodes restart, an address may briefly lead to the wrong node. The wait outlasts that.
"""


class _Replacement(NamedTuple):
    predecessor: ReplicaId
    successor: ReplicaId
    may_forget: bool
    """True if this node has enough evidence to forget the predecessor."""


class ReplacementEvidence(NamedTuple):
    """This node's own observation that ``successor`` has followed one generation of a member."""

    generation: Generation
    successor: ReplicaId


class ReplacedMembers:
    """Finds members that can never return, because a new replica with the same name has replaced them.

    A container without a volume, or a reinstalled host, starts as a new replica. Its *predecessor* would stay
    down until ``forget_after_ms``, and block tombstone GC. A live member is the *successor* of an absent
    member if both have the same name, and either

    1. the live member advertises the absent member's address, or responds at that address; or
    2. the live member is the absent member's only namesake (``Member.is_namesake_of``) on its port, and
       joined after its last frame. Even a chosen name need not be unique, so two members that were seen
       running at the same time are different hosts.

    Even rule 1 needs equal names, because two nodes may have swapped addresses, in which case both will
    return. Neither rule applies across NAT, beyond which a private address means another host.

    A predecessor is forgotten once its successor has been continuously live for ``FORGET_AFTER_PROBES`` probe
    intervals, unless it is known to be running (``address_conflicts.py``). If it returns after all, it
    announces that it is alive and rejoins.

    A node that knows the predecessor only second-hand cannot tell when its last frame was sent. Under rule 2,
    such a node reports the successor, but leaves the forgetting to other nodes. A node that does not watch
    the predecessor expects no frames from it, and does not apply that rule at all.

    The times and addresses behind the rules are lost in a restart, so their outcome is kept in ``evidence``,
    which the node stores. A frame from the predecessor, or news of its restart, disproves it.
    """

    def __init__(self, table: MemberTable, tuning: Tuning) -> None:
        self._table = table
        self._wait_ms = FORGET_AFTER_PROBES * tuning.probe_interval_ms
        self._since_ms: dict[ReplicaId, int] = {}
        self.evidence: dict[ReplicaId, ReplacementEvidence] = {}
        """By predecessor."""

    def handle_joined(self, members: Iterable[Member]) -> None:
        """Record the evidence for rule 2 at once, because a crashed predecessor may not be down yet."""
        joined: dict[str, list[Member]] = {}
        for new in members:
            if new.replica in self._table.peers:
                joined.setdefault(new.name, []).append(new)
        for old in self._table.known() if joined else ():
            for new in _namesakes(old.member, joined.get(old.member.name, ())):
                if not old.is_second_hand and self._table.watches(old) and self._joined_after(new, old):
                    self._record_evidence(old.member.replica, successor=new.replica)

    def discard_evidence(self, replica: ReplicaId) -> None:
        self.evidence.pop(replica, None)

    def find_forgettable(self, now_ms: int) -> list[ReplicaId]:
        """Return the members to forget now. Call this once per probe interval."""
        replaced = {found.predecessor: found.successor for found in self._replacements() if found.may_forget}
        self.evidence = {old: seen for old, seen in self.evidence.items() if self._recorded_successor(old)}
        for predecessor, successor in replaced.items():
            self._record_evidence(predecessor, successor=successor)
        self._since_ms = {replica: self._since_ms.get(replica, now_ms) for replica in replaced}
        return [replica for replica, since_ms in self._since_ms.items() if now_ms >= since_ms + self._wait_ms]

    def successors(self) -> dict[ReplicaId, ReplicaId]:
        return {found.predecessor: found.successor for found in self._replacements()}

    def _record_evidence(self, predecessor: ReplicaId, *, successor: ReplicaId) -> None:
        generation = self._table.peers[predecessor].member.generation
        self.evidence[predecessor] = ReplacementEvidence(generation, successor)

    def _recorded_successor(self, predecessor: ReplicaId) -> ReplicaId | None:
        peer, seen = self._table.peers.get(predecessor), self.evidence.get(predecessor)
        if peer is None or seen is None or peer.is_forgotten or peer.member.generation != seen.generation:
            return None
        return seen.successor

    def _replacements(self) -> Iterator[_Replacement]:
        table = self._table
        # ``present_count`` includes this node, so this means that no peer is absent.
        if table.present_count > len(table.peers):
            return
        live_by_name = {table.local_member.name: [table.local_member]}
        for tracked in table.live():
            live_by_name.setdefault(tracked.member.name, []).append(tracked.member)
        for tracked in table.known():
            if tracked.member.name in live_by_name and not tracked.claim.is_present:
                found = self._replacement_of(tracked, live_by_name[tracked.member.name])
                if found is not None:
                    yield found

    def _replacement_of(self, absent: TrackedMember, same_name: list[Member]) -> _Replacement | None:
        """Apply the two rules to the live members that have the same name as ``absent``."""
        predecessor = absent.member
        for member in same_name:
            is_at_address = member.peer in (predecessor.peer, absent.redirects_to)
            if is_at_address and member.nat_site == predecessor.nat_site:
                return _Replacement(predecessor.replica, member.replica, may_forget=True)
        if not self._table.watches(absent):
            return None
        candidates = _namesakes(predecessor, same_name)
        for member in same_name:
            is_recorded = member.replica == self._recorded_successor(predecessor.replica)
            if is_recorded and candidates in ([], [member]) and member.is_namesake_of(predecessor):
                return _Replacement(predecessor.replica, member.replica, may_forget=True)
        if len(candidates) != 1 or not self._joined_after(candidates[0], absent):
            return None
        return _Replacement(predecessor.replica, candidates[0].replica, may_forget=not absent.is_second_hand)

    def _joined_after(self, member: Member, absent: TrackedMember) -> bool:
        """Return True if ``member`` joined after both this process's start and ``absent``'s last frame."""
        if member is self._table.local_member:
            # This node counts as the later one if it knows the absent member only from gossip.
            return absent.is_second_hand
        # Both times are None if the event has not happened since this process started.
        joined_ms = self._table.peers[member.replica].joined_ms
        return joined_ms is not None and (absent.heard_ms is None or absent.heard_ms < joined_ms)


def _namesakes(old: Member, members: Iterable[Member]) -> list[Member]:
    """Return the members that rule 2 considers as successors of ``old``."""
    others = (member for member in members if member.replica != old.replica)
    return [member for member in others if member.is_namesake_of(old) and _port(member) == _port(old)]


def _port(member: Member) -> str:
    return member.peer.rpartition(":")[2]
