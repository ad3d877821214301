"""The member table of one node: records and standings, merged from any sender, and what changed by that.

Invariants: this node alone writes its own record and raises its own incarnation. The standing of a member is
one of the generation of its record. Nobody is declared down on another's word: such a claim makes it a
suspect here, and hastens a suspicion that is under way. ``fingerprint`` is the sum of the hashes of all rows,
so two nodes that agree on every member (forgotten ones do not count) have the same one.

There are at most ``MEMBERS_MAX`` others. Beyond that a stranger that is present takes the place of a *ghost*:
a member that is gone, and that this node knows only from others. Without ghosts it takes the place of a
member that has left or is forgotten. Otherwise the stranger is refused and counted. So a node that invents
members without end pushes out none that this node has met and still waits for.

A member is *live* here when it is present (alive or suspect) and proven: heard of since this start.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace

from xxhash import xxh3_64_intdigest

from kvgossip.config import Tuning
from kvgossip.errors import EncodingError
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member, MemberClaim, MemberRow, MemberState
from kvgossip.protocol.swim.phi_accrual import PhiHistory
from kvgossip.protocol.swim.random_set import ReplicaPool
from kvgossip.protocol.swim.suspicion import Suspicion
from kvgossip.wire.messages import Claim, Record

MEMBERS_MAX = 4_096
"""Other members that a node remembers, those that are gone among them: some 1 KiB each."""
NOBODY = ReplicaId(0)
_ROW = struct.Struct(">QIQIB")
_ID = struct.Struct(">Q")
_U64_MASK = (1 << 64) - 1


@dataclass(slots=True)
class TrackedMember:
    """A member other than this node."""

    member: Member
    standing: MemberClaim
    is_proven: bool
    changed: int
    """The table's count of changes when this row last changed. Rows that changed last are sent first."""
    suspicion: Suspicion | None = None
    is_hearsay: bool = False
    """True if this start learned of it from others, and no frame of its own has come yet."""
    heard_ms: int | None = None
    joined_ms: int | None = None
    """When this node learned of it; None if that was before this start."""
    leads_to: Address | None = None
    """What the node that answered at its address advertises, if that is another address."""
    notified_ms: int | None = None
    """When it last got a notice that it is gone here, although it speaks."""
    round_trip_ms: int | None = None
    """How long the last probe took that it answered itself."""
    phi: PhiHistory = field(default_factory=PhiHistory)

    @property
    def is_live(self) -> bool:
        return self.is_proven and self.standing.is_present

    @property
    def is_forgotten(self) -> bool:
        return self.standing.state is MemberState.FORGOTTEN

    @property
    def is_ghost(self) -> bool:
        """True if it is gone, and this node knows only from others that it ever existed."""
        return self.is_hearsay and not self.standing.is_present

    @property
    def is_silent(self) -> bool:
        """True if this node keeps trying to reach it: it is down, or was not heard of in this start."""
        return self.standing.state is MemberState.DOWN or (self.standing.is_present and not self.is_proven)


@dataclass(frozen=True, slots=True)
class MemberChange:
    """``kind``: ``joined`` (new here), ``restarted``, ``changed`` (its record), or its new state."""

    kind: str
    member: Member
    standing: MemberClaim


class MemberTable:
    """Merges records and claims. News goes to ``spread``, which passes it on, and to ``take_changes``."""

    def __init__(
        self,
        me: Member,
        known: Iterable[MemberRow],
        *,
        tuning: Tuning,
        spread: Callable[[Record | Claim], None],
    ) -> None:
        self.me = me
        self.standing = MemberClaim(me.generation)
        self.peers: dict[ReplicaId, TrackedMember] = {}
        self.fingerprint = _hash(me, self.standing)
        self.present_count = 1
        """How many members are alive or suspect, this node included."""
        self.near, self.far = ReplicaPool(), ReplicaPool()
        """The live members of this node's zone, and those of the others."""
        self.silent: dict[ReplicaId, TrackedMember] = {}
        self.suspects: dict[ReplicaId, Suspicion] = {}
        self._ghosts: dict[ReplicaId, TrackedMember] = {}
        self._departed: dict[ReplicaId, TrackedMember] = {}
        """Those that have left or are forgotten."""
        self._dropped: list[ReplicaId] = []
        self.found_copy = False
        """True if a later start of this node's own replica id was heard of since ``take_found_copy``."""
        self.refuted_count = 0
        self.strangers_refused = 0
        self._is_leaving = False
        self._tuning = tuning
        self._spread = spread
        self._change_count = 0
        self._changes: list[MemberChange] = []
        for row in known:
            if row.member.replica != me.replica:
                self._insert(TrackedMember(row.member, row.standing, is_proven=False, changed=0))

    # -- queries

    def find(self, replica: ReplicaId) -> Member | None:
        peer = self.peers.get(replica)
        return None if peer is None else peer.member

    def live(self) -> Iterator[TrackedMember]:
        """The live members, but none at this node's own address: it had the address before."""
        own = self.me.peer
        return (peer for peer in self.peers.values() if peer.is_live and peer.member.peer != own)

    @property
    def has_live(self) -> bool:
        return bool(self.near) or bool(self.far)

    def has_room_for(self, standing: MemberClaim) -> bool:
        """True if a stranger of that standing would be remembered. A full table takes none that is gone."""
        return len(self.peers) < MEMBERS_MAX or (bool(self._ghosts or self._departed) and standing.is_present)

    def waited_for(self) -> list[TrackedMember]:
        """All members but those that have left: what must not go wrong for them waits until they are
        there."""
        return [peer for peer in self.known() if peer.standing.state < MemberState.LEFT]

    @property
    def has_majority(self) -> bool:
        """True if more than half of the members that are waited for are present, this node included."""
        return 2 * self.present_count > 1 + len(self.peers) - len(self._departed)

    def waited_fingerprint(self) -> int:
        """The fingerprint of the set of members that are waited for, this node among them."""
        replicas = [self.me.replica, *(peer.member.replica for peer in self.waited_for())]
        return xxh3_64_intdigest(b"".join(map(_ID.pack, sorted(replicas))))

    def known(self) -> Iterator[TrackedMember]:
        """All that are not forgotten."""
        return (peer for peer in self.peers.values() if not peer.is_forgotten)

    def record_of(self, replica: ReplicaId) -> Record | None:
        if replica == self.me.replica:
            return Record(self.me, self.standing)
        peer = self.peers.get(replica)
        return None if peer is None or peer.is_forgotten else Record(peer.member, peer.standing)

    @property
    def has_news(self) -> bool:
        """True if there are changes or dropped members to take, or a copy was found."""
        return bool(self._changes or self._dropped or self.found_copy)

    def take_found_copy(self) -> bool:
        """True if this node's directory turned out to be a copy since the last call."""
        found_copy, self.found_copy = self.found_copy, False
        return found_copy

    def take_changes(self) -> list[MemberChange]:
        """What changed since the last call, for the log, the table on disk, and whoever reacts to a heal."""
        taken, self._changes = self._changes, []
        return taken

    def take_dropped(self) -> list[ReplicaId]:
        """Members that were removed from the table since the last call."""
        taken, self._dropped = self._dropped, []
        return taken

    def check_invariants(self) -> None:
        assert self.me.replica not in self.peers
        fingerprint = _hash(self.me, self.standing)
        for replica, peer in self.peers.items():
            assert replica == peer.member.replica
            assert peer.standing.generation == peer.member.generation
            assert (peer.suspicion is not None) == (peer.standing.state is MemberState.SUSPECT)
            assert (replica in self.suspects) == (peer.suspicion is not None)
            fingerprint += _hash(peer.member, peer.standing)
            assert (replica in self.near or replica in self.far) == peer.is_live
            assert not (replica in self.near and replica in self.far)
            assert (replica in self.silent) == peer.is_silent
            assert (replica in self._ghosts) == peer.is_ghost
            assert (replica in self._departed) == (peer.standing.state >= MemberState.LEFT)
        assert len(self.peers) <= MEMBERS_MAX
        for found in (
            self.silent,
            self._ghosts,
            self._departed,
            self.suspects,
            self.near.order,
            self.far.order,
        ):
            assert all(replica in self.peers for replica in found)
        assert self.fingerprint == fingerprint & _U64_MASK
        assert self.present_count == 1 + sum(p.standing.is_present for p in self.peers.values())

    # -- this node

    def set_me(self, me: Member) -> None:
        """Replace this node's own record and raise its version. A new replica id begins at version 1."""
        if me.replica != self.me.replica:
            gone = self.peers.pop(me.replica, None)
            assert gone is None, "a new replica id is nobody's"
            self._set_own(replace(me, version=1), MemberClaim(me.generation))
            self._is_leaving = False
        else:
            self._set_own(replace(me, version=self.me.version + 1), self.standing)
        self._spread(Record(self.me, self.standing))

    def set_my_load(self, me: Member) -> None:
        """Replace this node's own record if only load and root differ. Digests spread that, not news."""
        self._set_own(replace(me, version=self.me.version + 1), self.standing)

    def leave(self) -> Claim:
        """This node leaves. Returns the claim that says so."""
        self._is_leaving = True
        self._set_own(self.me, self.standing.worsened(MemberState.LEFT))
        claim = Claim(self.me.replica, self.standing, NOBODY)
        self._spread(claim)
        return claim

    # -- merges

    def take_record(self, record: Record, now_ms: int) -> None:
        """Merge a member's record, whoever sent it."""
        member, standing = record.member, record.standing
        if member.replica == self.me.replica:
            self.hear_of_me(member.version, standing, member)
            return
        peer = self.peers.get(member.replica)
        if peer is None:
            self._meet(record, now_ms)
            return
        merged = peer.member.merge(member)
        if merged is not peer.member:
            self._update(peer, merged)
        if standing.generation == peer.member.generation:
            self.take_claim(Claim(member.replica, standing, NOBODY), now_ms)

    def take_claim(self, claim: Claim, now_ms: int) -> None:
        """Merge a claim about a member, whoever sent it. One about a stranger or another start is ignored."""
        if claim.replica == self.me.replica:
            self.hear_of_me(0, claim.standing)
            return
        peer = self.peers.get(claim.replica)
        if peer is None or claim.standing.generation != peer.member.generation:
            return
        standing = claim.standing
        if standing.state is MemberState.DOWN and peer.standing.is_present:
            if standing.incarnation < peer.standing.incarnation:
                return
            standing = standing.worsened(MemberState.SUSPECT)
            self._suspect(peer, standing, claim.by, now_ms)
            if peer.suspicion is not None:
                peer.suspicion.hasten()
        elif standing.state is MemberState.SUSPECT:
            self._suspect(peer, standing, claim.by, now_ms)
        elif standing.outranks(peer.standing):
            self._set_standing(peer, standing)

    def hear_of_me(self, version: int, standing: MemberClaim, member: Member | None = None) -> None:
        """A peer has a record or standing of this node itself, which only this node may change.

        If it is newer than this node's own, this node answers with a still newer one. If it is of a later
        start, this node's directory was copied.
        """
        if standing.generation != self.me.generation:
            self.found_copy |= standing.generation > self.me.generation
            return
        if standing.outranks(self.standing):
            self._refute(standing)
        is_forged = member is not None and member.merge(self.me) is member and member != self.me
        if version > self.me.version or is_forged:
            self._set_own(replace(self.me, version=version + 1), self.standing)
            self._spread(Record(self.me, self.standing))

    def prove(self, replica: ReplicaId) -> None:
        """The member was heard, or a peer's digest agrees with our row: if it is present, it is now live."""
        peer = self.peers.get(replica)
        if peer is not None and not peer.is_proven:
            peer.is_proven = True
            self._sort(peer)
            if peer.standing.is_present:
                self._note("alive", peer)

    # -- own evidence

    def note_heard(self, peer: TrackedMember, now_ms: int) -> None:
        """A frame came from ``peer`` itself."""
        peer.heard_ms, peer.leads_to = now_ms, None
        if peer.is_hearsay:
            peer.is_hearsay = False
            self._sort(peer)

    def accuse(self, replica: ReplicaId, now_ms: int) -> None:
        """This node's probe of a member has failed."""
        peer = self.peers.get(replica)
        if peer is not None and peer.standing.is_present:
            self._suspect(peer, peer.standing.worsened(MemberState.SUSPECT), self.me.replica, now_ms)

    def declare(self, replica: ReplicaId, state: MemberState) -> None:
        """Set a worse state that this node has found itself.

        The member is down, because nobody refuted that in time or another replica answers at its address, or
        it is forgotten.
        """
        peer = self.peers.get(replica)
        if peer is not None and peer.standing.state < state:
            self._set_standing(peer, peer.standing.worsened(state))

    def drop(self, replica: ReplicaId) -> None:
        """Remove a member that was forgotten long ago."""
        assert self.peers[replica].is_forgotten
        self._remove(self.peers[replica])

    def clear(self) -> None:
        """Know nobody any more, and say nothing of it."""
        for peer in list(self.peers.values()):
            self.near.discard(peer.member.replica)
            self.far.discard(peer.member.replica)
            self.suspects.pop(peer.member.replica, None)
            self.present_count -= peer.standing.is_present
            self._remove(peer)
        self._changes.clear()

    def note_suspicion_renewed(self, replica: ReplicaId, now_ms: int) -> None:
        """The suspect was heard meanwhile, but has not refuted: its time begins anew."""
        peer = self.peers[replica]
        peer.suspicion = self.suspects[replica] = self._new_suspicion(self.me.replica, now_ms)

    # -- details

    def _refute(self, claimed: MemberClaim) -> None:
        try:
            refuted = claimed.refuted()
        except EncodingError:  # a peer lies: only this node raises its incarnation
            self.found_copy = True
            return
        self.refuted_count += 1
        if self._is_leaving:
            refuted = refuted.worsened(MemberState.LEFT)
        self._set_own(self.me, refuted)
        self._spread(Claim(self.me.replica, refuted, NOBODY))

    def _set_own(self, me: Member, standing: MemberClaim) -> None:
        self._add_to_fingerprint(-_hash(self.me, self.standing) + _hash(me, standing))
        self.me, self.standing = me, standing

    def _meet(self, record: Record, now_ms: int) -> None:
        """Add a stranger, unless it is forgotten or there is no room for it."""
        standing = record.standing
        if standing.state is MemberState.FORGOTTEN:
            return
        if not self.has_room_for(standing):
            self.strangers_refused += 1
            return
        if len(self.peers) >= MEMBERS_MAX:
            self._remove(next(iter((self._ghosts or self._departed).values())))
        is_suspect = standing.state is MemberState.SUSPECT
        peer = TrackedMember(
            record.member, standing, is_proven=True, changed=0, is_hearsay=True, joined_ms=now_ms
        )
        if is_suspect:
            peer.standing = replace(standing, state=MemberState.ALIVE)
        self._insert(peer)
        self._touch(peer)
        self._note("joined", peer)
        if peer.standing.is_present:
            self._note("alive", peer)
        self._spread(Record(peer.member, peer.standing))
        if is_suspect:
            self._suspect(peer, standing, NOBODY, now_ms)

    def _update(self, peer: TrackedMember, member: Member) -> None:
        """Take over a later record of ``peer``."""
        old = peer.member
        is_restart = member.is_restart_of(old)
        differs = member.differs_durably(old) or member.troubles != old.troubles
        was_live = peer.is_live
        if is_restart:
            peer.is_proven, peer.phi = True, PhiHistory()
            self._replace_row(peer, member, MemberClaim(member.generation))
            self._note("restarted", peer)
        else:
            self._replace_row(peer, member, peer.standing)
            if differs:
                self._note("changed", peer)
        if differs:
            self._spread(Record(member, peer.standing))
        has_moved = member.peer != old.peer and peer.is_live
        if is_restart or has_moved or (peer.is_live and not was_live):
            self._note("alive", peer)

    def _suspect(self, peer: TrackedMember, standing: MemberClaim, by: ReplicaId, now_ms: int) -> None:
        if standing.outranks(peer.standing):
            peer.suspicion = self.suspects[peer.member.replica] = self._new_suspicion(by, now_ms)
            self._replace_row(peer, peer.member, standing)
            self._note("suspect", peer)
        elif standing != peer.standing or peer.suspicion is None or not peer.suspicion.confirm(by):
            return
        self._spread(Claim(peer.member.replica, standing, by))

    def _new_suspicion(self, by: ReplicaId, now_ms: int) -> Suspicion:
        return Suspicion(by, member_count=self.present_count, tuning=self._tuning, now_ms=now_ms)

    def _set_standing(self, peer: TrackedMember, standing: MemberClaim) -> None:
        was_live, old = peer.is_live, peer.standing
        peer.is_proven |= standing.state is MemberState.ALIVE
        self._replace_row(peer, peer.member, standing)
        self._spread(Claim(peer.member.replica, standing, NOBODY))
        if standing.state is MemberState.ALIVE:
            if not was_live or old.state is MemberState.SUSPECT:
                self._note("alive", peer)
        elif standing.state is not old.state:
            self._note(standing.state.name.lower(), peer)

    def _replace_row(self, peer: TrackedMember, member: Member, standing: MemberClaim) -> None:
        self._add_to_fingerprint(-_hash(peer.member, peer.standing) + _hash(member, standing))
        self.present_count += standing.is_present - peer.standing.is_present
        peer.member, peer.standing = member, standing
        if standing.state is not MemberState.SUSPECT:
            peer.suspicion = None
            self.suspects.pop(member.replica, None)
        self._sort(peer)
        self._touch(peer)

    def _insert(self, peer: TrackedMember) -> None:
        if peer.standing.state is MemberState.SUSPECT:  # a suspicion of an earlier start, which is void
            peer.standing = replace(peer.standing, state=MemberState.ALIVE)
        self.peers[peer.member.replica] = peer
        self.present_count += peer.standing.is_present
        self._add_to_fingerprint(_hash(peer.member, peer.standing))
        self._sort(peer)

    def _remove(self, peer: TrackedMember) -> None:
        replica = peer.member.replica
        del self.peers[replica]
        self.silent.pop(replica, None)
        self._ghosts.pop(replica, None)
        self._departed.pop(replica, None)
        self._add_to_fingerprint(-_hash(peer.member, peer.standing))
        self._dropped.append(replica)

    def _sort(self, peer: TrackedMember) -> None:
        """Put ``peer`` into the pools from which members are chosen, and take it out of the others."""
        replica = peer.member.replica
        pools = (self.near, self.far) if peer.member.zone == self.me.zone else (self.far, self.near)
        pools[1].discard(replica)
        if peer.is_live:
            pools[0].add(replica)
        else:
            pools[0].discard(replica)
        if peer.is_silent:
            self.silent[replica] = peer
        else:
            self.silent.pop(replica, None)
        if peer.is_ghost:
            self._ghosts[replica] = peer
        else:
            self._ghosts.pop(replica, None)
        if peer.standing.state >= MemberState.LEFT:
            self._departed[replica] = peer
        else:
            self._departed.pop(replica, None)

    def _touch(self, peer: TrackedMember) -> None:
        self._change_count += 1
        peer.changed = self._change_count

    def _note(self, kind: str, peer: TrackedMember) -> None:
        self._changes.append(MemberChange(kind, peer.member, peer.standing))

    def _add_to_fingerprint(self, difference: int) -> None:
        self.fingerprint = (self.fingerprint + difference) & _U64_MASK


def _hash(member: Member, standing: MemberClaim) -> int:
    """The hash of what two nodes must agree on; 0 for a member that is forgotten."""
    if standing.state is MemberState.FORGOTTEN:
        return 0
    row = _ROW.pack(member.replica, standing.generation, member.version, standing.incarnation, standing.state)
    return xxh3_64_intdigest(row)


def claim_about(peer: TrackedMember) -> Claim:
    """The claim that passes on the standing of ``peer`` as this node knows it."""
    by = min(peer.suspicion.by) if peer.suspicion is not None else NOBODY
    return Claim(peer.member.replica, peer.standing, by)


def addresses(peers: Iterable[TrackedMember]) -> list[Address]:
    return sorted({peer.member.peer for peer in peers})
