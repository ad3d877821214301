"""Views of the member table: the zone map for cross-zone replication, and the statuses for operators."""

from kvgossip.model.health import Reaction, causes
from kvgossip.model.ids import ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.interface.status import MemberStatus, state_name
from kvgossip.replica.membership.swim.member_rows import TrackedMember, state_of
from kvgossip.replica.membership.swim.member_table import MemberTable
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.replica.membership.zone_map import ZoneMap, ZoneMember


def read_zone_map(table: MemberTable) -> ZoneMap:
    """The current map. It is empty if no member has a zone, because nothing consults it then."""
    local = table.local_member
    peers = [peer for peer in table.known() if peer.member.peer != local.peer]
    if not local.zone and not any(peer.member.zone for peer in peers):
        return ZoneMap()
    return ZoneMap(
        local.zone,
        [as_zone_member(peer.member, is_live=peer.is_live) for peer in peers],
        is_inner=local.is_inner,
    )


def as_zone_member(member: Member, *, is_live: bool = True) -> ZoneMember:
    return ZoneMember(
        member.peer,
        member.zone,
        is_live=is_live,
        is_bootstrapped=not causes(member.health_problems, Reaction.LACKS_COPY),
        is_healthy=member.is_healthy,
        is_inner=member.is_inner,
    )


def member_statuses(membership: Membership, now: Now) -> list[MemberStatus]:
    """Return the status of this node, followed by the other members sorted by name."""
    table = membership.table
    successors = membership.successors()
    others = [
        _status(membership, peer, now.monotonic_ms, successors.get(peer.member.replica))
        for peer in table.known()
    ]
    others.sort(key=lambda status: (status.member.name, status.member.replica))
    local = MemberStatus(
        member=table.local_member,
        state=state_name(table.claim),
        incarnation=table.claim.incarnation,
        heard_ms_ago=0,
        phi=0.0,
        round_trip_ms=0,
        is_self=True,
        is_stopped=table.claim.is_stopped,
    )
    return [local, *others]


def sample_member_status(membership: Membership, now: Now) -> MemberStatus | None:
    """Return a random live and healthy peer, independently of earlier samples."""
    peer = membership.sample_healthy()
    return None if peer is None else _status(membership, peer, now.monotonic_ms)


def _status(
    membership: Membership, peer: TrackedMember, now_ms: int, replaced_by: ReplicaId | None = None
) -> MemberStatus:
    replica = peer.member.replica
    is_watched = membership.table.watches(peer)
    heard_ms = peer.heard_ms if is_watched else peer.last_run_ms
    return MemberStatus(
        member=peer.member,
        state=state_of(peer),
        incarnation=peer.claim.incarnation,
        heard_ms_ago=None if heard_ms is None else now_ms - heard_ms,
        phi=membership.phi(replica, now_ms) if is_watched else 0.0,
        round_trip_ms=peer.round_trip_ms,
        is_self=False,
        replaced_by=replaced_by,
        is_stopped=peer.claim.is_stopped,
    )
