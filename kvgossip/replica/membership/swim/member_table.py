"""The member table: merges records and claims from any sender, and defends this node's own row.

Invariants:

* Only this node changes its own record and raises its own incarnation.
* A member's claim has the same generation as its record.
* A claim received from another node never marks a present member as down. It makes the member a suspect, with
  the minimum suspicion timeout. Claims of "left" and "forgotten" need no such check.
* A member that is cut off is down for this node alone. Merges and messages use its ``shared_claim``.
* The table holds at most ``MEMBERS_MAX`` peers (see ``has_capacity_for``).
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from kvgossip.config import MEMBERS_MAX, Tuning
from kvgossip.errors import EncodingError
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import EPHEMERAL_TAG, INNER_TAG, Member, MemberClaim, MemberRow, MemberState
from kvgossip.replica.membership.swim.member_rows import NO_REPLICA, MemberRows, TrackedMember
from kvgossip.replica.membership.swim.phi_accrual import PhiHistory
from kvgossip.replica.membership.swim.suspicion import Suspicion
from kvgossip.wire.messages import Claim, MemberRecord


@dataclass(frozen=True, slots=True)
class MemberChange:
    """A membership event. ``kind`` is ``joined``, ``restarted``, ``changed`` (its record), or a state.

    It is ``role`` if a member, or this node, has only become inner or ceased to be, which users are not told.
    """

    kind: str
    member: Member
    claim: MemberClaim
    previous: Member | None = None
    """For ``changed``, the replaced record. None if only ``claim.is_stopped`` has changed."""


class MemberTable(MemberRows):
    """Merges records and claims. Changes are passed to ``disseminate`` and queued for ``take_changes``."""

    def __init__(
        self,
        local_member: Member,
        stored_rows: Iterable[MemberRow],
        *,
        tuning: Tuning,
        disseminate: Callable[[MemberRecord | Claim], None],
    ) -> None:
        super().__init__(local_member, stored_rows)
        self.clone_detected = False
        self.refuted_count = 0
        self.rejected_count = 0
        self.will_return = False
        """If True, ``leave`` announces this node as stopped, unless it is ephemeral."""
        self._tuning = tuning
        self._disseminate = disseminate
        self._is_leaving = False
        self._changes: list[MemberChange] = []

    def has_capacity_for(self, claim: MemberClaim) -> bool:
        """Return True if a new member with this claim would be added.

        A full table accepts only a present member. To make room, it evicts an absent member known only from
        gossip (``_evictable``), or else one that no longer counts (``_departed``). A faulty node that
        invents members therefore cannot evict any member that this node has contacted and expects to return.
        """
        if len(self.peers) < MEMBERS_MAX:
            return True
        can_evict = bool(self._evictable or self._departed)
        return can_evict and claim.is_present

    @property
    def has_changes(self) -> bool:
        """True if there are changes or unsaved rows to drain, or a clone was detected."""
        return bool(self._changes or self._unsaved or self.clone_detected)

    def take_changes(self) -> list[MemberChange]:
        taken, self._changes = self._changes, []
        return taken

    def check_invariants(self) -> None:
        super().check_invariants()
        assert len(self.peers) <= MEMBERS_MAX

    # -- merges

    def merge_record(self, record: MemberRecord, now_ms: int) -> None:
        member, claim = record.member, record.claim
        if member.replica == self.local_member.replica:
            self.handle_report_about_self(claim, version=member.version, member=member)
            return
        peer = self.peers.get(member.replica)
        if peer is None:
            self._add_member(record, now_ms)
            return
        merged = peer.member.merge(member)
        if merged is not peer.member:
            self._apply_newer_record(peer, merged)
        if claim.generation == peer.member.generation:
            self.merge_claim(Claim(member.replica, claim, NO_REPLICA), now_ms)
            if not self.watches(peer):  # which this node will not ping
                self.confirm(member.replica)

    def merge_claim(self, message: Claim, now_ms: int) -> None:
        """Merge a claim from any sender. One about an unknown member or another generation is ignored."""
        if message.replica == self.local_member.replica:
            self.handle_report_about_self(message.claim)
            return
        peer = self.peers.get(message.replica)
        if peer is None or message.claim.generation != peer.member.generation:
            return
        claim = message.claim
        if peer.is_cut_off:
            if claim.state is not MemberState.SUSPECT and claim.outranks(peer.shared_claim):
                self._set_claim(peer, claim)
        # Another node's verdict only starts a short suspicion, since this node may still reach the member.
        elif claim.state is MemberState.DOWN and peer.claim.is_present:
            if claim.incarnation < peer.claim.incarnation:
                return
            claim = claim.with_state(MemberState.SUSPECT)
            self._merge_suspicion(peer, claim, message.suspected_by, now_ms)
            if peer.suspicion is not None:
                peer.suspicion.shorten_to_minimum()
        elif claim.state is MemberState.SUSPECT:
            self._merge_suspicion(peer, claim, message.suspected_by, now_ms)
        elif claim.outranks(peer.claim):
            self._set_claim(peer, claim)

    def confirm(self, replica: ReplicaId) -> None:
        """Confirm a row, on a frame from the member or a digest with the same generation of it."""
        peer = self.peers.get(replica)
        if peer is not None and not peer.is_confirmed:
            peer.is_confirmed = True
            self._reindex(peer)
            if peer.claim.is_present:
                self._report_change("alive", peer)

    # -- local observations

    def record_heard(self, peer: TrackedMember, now_ms: int) -> None:
        """Record that a frame arrived from ``peer`` itself.

        The member is then no longer second-hand, which protects it from eviction. The frame also disproves
        ``redirects_to``.
        """
        peer.heard_ms, peer.redirects_to = now_ms, None
        if peer.is_second_hand:
            peer.is_second_hand = False
            self._reindex(peer)

    def suspect(self, replica: ReplicaId, now_ms: int) -> None:
        """Suspect a member, because this node's probe of it failed."""
        peer = self.peers.get(replica)
        if peer is not None and peer.claim.is_present:
            self._merge_suspicion(
                peer, peer.claim.with_state(MemberState.SUSPECT), self.local_member.replica, now_ms
            )

    def declare(self, replica: ReplicaId, state: MemberState) -> None:
        """Declare a member down or forgotten on this node's own evidence. Never improves its state.

        A member is down if it did not refute a suspicion in time, or if another replica responds at its
        address.
        """
        peer = self.peers.get(replica)
        if peer is not None and peer.claim.state < state:
            self._set_claim(peer, peer.claim.with_state(state))

    def cut_off(self, peer: TrackedMember) -> None:
        """Regard a present member as down, without telling any other node."""
        self._replace_row(peer, peer.member, peer.claim.with_state(MemberState.DOWN), is_cut_off=True)
        self._report_change("down", peer)

    def reconnect(self, peer: TrackedMember) -> None:
        """Undo ``cut_off``."""
        self._replace_row(peer, peer.member, peer.shared_claim)
        if peer.is_confirmed:
            self._report_change("alive", peer)

    def mark_if_left(self, peer: TrackedMember) -> None:
        """Before an ephemeral member is forgotten, record a clean departure, which holds no tombstones."""
        if peer.claim.state is MemberState.LEFT and EPHEMERAL_TAG in peer.member.tags:
            self._replace_row(peer, peer.member, peer.claim.departed(will_return=True))

    def drop(self, replica: ReplicaId) -> None:
        """Remove a member that was forgotten long ago."""
        assert self.peers[replica].is_forgotten
        self._remove(self.peers[replica])

    def clear(self) -> None:
        """Remove all peers without disseminating or reporting any change."""
        self._remove_all()
        self._changes.clear()

    def restart_suspicion(self, replica: ReplicaId, now_ms: int) -> None:
        """Restart the suspicion timeout of a suspect that has sent a frame but has not yet refuted."""
        peer = self.peers[replica]
        peer.suspicion = self.suspects[replica] = self._new_suspicion(peer, self.local_member.replica, now_ms)

    # -- this node's own row

    def set_local_member(self, local_member: Member) -> None:
        """Replace this node's record and increment its version. A new replica ID starts at version 1."""
        if local_member.replica != self.local_member.replica:
            existing = self.peers.pop(local_member.replica, None)
            assert existing is None, "the new replica ID is already in use"
            self._set_local_row(replace(local_member, version=1), MemberClaim(local_member.generation))
            self._is_leaving = False
        else:
            self._set_local_row(replace(local_member, version=self.local_member.version + 1), self.claim)
        self._disseminate(MemberRecord(self.local_member, self.claim))

    def set_inner(self, *, is_inner: bool) -> None:
        local = self.local_member
        tags = {*local.tags, INNER_TAG} if is_inner else {*local.tags} - {INNER_TAG}
        self.set_local_member(replace(local, tags=tuple(sorted(tags))))
        self._changes.append(MemberChange("role", self.local_member, self.claim))

    def set_local_load(self, local_member: Member) -> None:
        """Update the load and Merkle root, which change too often to gossip and so spread by state sync."""
        self._set_local_row(replace(local_member, version=self.local_member.version + 1), self.claim)

    def leave(self) -> Claim:
        """Mark this node as having left, and return the claim that announces it."""
        self._is_leaving = True
        self._set_local_row(self.local_member, self._departed_claim(self.claim))
        message = Claim(self.local_member.replica, self.claim, suspected_by=NO_REPLICA)
        self._disseminate(message)
        return message

    def handle_report_about_self(
        self, claim: MemberClaim, *, version: int | None = None, member: Member | None = None
    ) -> None:
        """Handle what a peer believes about this node, and correct it if it would win a merge.

        The peer sends a ``claim`` alone, or with the ``version`` of its copy of this node's record, or with
        that whole record (``member``) as well. A winning claim is refuted with a higher incarnation, and a
        winning record with a higher version. A later generation means that another process has started from a
        copy of this node's data directory.
        """
        if claim.generation != self.local_member.generation:
            if claim.generation > self.local_member.generation:
                self.clone_detected = True
            return
        if claim.outranks(self.claim):
            self._refute(claim)
        if version is None:
            return
        is_forged = member is not None and self._would_replace_own_record(member)
        if version > self.local_member.version or is_forged:
            self._set_local_row(replace(self.local_member, version=version + 1), self.claim)
            self._disseminate(MemberRecord(self.local_member, self.claim))

    def take_clone_detected(self) -> bool:
        clone_detected, self.clone_detected = self.clone_detected, False
        return clone_detected

    # -- internals

    def _would_replace_own_record(self, member: Member) -> bool:
        """Return True for a record of this node that it did not publish, but that peers would prefer."""
        wins_merge = member.merge(self.local_member) is member
        return wins_merge and member != self.local_member

    def _departed_claim(self, claim: MemberClaim) -> MemberClaim:
        return claim.departed(will_return=self.will_return and EPHEMERAL_TAG not in self.local_member.tags)

    def _refute(self, claimed: MemberClaim) -> None:
        try:
            refuted = claimed.refuted()
        except EncodingError:
            # The incarnation is at its maximum, which this node never announced. Such a claim cannot be
            # outranked, so the node escapes it as a clone would, by taking a new replica ID.
            self.clone_detected = True
            return
        self.refuted_count += 1
        if self._is_leaving:
            refuted = self._departed_claim(refuted)
        self._set_local_row(self.local_member, refuted)
        self._disseminate(Claim(self.local_member.replica, refuted, suspected_by=NO_REPLICA))

    def _add_member(self, record: MemberRecord, now_ms: int) -> None:
        claim = record.claim
        if claim.state is MemberState.FORGOTTEN:
            return
        if not self.has_capacity_for(claim):
            self.rejected_count += 1
            return
        if len(self.peers) >= MEMBERS_MAX:
            candidates = self._evictable or self._departed
            oldest = next(iter(candidates.values()))
            self._remove(oldest)
        peer = TrackedMember(
            record.member, claim, is_confirmed=True, change_sequence=0, is_second_hand=True, joined_ms=now_ms
        )
        self._insert(peer)  # a suspect as alive, so that ``_merge_suspicion`` below starts its timeout
        self._mark_changed(peer)
        self._mark_unsaved(peer)
        self._report_change("joined", peer)
        if peer.claim.is_present:
            self._report_change("alive", peer)
        self._disseminate(MemberRecord(peer.member, peer.claim))
        if claim.state is MemberState.SUSPECT:
            self._merge_suspicion(peer, claim, NO_REPLICA, now_ms)

    def _apply_newer_record(self, peer: TrackedMember, member: Member) -> None:
        # Report and gossip only changes to persisted fields, health or the Redis port, not to load metrics.
        old = peer.member
        is_notable = member.differs_durably(old) or (member.health_problems, member.redis) != (
            old.health_problems,
            old.redis,
        )
        if member.is_restart_of(peer.member):
            # The new process starts as alive, with an empty heartbeat history for the phi accrual detector.
            peer.is_confirmed = True
            peer.phi = PhiHistory()
            self._replace_row(peer, member, MemberClaim(member.generation))
            self._report_change("restarted", peer)
            self._report_change("alive", peer)
        else:
            old_address = peer.address
            self._replace_row(peer, member, peer.claim, is_cut_off=peer.is_cut_off)
            if is_notable:
                self._report_change("role" if _is_role_change(old, member) else "changed", peer, previous=old)
            if peer.is_live and peer.address != old_address:
                self._report_change("alive", peer)  # it is newly reachable at that address
        if is_notable:
            self._mark_unsaved(peer)
            self._disseminate(MemberRecord(member, peer.shared_claim))

    def _merge_suspicion(
        self, peer: TrackedMember, claim: MemberClaim, accuser: ReplicaId, now_ms: int
    ) -> None:
        """Start a suspicion, or count ``accuser`` as confirming the current one. Gossip only what is new."""
        if claim.outranks(peer.claim):
            peer.suspicion = self.suspects[peer.member.replica] = self._new_suspicion(peer, accuser, now_ms)
            self._replace_row(peer, peer.member, claim)
            self._report_change("suspect", peer)
            self._disseminate(Claim(peer.member.replica, claim, accuser))
        elif claim == peer.claim and peer.suspicion is not None:
            is_new_accuser = peer.suspicion.confirm(accuser)
            if is_new_accuser:
                self._disseminate(Claim(peer.member.replica, claim, accuser))

    def _new_suspicion(self, peer: TrackedMember, accuser: ReplicaId, now_ms: int) -> Suspicion:
        local, watcher_count = self.local_member, None
        if self.layout.large_zones and self.is_in_other_zone(peer):  # a partition leaves only this border
            watcher_count = len(self.layout.borders.get(local.zone, ())) + (not local.is_inner)
        return Suspicion(
            accuser,
            member_count=self.present_count,
            watcher_count=watcher_count,
            tuning=self._tuning,
            now_ms=now_ms,
        )

    def _set_claim(self, peer: TrackedMember, claim: MemberClaim) -> None:
        was_live, old = peer.is_live, peer.claim
        if claim.state is MemberState.ALIVE:
            peer.is_confirmed = True
            if peer.suspicion is not None:  # a refutation is the only sign of a member that no helper reaches
                peer.record_answer(peer.suspicion.started_ms)
        self._replace_row(peer, peer.member, claim)
        self._disseminate(Claim(peer.member.replica, claim, NO_REPLICA))
        if claim.state is MemberState.ALIVE:
            if not was_live or old.state is MemberState.SUSPECT:
                self._report_change("alive", peer)
        elif claim.state is not old.state:
            self._report_change(claim.state.name.lower(), peer)
        elif claim.is_stopped != old.is_stopped:
            self._report_change("changed", peer)

    def _report_change(self, kind: str, peer: TrackedMember, *, previous: Member | None = None) -> None:
        self._changes.append(MemberChange(kind, peer.member, peer.claim, previous))


def _is_role_change(old: Member, new: Member) -> bool:
    """Return True if the tag of inner members is the only notable difference."""
    if {*old.tags} ^ {*new.tags} != {INNER_TAG} or (old.health_problems, old.redis) != (
        new.health_problems,
        new.redis,
    ):
        return False
    return not replace(new, tags=old.tags).differs_durably(old)
