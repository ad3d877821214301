"""``/v1/cluster/aggregate?metric=``: this node's estimate of a cluster-wide metric."""

from dataclasses import asdict

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, json_response
from kvgossip.model.aggregate import METRICS
from kvgossip.runtime.node import Node

PARAMETERS = ("metric",)


async def get(node: Node, request: Request, query: Query) -> BufferedResponse:
    """Return the result of the last completed aggregation epoch, without contacting other nodes."""
    metric = query.get("metric")
    if metric not in METRICS:
        raise ProblemError(Problem.BAD_PARAMETER, f"metric must be one of {', '.join(METRICS)}")
    estimate = node.replica.aggregation.aggregate(metric, node.now().monotonic_ms)
    if estimate is None:
        detail = (
            "no aggregation round has finished since this node started; rounds run about once a minute, so"
            " retry later"
        )
        raise ProblemError(Problem.NOT_READY, detail)
    return json_response(asdict(estimate))
