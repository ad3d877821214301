"""Who has a write: ``copies`` waits until it is on several disks, and ``/v1/writes/`` tells it later.

    PUT /v1/kv/flags/new?copies=2          until two nodes have it; or majority, all, zone:NAME
    GET /v1/writes/{dot}                   which members have the write that an answer called Kv-Dot

A write is stored before it is waited for. So if it does not come that far in time, that is no error: the
answer is 202, and the write goes on spreading.
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Json, Response, json_answer
from kvgossip.errors import EncodingError
from kvgossip.model.causality.dot import parse_dot
from kvgossip.model.ids import format_id
from kvgossip.node.interface.status import MemberCopy
from kvgossip.node.replication.write_acks import Goal
from kvgossip.runtime.node import Node
from kvgossip.service.caller import check_ready
from kvgossip.service.validation import parse_copies

PARAMETER = "copies"
HEADER = "Kv-Copies"


def read_goal(query: Query) -> Goal | None:
    return parse_copies(query[PARAMETER]) if PARAMETER in query else None


async def wait_for_copies(node: Node, answer: Response, goal: Goal, wait_s: float) -> None:
    """Say in the answer to a write how many nodes have it, once ``goal`` is reached or the time is up."""
    if not isinstance(answer, Answer) or answer.dot is None:
        return
    copies = await node.find_copies(answer.dot, goal=goal, wait_ms=int(wait_s * 1_000))
    if copies.members:  # none, if the node stops meanwhile
        answer.add_headers({HEADER: f"{copies.count}/{len(copies.members)}"})
    if not copies.is_reached:
        answer.accept()


async def get(node: Node, request: Request, name: str) -> Answer:
    """Which members have a write, as they say now."""
    check_ready(node)
    try:
        dot = parse_dot(name)
    except EncodingError as error:
        raise ProblemError(Problem.BAD_DOT, str(error)) from None
    copies = await node.find_copies(dot)
    shown: list[Json] = [_copy_json(copy) for copy in copies.members]
    return json_answer({"dot": str(dot), "copies": copies.count, "members": shown})


def _copy_json(copy: MemberCopy) -> Json:
    return {
        "name": copy.name,
        "replica": format_id(copy.replica),
        "zone": copy.zone,
        "state": copy.state,
        "has_it": copy.has_it,
    }
