"""JSON representations of cluster members, membership events and this node's join status.

``standing`` is the released name of the SWIM claim about a member: a state with an incarnation number.
"""

from collections.abc import Sequence
from dataclasses import replace

from kvgossip.api.http.response import Json
from kvgossip.errors import REJECTED_BY_PREFIX, connect_failure_reason
from kvgossip.model.aggregate import METRICS
from kvgossip.model.health import BLOCKED_BY_FAULT_RULES, DESCRIPTIONS, Finding, HealthProblem
from kvgossip.model.ids import Address, format_id
from kvgossip.model.member import Member
from kvgossip.replica.interface.effects import MemberEvent
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.replica.membership.outdated_peers import OUTDATED_RELEASE, UPGRADE_REMEDY, OutdatedPeer
from kvgossip.runtime.addresses.seeds import SeedStatus
from kvgossip.runtime.node import Node
from kvgossip.runtime.reserved_tags import SLOW_DISK_TAG, profile_of, without_reserved
from kvgossip.runtime.streams.member_feed import kind_of
from kvgossip.runtime.transport.peer_state import LinkState

PHI_DIGITS = 2
NO_LINK = LinkState()
"""The placeholder for a member for which the transport has no link state."""
_SLOW_DISK = Finding(HealthProblem.DISK_SLOW, DESCRIPTIONS[HealthProblem.DISK_SLOW])


def blocked_peers(node: Node) -> frozenset[Address]:
    """Return the peers that this node's fault rules cut off, in either direction."""
    faults = node.faults
    return frozenset() if faults is None else faults.dropping_to | faults.dropping_from


def outdated_peers(node: Node) -> list[OutdatedPeer]:
    return node.replica.peers.cluster_check.outdated_peers.report(node.now().monotonic_ms)


def _outdated_reason(node: Node, peer: OutdatedPeer) -> str:
    reason = f"{OUTDATED_RELEASE}: {UPGRADE_REMEDY}"
    if node.replica.peers.cluster_check.outdated_peers.is_refused(peer.address):
        return reason
    return f"{reason}; it has not responded, so if it is gone for good, remove it with `kvgossip forget`"


def link_states(node: Node) -> dict[Address, LinkState]:
    """Return ``node.links()``, with the causes that the transport cannot see: releases and fault rules."""
    links = node.links()
    refusal = LinkState(last_error=f"{REJECTED_BY_PREFIX}this node: {OUTDATED_RELEASE}")
    is_refused = node.replica.peers.cluster_check.outdated_peers.is_refused
    links = links | {peer.address: refusal for peer in outdated_peers(node) if is_refused(peer.address)}
    return links | {
        peer: replace(links.get(peer, NO_LINK), last_error=BLOCKED_BY_FAULT_RULES)
        for peer in blocked_peers(node)
    }


def status_json(
    status: MemberStatus, link_round_trip_s: float | None = None, link: LinkState = NO_LINK
) -> dict[str, Json]:
    """Combine a member's published metadata with this node's observations of it.

    ``link_round_trip_s`` is the kernel's RTT measurement for the open link to the member.
    """
    return {
        **member_json(status.member),
        "state": status.state,
        "is_stopped": status.is_stopped,
        "incarnation": status.incarnation,
        "is_self": status.is_self,
        "replaced_by": None if status.replaced_by is None else format_id(status.replaced_by),
        "phi": round(status.phi, PHI_DIGITS),
        "round_trip_ms": status.round_trip_ms,
        "link_round_trip_ms": None if link_round_trip_s is None else round(link_round_trip_s * 1_000, 3),
        "heard_ms_ago": status.heard_ms_ago,
        "is_linked": None if status.is_self else link.is_open,
        "link_trouble": link.last_error,
        "link_compression": ("deflate" if link.is_compressed else "none") if link.is_open else None,
        "link_congestion_control": link.congestion_control,
        "link_bbr_refused": link.bbr_error,
    }


def statuses_json(
    statuses: list[MemberStatus],
    round_trips_s: dict[Address, float],
    links: dict[Address, LinkState],
    own_warnings: Sequence[Finding] = (),
) -> Json:
    def describe(status: MemberStatus) -> Json:
        peer = status.member.peer
        described = status_json(status, round_trips_s.get(peer), links.get(peer, NO_LINK))
        if warnings := own_warnings if status.is_self else [_SLOW_DISK] if is_slow_peer(status) else ():
            described["warnings"] = [{"problem": each.problem, "detail": each.detail} for each in warnings]
        return described

    return {"members": [describe(status) for status in statuses]}


def is_slow_peer(status: MemberStatus) -> bool:
    """Return True for another live member that has announced a slow disk."""
    return not status.is_self and status.state in ("alive", "suspect") and SLOW_DISK_TAG in status.member.tags


def stopped_names(statuses: Sequence[MemberStatus]) -> list[Json]:
    """Return the names of the stopped peers, except those that a live node has replaced."""
    return [
        status.member.name
        for status in statuses
        if status.is_stopped and not status.is_self and status.replaced_by is None
    ]


def reused_names(node: Node, statuses: Sequence[MemberStatus]) -> list[Json]:
    """Return the names of the stopped or down members that a live one has too, and may have replaced.

    A member that is refused because of an address conflict is still running, and so was not replaced.
    """
    now = node.now()
    live = [status.member for status in statuses if status.state in ("alive", "suspect")]
    names = {
        status.member.name
        for status in statuses
        if (status.is_stopped or status.state == "down")
        and not node.replica.peers.membership.conflicts.is_refused(status.member.replica, now.monotonic_ms)
        and (status.replaced_by is not None or any(map(status.member.is_namesake_of, live)))
    }
    return [*sorted(names)]


def event_json(event: MemberEvent) -> Json:
    return {
        "kind": kind_of(event).value,
        **member_json(event.member),
        "state": event.standing.state.name.lower(),
        "is_stopped": event.standing.is_stopped,
        "incarnation": event.standing.incarnation,
    }


def member_json(member: Member) -> dict[str, Json]:
    """Return a member's published metadata. ``peer`` and ``api`` are its addresses for nodes and clients."""
    return {
        "name": member.name,
        "replica": format_id(member.replica),
        "generation": member.generation,
        "zone": member.zone,
        "tags": dict(without_reserved(member.tags)),
        "profile": profile_of(member),
        "is_fit": member.is_healthy,
        "troubles": list(member.health_problems),
        "load": {name: getattr(member.load, name) for name in METRICS},
        "root": f"{member.root:032x}",
        "entries": member.entries,
        "staleness_ms": member.staleness_ms,
        "peer": member.peer,
        "api": member.api,
        "software": member.software,
        "wire_version": member.features,
        "account_mode": member.account_mode.name.lower(),
        "accounts_digest": f"{member.accounts_digest:016x}",
        "redis_role": None if member.redis is None else member.redis.role.name.lower().replace("_", "-"),
        "redis_master": None if member.redis is None else "shared" if member.redis.is_shared else "self",
    }


def join_status_json(node: Node) -> dict[str, Json]:
    """Report whether this node has joined its cluster, and how each seed responded.

    ``has_joined`` is false if the node has seeds and none has accepted it, or if most members reject it. In
    the latter case, ``refused_because`` gives the reason.
    """
    seeds: list[Json] = [
        {"seed": status.seed, "state": status.result.state.value, "reason": _seed_reason(node, status)}
        for status in node.seeds()
    ]
    return {
        "has_joined": node.has_joined,
        "refused_because": node.refused_because,
        "seeds": seeds,
        "unreached_seeds": list(node.unreached_seeds()),
        "outdated_peers": [
            {"peer": peer.address, "name": peer.name, "reason": _outdated_reason(node, peer)}
            for peer in outdated_peers(node)
        ],
    }


def _seed_reason(node: Node, status: SeedStatus) -> str:
    reason, blocked = status.result.reason, blocked_peers(node)
    if reason and status.seed in blocked:
        return BLOCKED_BY_FAULT_RULES
    if blocked and reason == connect_failure_reason(TimeoutError()):  # it may be a blocked peer's other name
        return f"the connection timed out, and may be {BLOCKED_BY_FAULT_RULES}"
    return reason
