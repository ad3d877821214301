"""``/gossip/``: the peer sampling service over HTTP, for programs that gossip on their own.

``init`` gives the peers to begin with, and ``get-peer`` one random peer to talk to next, independent of
earlier answers. The events are in ``api/admin/member_events.py``.

Source: Jelasity, Voulgaris, Guerraoui, Kermarrec, van Steen, "Gossip-based peer sampling" (2007), section 2.
"""

from kvgossip.api.admin.member_json import NO_LINK, status_json, statuses_json
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, json_response
from kvgossip.runtime.node import Node
from kvgossip.service.caller import check_ready


async def init(node: Node, request: Request) -> BufferedResponse:
    """The members that the data directory held when this node started, as they were then, itself first."""
    check_ready(node)
    return json_response(statuses_json(node.members_at_start, {}, {}))


async def get_peer(node: Node, request: Request) -> BufferedResponse:
    """A random member that is alive and can serve. Each has the same chance, whatever its zone."""
    check_ready(node)
    sampled = node.replica.sample_member(node.now())
    if sampled is None:
        raise ProblemError(Problem.NO_PEER, "no other node is alive and healthy; retry later")
    peer = sampled.member.peer
    link = node.links().get(peer, NO_LINK)
    return json_response({"peer": status_json(sampled, node.round_trips_s().get(peer), link)})
