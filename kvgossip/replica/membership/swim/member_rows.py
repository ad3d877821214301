"""Stores and indexes the rows of the member table. ``member_table.py`` adds the rules for changing them.

Invariants:

* The indexes and ``present_count`` match the rows.
* ``fingerprint`` is the sum of the hashes of all rows except forgotten ones, so it is equal on two nodes
  that agree about every member.
"""

import struct
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field, replace

from xxhash import xxh3_64_intdigest

from kvgossip.config import FEATURES_MIN
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberRow, MemberState
from kvgossip.replica.interface.status import state_name
from kvgossip.replica.membership.swim.phi_accrual import PhiHistory
from kvgossip.replica.membership.swim.suspicion import Suspicion
from kvgossip.wire.messages import Claim, MemberRecord

NO_REPLICA = ReplicaId(0)
"""Stands in for the accuser in a claim that is not a suspicion, or whose accuser is unknown."""

FORWARDING_FEATURES = 16
"""The first feature level with borders and forwarded frames. An older member turns both off."""

_ROW = struct.Struct(">QIQIB")
_ID = struct.Struct(">Q")
_U64_MASK = (1 << 64) - 1


@dataclass(slots=True)
class TrackedMember:
    """The row of another member: what the cluster says about it, and what this node has observed."""

    member: Member
    claim: MemberClaim
    is_confirmed: bool
    change_sequence: int
    """The table's change count when this row last changed. Recently changed rows are synced first."""
    suspicion: Suspicion | None = None
    is_second_hand: bool = False
    """True if this process learned of the member from other nodes, and has received no frame from it."""
    heard_ms: int | None = None
    """When the last frame arrived from the member itself, or None if none has since this node started."""
    heard_indirectly_ms: int | None = None
    """When this node began the last probe or suspicion that the member answered, even through others."""
    joined_ms: int | None = None
    """When this node learned of the member, or None if that was before the last restart."""
    redirects_to: Address | None = None
    """The address advertised by the node that now responds at the member's address, if it differs."""
    notified_ms: int | None = None
    """When the member was last notified that this node considers it absent, so that it can refute."""
    round_trip_ms: int | None = None
    """The round-trip time of the last probe that the member acknowledged directly."""
    phi: PhiHistory = field(default_factory=PhiHistory)
    is_cut_off: bool = False
    """True if it is down only because its zone has no live border. That is never gossiped."""
    placement: tuple[object, ...] = ()
    """The parts of this row from which the ``ZoneLayout`` was built."""

    @property
    def address(self) -> Address:
        return self.member.peer

    @property
    def shared_claim(self) -> MemberClaim:
        """The claim as other nodes are told it."""
        return self.claim.with_state(MemberState.ALIVE) if self.is_cut_off else self.claim

    @property
    def last_run_ms(self) -> int | None:
        """The latest time at which the member is known to have been running."""
        if self.heard_ms is None or self.heard_indirectly_ms is None:
            return self.heard_indirectly_ms if self.heard_ms is None else self.heard_ms
        return max(self.heard_ms, self.heard_indirectly_ms)

    @property
    def is_live(self) -> bool:
        return self.is_confirmed and self.claim.is_present and not self.is_outdated

    @property
    def is_outdated(self) -> bool:
        """True if its release is too old for this node. Other members may still report it as present."""
        return self.member.features < FEATURES_MIN

    @property
    def is_forgotten(self) -> bool:
        return self.claim.state is MemberState.FORGOTTEN

    @property
    def is_evictable(self) -> bool:
        return self.is_second_hand and not self.claim.is_present

    @property
    def needs_reconnect(self) -> bool:
        return self.claim.state is MemberState.DOWN or (self.claim.is_present and not self.is_live)

    @property
    def is_known_only_through_others(self) -> bool:
        """True if it is second-hand, or no frame has come directly since the last probe that it answered."""
        if self.heard_indirectly_ms is None:
            return self.is_second_hand
        return self.heard_ms is None or self.heard_ms < self.heard_indirectly_ms

    def has_run_since(self, since_ms: int | None) -> bool:
        at_ms = self.last_run_ms
        return at_ms is not None and (since_ms is None or at_ms > since_ms)

    def record_answer(self, asked_ms: int) -> None:
        """Record an answer to a probe or suspicion that began at ``asked_ms``. It may have been relayed."""
        if self.heard_indirectly_ms is None or asked_ms > self.heard_indirectly_ms:
            self.heard_indirectly_ms = asked_ms


def claim_about(peer: TrackedMember) -> Claim:
    # The message names only one accuser. Any will do, and ``min`` makes the choice deterministic.
    accuser = min(peer.suspicion.accusers) if peer.suspicion is not None else NO_REPLICA
    return Claim(peer.member.replica, peer.shared_claim, accuser)


def addresses(peers: Iterable[TrackedMember]) -> list[Address]:
    return sorted({peer.member.peer for peer in peers})


class ZoneLayout:
    """The rows by zone and role, as of their last change. Its terms are those of ``membership/border``."""

    def __init__(self, local: Member, peers: Iterable[TrackedMember]) -> None:
        self.near: dict[Address, TrackedMember] = {}
        self.far: dict[Address, TrackedMember] = {}
        """The known members of this zone and of the others. At a shared address, a live one is preferred."""
        self.live: dict[str, list[TrackedMember]] = {}
        """The live peers of each zone that has any."""
        self.borders: dict[str, list[TrackedMember]] = {}
        """Those of ``live`` that are not inner."""
        self.large_zones = {local.zone} if local.is_inner else set()
        """The zones with an inner member."""
        self.zones_with_border: set[str] = set()
        """Unlike in ``borders``, a row from the disk counts, as does a cut-off member that has moved up."""
        self.has_other_zones = self.has_cut_off = False
        self.can_forward = True
        for peer in peers:
            member, is_live = peer.member, peer.is_live
            if peer.is_forgotten or member.peer == local.peer:
                continue
            by_address = self.near if member.zone == local.zone else self.far
            if is_live or member.peer not in by_address or not by_address[member.peer].claim.is_present:
                by_address[member.peer] = peer
            if not peer.claim.is_counted:
                continue
            self.has_other_zones |= member.zone != local.zone
            self.can_forward &= member.features >= FORWARDING_FEATURES
            if is_live:
                self.live.setdefault(member.zone, []).append(peer)
            self.has_cut_off |= peer.is_cut_off
            if member.is_inner:
                self.large_zones.add(member.zone)
                continue
            if peer.shared_claim.is_present:
                self.zones_with_border.add(member.zone)
            if is_live:
                self.borders.setdefault(member.zone, []).append(peer)


class MemberRows:
    """The queries of ``MemberTable``, and the primitive updates from which it builds its merges."""

    def __init__(self, local_member: Member, stored_rows: Iterable[MemberRow]) -> None:
        self.local_member = local_member
        self.claim = MemberClaim(local_member.generation)
        """This node's claim about itself."""
        self.peers: dict[ReplicaId, TrackedMember] = {}
        self.fingerprint = _row_hash(local_member, self.claim)
        self.present_count = 1
        """How many members are present, this node included."""
        self.same_zone, self.other_zone = ReplicaPool(), ReplicaPool()
        """The live members of the local zone, and of all other zones."""
        self.to_reconnect: dict[ReplicaId, TrackedMember] = {}
        """The members that are down, unconfirmed or outdated, which ``Membership`` keeps trying to reach."""
        self.stopped: dict[ReplicaId, TrackedMember] = {}
        """The members that have stopped and still count, which ``Membership`` contacts now and then."""
        self.suspects: dict[ReplicaId, Suspicion] = {}
        self._evictable: dict[ReplicaId, TrackedMember] = {}
        """The absent members that are known only second-hand. A full table evicts these first."""
        self._departed: dict[ReplicaId, TrackedMember] = {}
        """The members that are forgotten, or have left and are not stopped."""
        self._live: dict[ReplicaId, TrackedMember] | None = None
        """The result of ``live``, which every timer needs. A change discards it, and never modifies it."""
        self._layout: ZoneLayout | None = None
        self._unsaved: dict[ReplicaId, None] = {}
        """An ordered set for ``take_unsaved``."""
        self._change_count = 0
        for row in stored_rows:
            if row.member.replica != local_member.replica:
                peer = TrackedMember(row.member, row.claim, is_confirmed=False, change_sequence=0)
                if row.claim.is_present and row.since_wall_ms and row.member.is_inner:
                    peer.claim, peer.is_cut_off = row.claim.with_state(MemberState.DOWN), True
                self._insert(peer)

    # -- queries

    def find(self, replica: ReplicaId) -> Member | None:
        peer = self.peers.get(replica)
        return None if peer is None else peer.member

    def live(self) -> Iterator[TrackedMember]:
        """Yield the live peers, except any previous owner of this node's address."""
        return iter(self._live_by_replica().values())

    def live_replicas(self) -> Set[ReplicaId]:
        """Return the replica IDs of the peers that ``live`` yields."""
        return self._live_by_replica().keys()

    @property
    def has_live(self) -> bool:
        return bool(self.same_zone) or bool(self.other_zone)

    def is_in_other_zone(self, peer: TrackedMember) -> bool:
        return peer.member.zone != self.local_member.zone

    @property
    def layout(self) -> ZoneLayout:
        if self._layout is None:
            self._layout = ZoneLayout(self.local_member, self.peers.values())
        return self._layout

    def watches(self, peer: TrackedMember) -> bool:
        """Return True if this node probes ``peer``, and keeps a link to it."""
        return watch_each_other(self.local_member, peer.member)

    def watched(self) -> list[TrackedMember]:
        """Return the live peers that this node watches."""
        return list(filter(self.watches, self.live()) if self.layout.large_zones else self.live())

    def watched_in_other_zones(self) -> list[ReplicaId]:
        """Return the live members of other zones that this node watches. Callers must not change the list."""
        layout, local = self.layout, self.local_member
        if not layout.large_zones:
            return self.other_zone.order
        borders = () if local.is_inner else layout.borders.items()
        return [peer.member.replica for zone, border in borders if zone != local.zone for peer in border]

    def is_compared_without_loads(self, address: Address) -> bool:
        """Return True if the tables of this node and the one at ``address`` may differ in their loads."""
        return bool(self.layout.large_zones) and address in self.layout.far

    def stable_hashes(self) -> Iterator[tuple[ReplicaId, int]]:
        """Yield a hash of each row without the load and the Merkle root, which change every few seconds."""
        yield self.local_member.replica, _stable_hash(self.local_member, self.claim)
        for peer in self.known():
            yield peer.member.replica, _stable_hash(peer.member, peer.shared_claim)

    def fingerprint_for(self, address: Address) -> int:
        if not self.is_compared_without_loads(address):
            return self.fingerprint
        return sum(row_hash for _, row_hash in self.stable_hashes()) & _U64_MASK

    def expected_members(self) -> list[TrackedMember]:
        """Return the peers that have not left, including those that are down and expected to return.

        Operations that must be safe for every member, such as tombstone GC, wait for all of them.
        """
        return [peer for peer in self.known() if peer.claim.state < MemberState.LEFT]

    def counted_members(self) -> list[TrackedMember]:
        """Return the peers that count toward a quorum: the expected members and the stopped ones."""
        return [peer for peer in self.peers.values() if peer.claim.is_counted]

    @property
    def has_majority(self) -> bool:
        """True if more than half of the counted members are present, including this node."""
        member_count = 1 + len(self.peers) - len(self._departed)
        return 2 * self.present_count > member_count

    @property
    def has_live_majority(self) -> bool:
        """Like ``has_majority``, but a member that is present only according to the disk is missing."""
        member_count = 1 + len(self.peers) - len(self._departed)
        return 2 * (1 + len(self._live_by_replica())) > member_count

    def has_running_majority(self, since_ms: int | None = None) -> bool:
        """Like ``has_live_majority``, but a member must have been heard from, directly or through others.

        That must have been after ``since_ms``, or else at any time since this process started. Being live is
        not enough: nodes that restart together confirm each other's stored rows, even those of dead members.
        """
        member_count = 1 + len(self.peers) - len(self._departed)
        return 2 * (1 + sum(peer.has_run_since(since_ms) for peer in self.live())) > member_count

    def has_majority_heard_since(self, since_ms: int) -> bool:
        """Return True if this node and the members that it has heard from since then are a majority.

        A member that is known only through others counts until it is suspected, because this node cannot ask
        it. Stopped members take no writes, and are left out.
        """
        expected = self.expected_members()
        heard_count = sum(
            (peer.heard_ms is not None and peer.heard_ms >= since_ms)
            or (peer.is_known_only_through_others and peer.claim.state is MemberState.ALIVE)
            for peer in expected
        )
        return 2 * (1 + heard_count) > 1 + len(expected)

    def expected_fingerprint(self) -> int:
        """Return the fingerprint of the set of expected members, including this node.

        Unlike ``fingerprint``, it covers only replica IDs, so it shows whether two nodes wait for the same
        members even if they disagree about who is down.
        """
        replicas = [self.local_member.replica, *(peer.member.replica for peer in self.expected_members())]
        return xxh3_64_intdigest(b"".join(map(_ID.pack, sorted(replicas))))

    def known(self) -> Iterator[TrackedMember]:
        return (peer for peer in self.peers.values() if not peer.is_forgotten)

    def record_of(self, replica: ReplicaId) -> MemberRecord | None:
        """Return a member's row as a wire message, or None if it is unknown or forgotten."""
        if replica == self.local_member.replica:
            return MemberRecord(self.local_member, self.claim)
        peer = self.peers.get(replica)
        return None if peer is None or peer.is_forgotten else MemberRecord(peer.member, peer.shared_claim)

    def take_unsaved(self) -> list[ReplicaId]:
        """Drain the members whose rows were added, changed or removed, and so must be stored again.

        A suspicion and a change of load do not count, because neither survives a restart.
        """
        taken, self._unsaved = self._unsaved, {}
        return list(taken)

    def check_invariants(self) -> None:
        assert self.local_member.replica not in self.peers
        fingerprint = _row_hash(self.local_member, self.claim)
        for replica, peer in self.peers.items():
            assert replica == peer.member.replica
            assert peer.claim.generation == peer.member.generation
            assert (peer.suspicion is not None) == (peer.claim.state is MemberState.SUSPECT)
            assert (replica in self.suspects) == (peer.suspicion is not None)
            fingerprint += _row_hash(peer.member, peer.shared_claim)
            assert not peer.is_cut_off or peer.claim.state is MemberState.DOWN
            assert peer.placement == _placement(peer)
            assert (replica in self.same_zone or replica in self.other_zone) == peer.is_live
            assert not (replica in self.same_zone and replica in self.other_zone)
            assert (replica in self.to_reconnect) == peer.needs_reconnect
            assert (replica in self.stopped) == peer.claim.is_stopped
            assert (replica in self._evictable) == peer.is_evictable
            assert (replica in self._departed) != peer.claim.is_counted
        for index in (
            self.to_reconnect,
            self.stopped,
            self._evictable,
            self._departed,
            self.suspects,
            self.same_zone.order,
            self.other_zone.order,
        ):
            assert all(replica in self.peers for replica in index)
        assert self.fingerprint == fingerprint & _U64_MASK
        assert self.present_count == 1 + sum(p.claim.is_present for p in self.peers.values())
        assert self._live is None or list(self._live) == list(self._find_live())

    def _live_by_replica(self) -> dict[ReplicaId, TrackedMember]:
        if self._live is None:
            self._live = self._find_live()
        return self._live

    def _find_live(self) -> dict[ReplicaId, TrackedMember]:
        local_address = self.local_member.peer
        return {
            replica: peer
            for replica, peer in self.peers.items()
            if peer.is_live and peer.member.peer != local_address
        }

    # -- updates, for use by ``MemberTable``

    def _set_local_row(self, local_member: Member, claim: MemberClaim) -> None:
        self._add_to_fingerprint(-_row_hash(self.local_member, self.claim) + _row_hash(local_member, claim))
        if local_member.peer != self.local_member.peer:
            self._live = self._layout = None
        elif local_member.is_inner != self.local_member.is_inner:
            self._layout = None
        self.local_member, self.claim = local_member, claim

    def _insert(self, peer: TrackedMember) -> None:
        """Add a row. A suspect, such as one loaded from disk, has no suspicion timer and starts as alive."""
        peer.claim = _without_suspicion(peer.claim)
        self.peers[peer.member.replica] = peer
        if peer.claim.is_present:
            self.present_count += 1
        self._add_to_fingerprint(_row_hash(peer.member, peer.shared_claim))
        self._reindex(peer)

    def _replace_row(
        self, peer: TrackedMember, member: Member, claim: MemberClaim, *, is_cut_off: bool = False
    ) -> None:
        self._add_to_fingerprint(-_row_hash(peer.member, peer.shared_claim))
        if claim.is_present != peer.claim.is_present:
            self.present_count += 1 if claim.is_present else -1
        if _without_suspicion(claim) != _without_suspicion(peer.claim) or is_cut_off != peer.is_cut_off:
            self._mark_unsaved(peer)
        peer.member, peer.claim, peer.is_cut_off = member, claim, is_cut_off
        self._add_to_fingerprint(_row_hash(member, peer.shared_claim))
        if claim.state is not MemberState.SUSPECT:
            peer.suspicion = None
            self.suspects.pop(member.replica, None)
        self._reindex(peer)
        self._mark_changed(peer)

    def _remove(self, peer: TrackedMember) -> None:
        """Remove a member that is not present, and so is not in the zone pools or in ``present_count``."""
        replica = peer.member.replica
        del self.peers[replica]
        self._live = self._layout = None
        self.to_reconnect.pop(replica, None)
        self.stopped.pop(replica, None)
        self._evictable.pop(replica, None)
        self._departed.pop(replica, None)
        self._add_to_fingerprint(-_row_hash(peer.member, peer.shared_claim))
        self._mark_unsaved(peer)

    def _remove_all(self) -> None:
        for peer in list(self.peers.values()):
            self.same_zone.discard(peer.member.replica)
            self.other_zone.discard(peer.member.replica)
            self.suspects.pop(peer.member.replica, None)
            if peer.claim.is_present:
                self.present_count -= 1
            self._remove(peer)

    def _reindex(self, peer: TrackedMember) -> None:
        replica = peer.member.replica
        if peer.member.zone == self.local_member.zone:
            pool, wrong_pool = self.same_zone, self.other_zone
        else:
            pool, wrong_pool = self.other_zone, self.same_zone
        wrong_pool.discard(replica)  # the member's zone may have changed
        if peer.is_live:
            pool.add(replica)
        else:
            pool.discard(replica)
        is_listed = peer.is_live and peer.member.peer != self.local_member.peer
        if self._live is not None and is_listed != (replica in self._live):
            self._live = None
        if peer.placement != (placement := _placement(peer)):
            peer.placement, self._layout = placement, None
        _update_index(self.to_reconnect, peer, belongs=peer.needs_reconnect)
        _update_index(self.stopped, peer, belongs=peer.claim.is_stopped)
        _update_index(self._evictable, peer, belongs=peer.is_evictable)
        _update_index(self._departed, peer, belongs=not peer.claim.is_counted)

    def _mark_changed(self, peer: TrackedMember) -> None:
        self._change_count += 1
        peer.change_sequence = self._change_count

    def _mark_unsaved(self, peer: TrackedMember) -> None:
        self._unsaved[peer.member.replica] = None

    def _add_to_fingerprint(self, difference: int) -> None:
        self.fingerprint = (self.fingerprint + difference) & _U64_MASK


def watch_each_other(one: Member, other: Member) -> bool:
    return one.zone == other.zone or not (one.is_inner or other.is_inner)


def _placement(peer: TrackedMember) -> tuple[object, ...]:
    member, claim = peer.member, peer.claim
    state = (peer.is_live, claim.is_present, claim.is_counted, peer.is_forgotten, peer.is_cut_off)
    return member.peer, member.zone, member.is_inner, member.features, state


def _without_suspicion(claim: MemberClaim) -> MemberClaim:
    return claim.with_state(MemberState.ALIVE) if claim.state is MemberState.SUSPECT else claim


def _update_index(index: dict[ReplicaId, TrackedMember], peer: TrackedMember, *, belongs: bool) -> None:
    if belongs:
        index[peer.member.replica] = peer
    else:
        index.pop(peer.member.replica, None)


def _row_hash(member: Member, claim: MemberClaim) -> int:
    """Return a row's contribution to the table fingerprint, which is 0 for a forgotten member.

    Each node drops forgotten rows in its own time, so they must not make two fingerprints differ.
    """
    if claim.state is MemberState.FORGOTTEN:
        return 0
    row = _ROW.pack(member.replica, claim.generation, member.version, claim.incarnation, claim.state)
    return xxh3_64_intdigest(row)


def _stable_hash(member: Member, claim: MemberClaim) -> int:
    row = _ROW.pack(member.replica, claim.generation, member.accounts_digest, claim.incarnation, claim.state)
    tags = (text for tag in member.tags for text in tag)
    texts = "\n".join((member.peer, member.api, *tags, *member.health_problems))
    return xxh3_64_intdigest(row + texts.encode(), member.account_mode)


class ReplicaPool:
    """An indexable set with constant-time insertion, removal and lookup.

    Invariant: ``_index`` maps each replica to its position in ``order``. Removal moves the last element into
    the gap, so the order is determined by the sequence of operations alone.
    """

    __slots__ = ("_index", "order")

    def __init__(self) -> None:
        self.order: list[ReplicaId] = []
        """All replicas, for random selection. Callers must not change it."""
        self._index: dict[ReplicaId, int] = {}

    def __len__(self) -> int:
        return len(self.order)

    def __contains__(self, replica: ReplicaId) -> bool:
        return replica in self._index

    def add(self, replica: ReplicaId) -> None:
        if replica not in self._index:
            self._index[replica] = len(self.order)
            self.order.append(replica)

    def discard(self, replica: ReplicaId) -> None:
        index = self._index.pop(replica, None)
        if index is None:
            return
        last = self.order.pop()
        if last != replica:
            self.order[index] = last
            self._index[last] = index


def state_of(peer: TrackedMember) -> str:
    """Return a member's state for display. One not heard from since startup is shown as suspect."""
    if peer.claim.is_present and not peer.is_confirmed:
        return state_name(replace(peer.claim, state=MemberState.SUSPECT))
    if peer.claim.is_present and peer.is_outdated:  # only other members can reach it
        return state_name(replace(peer.claim, state=MemberState.DOWN))
    return state_name(peer.claim)
