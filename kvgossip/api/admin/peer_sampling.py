"""``/gossip/``: the peer sampling service, for applications that run their own gossip.

Source: Jelasity, Voulgaris, Guerraoui, Kermarrec, van Steen, "Gossip-based peer sampling" (2007), section 2.
"""

from kvgossip.api.admin.member_json import NO_LINK, link_states, status_json, statuses_json
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, json_response
from kvgossip.runtime.node import Node
from kvgossip.service.caller import check_ready


async def init(node: Node, request: Request) -> BufferedResponse:
    """Return the member list as it was loaded from disk at startup, with this node first."""
    check_ready(node)
    return json_response(statuses_json(node.members_at_start, {}, {}))


async def get_peer(node: Node, request: Request) -> BufferedResponse:
    """Return a live, healthy peer, chosen uniformly and independently, regardless of zone."""
    check_ready(node)
    sampled = node.replica.sample_member(node.now())
    if sampled is None:
        raise ProblemError(Problem.NO_PEER, "no other node is alive and healthy; retry later")
    peer = sampled.member.peer
    link = link_states(node).get(peer, NO_LINK)
    return json_response({"peer": status_json(sampled, node.round_trips_s().get(peer), link)})
