"""Reacts to peers that connect, identify themselves, fail or leave.

``PeerRegistry`` only tracks the other nodes. This module is the one place that passes its changes on to
replication, the event log, the bootstrap and the writer ID check. That check is retried on every membership
change, which alters who must answer.
"""

from kvgossip.config import FEATURES_MIN, MEMBERS_MAX
from kvgossip.model.ids import Address, format_id
from kvgossip.model.member import Member, MemberState
from kvgossip.replica.bootstrap.phases import Bootstrap
from kvgossip.replica.bootstrap.writer_id_check import WriterIdCheck
from kvgossip.replica.component import Component
from kvgossip.replica.gossip.disseminator import Disseminator
from kvgossip.replica.interface.effects import EffectQueue, Now
from kvgossip.replica.membership.handshake import LocalMember
from kvgossip.replica.membership.member_views import read_zone_map
from kvgossip.replica.membership.peer_registry import PeerRegistry
from kvgossip.replica.membership.swim.member_rows import addresses, watch_each_other
from kvgossip.replica.repair.anti_entropy import AntiEntropy
from kvgossip.replica.writes.admission import Admission
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.wire.messages import Hello

REJECTION_LOG_INTERVAL_MS = 60_000
"""Members rejected because the member table is full are logged at most this often."""
RECONNECT_SYNC_INTERVAL_MS = 1_000
"""On a wide link, hundreds of far peers can reconnect within this time, and one exchange is enough."""


class PeerEventHandler(Component):
    def __init__(
        self,
        peers: PeerRegistry,
        local_member: LocalMember,
        group_commit: GroupCommit,
        *,
        admission: Admission,
        writer_id_check: WriterIdCheck,
        disseminator: Disseminator,
        exchanges: AntiEntropy,
        bootstrap: Bootstrap,
        effects: EffectQueue,
    ) -> None:
        self._peers = peers
        self._table = peers.membership.table
        self._local_member = local_member
        self._group_commit = group_commit
        self._admission = admission
        self._writer_id_check = writer_id_check
        self._disseminator = disseminator
        self._exchanges = exchanges
        self._bootstrap = bootstrap
        self._effects = effects
        self._logged_rejections, self._next_rejection_log_ms = 0, 0
        """How many rejected members have been logged, and the earliest time for the next log event."""
        self._next_reconnect_sync_ms = 0

    def receive_hello(self, sender: Address, hello: Hello, now: Now) -> bool:
        """Handle a peer's handshake message. Return True if it is from a new process.

        It can reveal that the peer has restarted, that this node runs on a cloned data directory
        (``clone_reason``), or that the peer was a clone and has changed its ID (``previous_replica``).
        """
        now_ms = now.monotonic_ms
        previous_replica = self._peers.address_book.former_replica_id(sender, hello.sender)
        is_new_process, clone_reason = self._peers.handshake.receive_hello(sender, hello, now)
        if clone_reason is not None and self._become_new_member(clone_reason, now_ms):
            self._peers.handshake.send_hello(sender)
        if is_new_process:
            self._exchanges.handle_peer_restart(sender)
        # The address book lists the sender only if it was admitted to this cluster.
        if self._peers.address_book.replica_at(sender) == hello.sender.replica:
            self._bootstrap.handle_hello(sender, hello, now_ms)
        if previous_replica is not None:
            self._effects.log(
                "peer-was-copy",
                peer=sender,
                replica=format_id(hello.sender.replica),
                reason=f"its data directory is a copy of that of {format_id(previous_replica)}, so it"
                " continues as a new replica",
            )
        self._peers.handle_peer_activity(sender, now_ms)
        return is_new_process

    def handle_reconnected(self, peer: Address, now_ms: int) -> None:
        """Sync with ``peer`` if other live peers still wait for their links.

        Gossip keeps its rumors for those very peers, and on a narrow link their turns can be seconds away.
        The border of a large zone always syncs, because nothing else tells it that the zones have diverged.
        """
        if now_ms < self._next_reconnect_sync_ms:
            return
        live = addresses(self._table.watched())
        is_awaiting_link = self._peers.membership.failure_detector.is_awaiting_link
        if peer in live and (self._table.is_compared_without_loads(peer) or any(map(is_awaiting_link, live))):
            self._next_reconnect_sync_ms = now_ms + RECONNECT_SYNC_INTERVAL_MS
            self._exchanges.handle_peer_reachable(peer, now_ms)

    def refuse_outdated(self, address: Address, hello: Hello | None, now_ms: int) -> None:
        """Refuse a peer whose release is too old. ``hello`` is None if the transport has refused it."""
        self._peers.handshake.refuse_outdated(address, hello, now_ms)
        self._bootstrap.handle_outdated(address, now_ms, announces_data=hello is not None and hello.has_data)

    def has_work(self) -> bool:
        """True if there are membership changes to process, or a join of another cluster to complete."""
        return (
            self._peers.local_cluster.is_next_step_ready
            or self._table.has_changes
            or self._table.rejected_count > self._logged_rejections
        )

    def react(self, now: Now) -> None:
        # An empty node that joins a cluster with data drops the members that it knew until then.
        has_dropped_members = self._peers.continue_joining()
        if has_dropped_members:
            self._writer_id_check.retry_now()
            self._set_targets(now.monotonic_ms)
        if self._table.take_clone_detected():
            self._become_new_member(
                "a newer instance of the same replica is already a member", now.monotonic_ms
            )
        self._log_rejected_members(now.monotonic_ms)
        self._handle_member_changes(now)

    def _handle_member_changes(self, now: Now) -> None:
        changes = self._peers.take_changes(now)
        if not changes:
            return
        self._writer_id_check.retry_now()
        # A suspect member still counts as live, so a suspicion alone changes no targets.
        if any(change.kind != "suspect" for change in changes):
            self._set_targets(now.monotonic_ms)
            # This node corrects its wall clock by the majority of its live peers, which have just changed.
            self._peers.vote_on_clock(now)
        self._bootstrap.handle_members(now.monotonic_ms)
        absent_count = sum(
            peer.claim.state is not MemberState.ALIVE for peer in self._table.expected_members()
        )
        self._exchanges.handle_absent_count(absent_count, len(self._table.peers), now.monotonic_ms)
        for change in changes:  # ``member.peer`` is the member's address
            self._peers.cluster_check.outdated_peers.handle_change(change)
            if change.kind == "alive" and change.member.features >= FEATURES_MIN:
                self._sync_with_returned(change.member, now.monotonic_ms)
                self._peers.membership.send_redis_offer([change.member])
            elif change.kind == "left" and self._owns_address(change.member):
                self._exchanges.handle_left(change.member.peer)
        if self._peers.roles.has_taken_over:
            self._peers.roles.has_taken_over = False
            self._exchanges.zone_router.sync_directly(now.monotonic_ms)

    def _sync_with_returned(self, member: Member, now_ms: int) -> None:
        if watch_each_other(self._table.local_member, member):
            is_needed = self._table.is_compared_without_loads(member.peer)  # few others would
            self._exchanges.handle_peer_alive(member.peer, now_ms, is_needed=is_needed)

    def _owns_address(self, member: Member) -> bool:
        """Return True unless another replica has taken over the address of ``member``."""
        return self._peers.address_book.replica_at(member.peer) == member.replica

    def _become_new_member(self, reason: str, now_ms: int) -> bool:
        """Continue as a new member, because this data directory is a clone of another member's.

        Both IDs that the clone shares with the original are replaced: the replica ID and the writer ID.
        Return False and keep them if the node cannot write to its disk.
        """
        if self._admission.is_closed:
            return False
        self._local_member.replace_replica_id()
        self._group_commit.renew_writer(reason)
        self._peers.handle_new_identity()
        self._disseminator.handle_members(now_ms)
        self._bootstrap.announce()  # publishes the bootstrap phase in the new member record
        self._effects.log("copy-found", reason=reason, replica=format_id(self._local_member.identity.replica))
        return True

    def _log_rejected_members(self, now_ms: int) -> None:
        count = self._table.rejected_count
        if count <= self._logged_rejections or now_ms < self._next_rejection_log_ms:
            return
        self._effects.log("members-refused", count=count - self._logged_rejections, limit=MEMBERS_MAX)
        self._logged_rejections, self._next_rejection_log_ms = count, now_ms + REJECTION_LOG_INTERVAL_MS

    def _set_targets(self, now_ms: int) -> None:
        """Update the gossip and anti-entropy targets. Anti-entropy prefers healthy peers if there are any."""
        zone = self._table.local_member.zone
        live = list(self._table.live())
        candidates = [peer for peer in live if self._bootstrap.is_sync_candidate(peer.member)] or live
        cross_zone = addresses(peer for peer in candidates if peer.member.zone != zone)
        unwatched = {peer.address for peer in candidates if not self._table.watches(peer)}
        zone_map = read_zone_map(self._table)
        self._disseminator.handle_members(now_ms, zone_map)
        self._exchanges.zone_router.set_map(zone_map, now_ms)
        self._exchanges.scheduler.set_targets(addresses(candidates), cross_zone, unwatched)
