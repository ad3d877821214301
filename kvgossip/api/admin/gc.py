"""``/v1/cluster/retirement``: the size and age of the tombstone GC backlog, and its blockers."""

from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json, json_response
from kvgossip.model.ids import format_id
from kvgossip.node.gc.coordinator import has_disk_problem
from kvgossip.node.interface.status import state_of
from kvgossip.protocol.swim.member_table import TrackedMember
from kvgossip.runtime.node import Node


async def get(node: Node, request: Request) -> BufferedResponse:
    return json_response(gc_status_json(node))


def gc_status_json(node: Node) -> dict[str, Json]:
    status, now = node.replica.retirement(), node.now()
    wall_ms = node.replica.wall_ms(now)
    blockers: list[Json] = [_blocker_json(peer) for peer in status.blocked_by]
    return {
        "has_begun": True,  # clients read this and begins_in_ms, as 0.2.0 nodes may delay GC
        "begins_in_ms": None,
        "waiting": status.tombstone_count,
        "oldest_ms_ago": None if status.oldest_ms is None else max(wall_ms - status.oldest_ms, 0),
        "oldest_ms_ahead": max((status.oldest_ms or 0) - wall_ms, 0),
        "is_behind": status.is_behind,
        "held_up_by": blockers,
    }


def _blocker_json(peer: TrackedMember) -> Json:
    return {
        "name": peer.member.name,
        "replica": format_id(peer.member.replica),
        "state": state_of(peer),
        "reason": "disk" if has_disk_problem(peer) and peer.is_live else "not-reached",
    }
