"""Who has a write: ``copies`` waits until it is on several disks, and ``/v1/writes/`` tells it later.

    PUT /v1/kv/flags/new?copies=2          until two nodes have it; or majority, all, zone:NAME
    GET /v1/writes/{dot}                   which members have the write that an answer called Kv-Dot

A write is stored before it is waited for. So if it does not come that far in time, that is no error: the
answer is 202, and the write goes on spreading.
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json, Response, json_response
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import parse_dot
from kvgossip.model.ids import format_id
from kvgossip.node.interface.status import MemberAckStatus
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.runtime.node import Node
from kvgossip.service.caller import check_ready
from kvgossip.service.validation import parse_copies

PARAMETER = "copies"
HEADER = "Kv-Copies"


def read_ack_goal(query: Query) -> AckGoal | None:
    return parse_copies(query[PARAMETER]) if PARAMETER in query else None


async def wait_for_acks(node: Node, response: Response, goal: AckGoal, wait_s: float) -> None:
    """Say in the answer to a write how many nodes have it, once ``goal`` is reached or the time is up."""
    if not isinstance(response, BufferedResponse) or response.dot is None:
        return
    acks = await node.find_copies(response.dot, goal=goal, wait_ms=int(wait_s * 1_000))
    if acks.members:  # none, if the node stops meanwhile
        response.add_headers({HEADER: f"{acks.count}/{len(acks.members)}"})
    if not acks.is_goal_reached:
        response.mark_accepted()


async def get(node: Node, request: Request, name: str) -> BufferedResponse:
    """Which members have a write, as they say now."""
    check_ready(node)
    try:
        dot = parse_dot(name)
    except EncodingError as error:
        raise ProblemError(Problem.BAD_DOT, str(error)) from None
    acks = await node.find_copies(dot)
    members: list[Json] = [_ack_json(ack) for ack in acks.members]
    return json_response({"dot": str(dot), "copies": acks.count, "members": members})


def _ack_json(ack: MemberAckStatus) -> Json:
    return {
        "name": ack.name,
        "replica": format_id(ack.replica),
        "zone": ack.zone,
        "state": ack.state,
        "has_it": ack.has_write,
    }
