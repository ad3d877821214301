"""Derives the zone map for cross-zone replication from the member table.

A zone is a site, such as a data center. One member of each zone, its *gateway*, receives the writes of other
zones. A *relay* forwards writes to a zone that their writer cannot reach. The map has what is needed to
choose both (``protocol/cross_zone/zone_map.py``): each member's health problems (``troubles``), and whether
the protocol level of its release (``features``) supports the role.
"""

from kvgossip.config import GATEWAYS_SINCE, RELAYS_SINCE
from kvgossip.model.member import DATA_INCOMPLETE, STARTING, Member
from kvgossip.protocol.cross_zone.zone_map import ZoneMap, ZoneMember
from kvgossip.protocol.swim.member_table import MemberTable


def read_zone_map(table: MemberTable) -> ZoneMap:
    """The current map. It is empty if no member has a zone, because nothing consults it then."""
    local = table.local_member
    peers = [peer for peer in table.known() if peer.member.peer != local.peer]
    if not local.zone and not any(peer.member.zone for peer in peers):
        return ZoneMap()
    return ZoneMap(local.zone, [as_zone_member(peer.member, is_live=peer.is_live) for peer in peers])


def as_zone_member(member: Member, *, is_live: bool = True) -> ZoneMember:
    return ZoneMember(
        member.peer,
        member.zone,
        is_live=is_live,
        is_bootstrapped=STARTING not in member.troubles and DATA_INCOMPLETE not in member.troubles,
        is_healthy=not member.troubles,
        supports_gateways=member.features >= GATEWAYS_SINCE,
        can_relay=member.features >= RELAYS_SINCE,
    )
