"""Creates the components that know about other nodes, passes events between them, and stores the members.

Gossip about a member goes through ``receive`` to SWIM, which updates its table. ``take_changes`` then logs
the change and stages it for the next commit.

Invariant: the stored rows are what the node last knew, apart from suspicions, load and health. A restart
therefore changes no decision about a member, and resets no departure time.

A frame counts as a sign of life only for the replica that sent a Hello from its address.
"""

import struct
from collections.abc import Sequence
from dataclasses import replace
from random import Random

from kvgossip.config import Tuning
from kvgossip.errors import EncodingError
from kvgossip.model.encoding.members import decode_member, encode_member
from kvgossip.model.ids import Address, ReplicaId, format_id
from kvgossip.model.member import INNER_TAG, Member, MemberRow
from kvgossip.replica.clocks.wall_clock import WallClock
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import EffectQueue, MemberEvent, Now
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.interface.results import RejectReason
from kvgossip.replica.membership.absent_members import AbsentMembers
from kvgossip.replica.membership.border.roles import BorderRoles
from kvgossip.replica.membership.border.routes import Routes
from kvgossip.replica.membership.border.summaries import ZoneSummaries
from kvgossip.replica.membership.cluster_check import ClusterCheck
from kvgossip.replica.membership.copied_directory import CopiedDirectory
from kvgossip.replica.membership.handshake import Handshake, LocalMember
from kvgossip.replica.membership.local_cluster import LocalCluster
from kvgossip.replica.membership.seed_discovery import SeedDiscovery
from kvgossip.replica.membership.seed_list import SeedNames
from kvgossip.replica.membership.swim.address_book import AddressBook
from kvgossip.replica.membership.swim.member_table import MemberChange
from kvgossip.replica.membership.swim.membership import Membership, ReplacedMembers, ReplacementEvidence
from kvgossip.replica.writes.admission import fits_full_disk
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.store.interface import Store
from kvgossip.wire import messages
from kvgossip.wire.messages import MemberMessage, RumorPush, SupersededWrites
from kvgossip.wire.push_kinds import (
    NO_ACK_SEQUENCE,
)

META_MEMBERS = "member/"
META_SUCCESSORS = "successors"
MESSAGES_WITH_RECORDS = (messages.MemberAck, messages.MemberAck2, messages.MemberNews)


class PeerRegistry(Component):
    def __init__(
        self,
        local_member: LocalMember,
        store: Store,
        group_commit: GroupCommit,
        *,
        cluster: str,
        clock: WallClock,
        tuning: Tuning,
        rng: Random,
        outbox: Outbox,
        effects: EffectQueue,
        now: Now,
    ) -> None:
        """Load the member table. Corrupt records are logged and skipped, and gossip restores them."""
        self._local_member = local_member
        self._group_commit = group_commit
        self._clock = clock
        self._effects = effects
        self.address_book = AddressBook(
            outbox, lambda writer: group_commit.committed_clock.max_counter(writer)
        )
        rows = _read_members(store, effects)
        self.membership = Membership(
            local_member.record(), rows, tuning=tuning, rng=rng, outbox=outbox, now_ms=now.monotonic_ms
        )
        self.membership.former_address = local_member.former_address
        self.absent_members = AbsentMembers(self.membership, rows, group_commit, tuning, now.monotonic_ms)
        self.routes = Routes(self.membership.table)
        self.summaries = ZoneSummaries(self.membership, clock.offsets, tuning, outbox)
        self.roles = BorderRoles(
            self.membership,
            self.routes,
            self.summaries.continue_roll_call,
            tuning=tuning,
            rng=rng,
            outbox=outbox,
            now_ms=now.monotonic_ms,
        )
        self._successors = StoredSuccessors(self.membership.replaced, store, group_commit)
        table, is_new = self.membership.table, local_member.identity.is_new
        discovery = SeedDiscovery(store, group_commit, table)
        self.local_cluster = LocalCluster(
            store, group_commit, effects, discovery, name=cluster, is_new=is_new, rng=rng, wall_ms=now.wall_ms
        )
        self.cluster_check = ClusterCheck(self.local_cluster, discovery, table, store, effects, tuning)
        # The location has only a stand-in for an inferred address, but old directories have nothing else.
        copied_from = group_commit.writer.copied_from
        original = copied_from and (local_member.former_address or copied_from)
        self.copied_directory = CopiedDirectory(table, self.cluster_check, group_commit, original=original)
        self.handshake = Handshake(
            local_member,
            self.address_book,
            self.membership,
            self.cluster_check,
            self.copied_directory,
            outbox,
        )

    # -- finding and joining a cluster

    def set_seeds(self, seeds: Sequence[Address], names: SeedNames) -> None:
        """Replace the seeds after their names have been resolved again."""
        self.cluster_check.seed_discovery.seeds.replace(seeds, names)
        self.membership.set_seeds(self.cluster_check.contact_addresses)

    def join(self, address: Address) -> None:
        """Merge with the cluster of the node at ``address``, at an operator's request."""
        self.cluster_check.add_join_target(address)
        self.membership.set_seeds(self.cluster_check.contact_addresses)
        self.handshake.send_hello(address)

    def continue_joining(self) -> bool:
        """Take the next step, if any, in joining another cluster. Return True if all members were dropped."""
        cluster = self.local_cluster
        if not cluster.is_next_step_ready:
            return False
        if not cluster.is_adoption_planned:  # the plan has been carried out, and the identity is on disk
            self._announce_adopted_identity()
            return False
        cluster.begin_rehash_if_long()
        if not cluster.is_next_step_ready:
            return False
        drops_members = cluster.must_drop_members
        if drops_members:
            self._drop_members()
        cluster.apply_adoption()
        return drops_members

    def _drop_members(self) -> None:
        """Forget the members that this node met while it was empty.

        They may be joining a different cluster. Nodes that know each other as members always merge their
        clusters, so keeping them could merge two unrelated ones.
        """
        addresses = [peer.member.peer for peer in self.membership.table.known()]
        self.membership.reset()
        self.handshake.discard_all_buffered()
        for address in addresses:
            self.address_book.forget(address)
        self.local_cluster.notify_after_adoption(addresses)

    def _announce_adopted_identity(self) -> None:
        addresses = {*self.local_cluster.take_peers_to_notify(), *self.membership.live_addresses()}
        for address in sorted(addresses):
            self.handshake.request_hello(address)

    # -- inputs to SWIM

    def receive(self, sender: Address, message: MemberMessage, now: Now) -> None:
        """Pass a message to SWIM, after noting the sender's wall time or how long members have been gone."""
        if isinstance(message, messages.Ping | messages.Ack):
            self._observe_probe(sender, message, now)
        elif isinstance(message, MESSAGES_WITH_RECORDS):
            self.absent_members.record_downtimes(message.records, now)
        self.membership.receive(sender, message, now.monotonic_ms)

    def _observe_probe(self, sender: Address, message: messages.Ping | messages.Ack, now: Now) -> None:
        """Learn what a ping or an ack shows about clocks and about the routes to other zones."""
        now_ms, probe = now.monotonic_ms, self.membership.failure_detector.find_answered(message)
        round_trip_ms = None if probe is None else now_ms - probe.started_ms
        if message.wall_ms and (replica := self.address_book.replica_at(sender)) is not None:
            self._clock.record_peer_time(replica, message.wall_ms, now, round_trip_ms=round_trip_ms)
        if not self.membership.table.layout.far:
            return
        self.summaries.send_loads(sender, with_inner=isinstance(message, messages.Ping))
        if self.routes.is_direct(sender, now_ms):
            self.roles.handle_direct_probe(sender, now_ms)
        if probe is None or isinstance(message, messages.Ping):
            return
        if sender != probe.address and not (
            probe.is_answered or self.routes.is_direct(probe.address, now_ms)
        ):
            self.routes.record_detour(probe.address, sender)
        for replica, wall_ms in self.summaries.apply(message.zones, probe.started_ms):
            self._clock.record_peer_time(replica, wall_ms, now, round_trip_ms=round_trip_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> None:
        """Count a frame from ``sender`` as a sign of life, if the handshake is complete."""
        replica = self.address_book.replica_at(sender)
        if replica is not None and self.address_book.is_handshake_complete(sender):
            is_forwarded = self.routes.is_forwarded(sender) and not self.routes.is_direct(sender, now_ms)
            self.membership.handle_peer_activity(replica, now_ms, is_forwarded=is_forwarded)
            self._successors.stage_if_changed()

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        self.routes.record_send_failed(to)
        self.handshake.discard_buffered(to)
        self.cluster_check.foreign_nodes.handle_send_failed(to)
        self.membership.handle_send_failed(to, now_ms)

    def handle_address_refused(self, address: Address, source_ip: str, now_ms: int) -> None:
        is_admitted = self.address_book.replica_at(address) is not None
        self.membership.conflicts.handle_refusal(address, source_ip, now_ms, is_admitted=is_admitted)

    def handle_new_identity(self) -> None:
        """Update the member table and the address book after this node has taken a new replica ID."""
        self.membership.table.set_local_member(self._local_member.record())
        self.address_book.handle_new_identity()

    def next_deadline_ms(self) -> int | None:
        return self.roles.next_deadline_ms()

    def handle_timer(self, now: Now) -> None:
        self.membership.handle_timer(now.monotonic_ms)
        self.roles.handle_timer(now.monotonic_ms)
        self._successors.stage_if_changed()
        for replica in self.absent_members.witness_departures(now):
            self._stage(replica)
        for dropped in self.absent_members.age_out(now):
            self._release_address(dropped)
        self.vote_on_clock(now)

    def vote_on_clock(self, now: Now) -> None:
        """Recompute the clock correction (``clocks/clock_skew.py``) from the peers that are live now."""
        live = self.membership.table.live_replicas()
        self._clock.vote(live, now)
        for replica in self._clock.offsets.take_missing_voters(live):
            self.membership.failure_detector.order.add_urgent(replica)

    def _release_address(self, dropped: Member) -> None:
        """Discard the handshake state of a dropped member, unless another replica has its address now."""
        self.routes.discard_unknown()
        self.summaries.discard_unknown()
        address = dropped.peer
        if self.address_book.replica_at(address) in (dropped.replica, None):
            self.address_book.forget(address)
            self.handshake.discard_buffered(address)
            self.membership.conflicts.release(address)

    # -- persistence

    def take_changes(self, now: Now) -> list[MemberChange]:
        """Drain the membership changes, log them, and stage them for the member table on disk."""
        if self.membership.table.has_changes:
            self.roles.review(now.monotonic_ms)
        changes = self.membership.table.take_changes()
        for replica in self.membership.table.take_unsaved():
            self.absent_members.update_departure(replica, now)
            self._stage(replica)
        self.absent_members.discard_reported_downtimes()
        self.copied_directory.unmark_if_unused()
        self.membership.replaced.handle_joined(
            change.member for change in changes if change.kind == "joined" and change.claim.is_present
        )
        self._successors.stage_if_changed()
        for change in changes:
            if change.kind != "role":
                self._effects.notify(member_event(change))
            if change.kind == "suspect":
                self._effects.count("suspicions")
        return changes

    def stage(self) -> None:
        """Stage the node's identity, the cluster identity and the entire member table."""
        self._local_member.stage()
        self.local_cluster.stage()
        self._successors.stage()
        self.absent_members.stage()
        self.copied_directory.stage()
        for replica in self.membership.table.peers:
            self._stage(replica)

    def _stage(self, replica: ReplicaId) -> None:
        """Stage the stored record of one member, or its deletion if the table no longer has the member."""
        peer = self.membership.table.peers.get(replica)
        name = f"{META_MEMBERS}{format_id(replica)}"
        since_ms = self.absent_members.gone_since_ms.get(replica, 0)
        row = None if peer is None else MemberRow(peer.member, peer.shared_claim, since_ms)
        self._group_commit.stage_meta(name, None if row is None else encode_member(row))

    def check_invariants(self) -> None:
        self.membership.check_invariants()
        table, local = self.membership.table, self._local_member.identity
        is_current = (table.local_member.replica, table.local_member.generation) == (
            local.replica,
            local.generation,
        )
        assert is_current, "the member record has an outdated identity"
        self.absent_members.check_invariants()
        self.handshake.check_invariants()

    # -- queries

    def is_cross_zone(self, address: Address) -> bool:
        """Return True if the member at ``address`` is in another zone."""
        replica = self.address_book.replica_at(address)
        member = None if replica is None else self.membership.table.find(replica)
        return member is not None and member.zone != self.membership.table.local_member.zone

    def shares_zone(self, address: Address) -> bool:
        """Return True if this node has a named zone, and the member at ``address`` is in it."""
        table, replica = self.membership.table, self.address_book.replica_at(address)
        member = None if replica is None else table.find(replica)
        own_zone = table.local_member.zone
        return own_zone != "" and member is not None and member.zone == own_zone


def _read_members(store: Store, effects: EffectQueue) -> list[MemberRow]:
    """Load the stored members with their versions lowered by one.

    Health problems are not stored. The member record with the higher version wins a merge, so the lowered
    version lets the full record from a peer replace the loaded record.
    """
    rows: list[MemberRow] = []
    for name, data in store.scan_meta(META_MEMBERS):
        try:
            row = decode_member(data)
        except EncodingError:
            effects.log("member-record-garbled", record=name)
            continue
        member = replace(row.member, version=max(row.member.version - 1, 0))
        rows.append(replace(row, member=member))
    return rows


# -- replaced members


class StoredSuccessors:
    """Keeps the evidence of ``ReplacedMembers`` on disk, in a record that older releases ignore."""

    _ROW = struct.Struct(">QIQ")
    """The predecessor, its generation, and the successor."""

    def __init__(self, replaced: ReplacedMembers, store: Store, group_commit: GroupCommit) -> None:
        self._replaced = replaced
        self._group_commit = group_commit
        data = store.get_meta(META_SUCCESSORS) or b""
        rows = () if len(data) % self._ROW.size else self._ROW.iter_unpack(data)
        self._staged = {old: ReplacementEvidence(generation, new) for old, generation, new in rows}
        replaced.evidence.update(self._staged)

    def stage_if_changed(self) -> None:
        if self._replaced.evidence != self._staged:
            self.stage()

    def stage(self) -> None:
        if self._staged or self._replaced.evidence:
            self._staged = dict(self._replaced.evidence)
            data = b"".join(self._ROW.pack(old, *seen) for old, seen in self._staged.items())
            self._group_commit.stage_meta(META_SUCCESSORS, data or None)


# -- members with a full disk


def has_full_disk(peers: PeerRegistry, address: Address) -> bool:
    """True if the member at ``address``, which may be this node, has announced that its disk is full."""
    table = peers.membership.table
    if address == table.local_member.peer:
        return RejectReason.DISK_FULL.value in table.local_member.health_problems
    replica = peers.address_book.replica_at(address)
    member = None if replica is None else table.find(replica)
    return member is not None and RejectReason.DISK_FULL.value in member.health_problems


def without_values(push: RumorPush) -> RumorPush | None:
    """Return ``push`` with only its deletes, for a member with a full disk, or None if it has only values.

    Such a member would discard the values. A push that loses a value also loses its sequence number. The
    sender then gets no acknowledgment, just as if the peer had received the value and rejected it. Offers are
    never deletes, and are always removed. Changes to accounts are kept, like deletes.
    """
    delete_indexes = [index for index, entry in enumerate(push.entries) if fits_full_disk(entry)]
    if len(delete_indexes) == len(push.entries) and not push.offers:
        return push
    if not delete_indexes:
        return None
    new_indexes = {index: new_index for new_index, index in enumerate(delete_indexes)}
    superseded = tuple(
        SupersededWrites(new_indexes[item.item_index], item.clock)
        for item in push.superseded
        if item.item_index in new_indexes
    )
    return RumorPush(NO_ACK_SEQUENCE, tuple(push.entries[index] for index in delete_indexes), (), superseded)


def member_event(change: MemberChange) -> MemberEvent:
    """Turns a change of the member table into an event, which says what has changed."""
    member = change.member
    fields: dict[str, str | int] = {
        "peer": member.peer,
        "member": member.name,
        "replica": format_id(member.replica),
    }
    if change.kind == "changed":
        fields["changes"] = _describe(change)
    return MemberEvent(f"member-{change.kind}", fields, member, change.claim)


def _describe(change: MemberChange) -> str:
    if change.previous is None:  # only the claim has changed
        return "stopped: false -> true" if change.claim.is_stopped else "stopped: true -> false"
    old, new = _attributes(change.previous), _attributes(change.member)
    differences = [
        f"{name}: {old.get(name, 'none')} -> {new.get(name, 'none')}"
        for name in old | new
        if old.get(name) != new.get(name)
    ]
    # A Redis offer can have a new version and the same contents, if this node missed the one in between.
    return "; ".join(differences) or "redis: announced again"


def _attributes(member: Member) -> dict[str, str | int]:
    """Return the parts of a record whose changes are reported, without those that are unset."""
    attributes: dict[str, str | int] = {
        "name": member.name,
        "peer": member.peer,
        "api": member.api,
        "software": member.software,
        "zone": member.zone,
        "features": member.features,
        "troubles": ",".join(member.health_problems),
        **{f"tags.{key}": repr(value) for key, value in member.tags if key != INNER_TAG[0]},
    }
    if (redis := member.redis) is not None:
        advertised = [
            f"{service.decode(errors='backslashreplace')}={address}" if service else address
            for service, address in redis.advertised
        ]
        attributes |= {
            "redis.role": redis.role.name.lower().replace("_", "-"),
            "redis.term": redis.term,
            "redis.master": "shared" if redis.is_shared else "",
            "redis.listener": redis.listener,
            "redis.advertised": ",".join([*advertised, "..."] if redis.is_truncated else advertised),
        }
    return {name: value for name, value in attributes.items() if value != ""}
