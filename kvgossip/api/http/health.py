"""The liveness probe ``/livez`` and the readiness probe ``/readyz``.

The node's verdict (``model/health.py``) decides readiness. A node can be ready without reaching any peer. One
that is catching up serves all requests, and one whose disk is stalled still serves reads, but both fail the
probe so that their clients move on. Clients that stay must still learn what they may not do, so those
responses carry warnings, too. Clients parse the warnings, so their wording is fixed.
"""

from collections.abc import Iterator, Sequence

from kvgossip.api.http.problem import (
    Problem,
    ProblemError,
    encode_problem,
    problem_document,
    problem_response,
)
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse, Json
from kvgossip.errors import INCOMPLETE_DATA_PREFIX, READ_ONLY_PREFIX, UNREACHED_SEEDS_WARNING
from kvgossip.model.health import Finding, HealthProblem, Reaction, Verdict
from kvgossip.runtime.health import assess
from kvgossip.runtime.node import Node

STALL_S_MAX = 10.0


async def livez(node: Node, request: Request) -> BufferedResponse:
    """Return 503 if timers have not run for ``STALL_S_MAX``. A blocked event loop cannot respond at all."""
    if node.silent_s > STALL_S_MAX:
        raise ProblemError(Problem.NOT_READY, f"the event loop has been stalled for {node.silent_s:.0f} s")
    return _ok()


async def readyz(node: Node, request: Request) -> BufferedResponse:
    """Return 200 if the node is ready, with a line for each warning that an operator should see."""
    verdict = assess(node)
    headers = cut_off_headers(verdict.names(Reaction.REPORTS_CUT_OFF))
    try:
        response = _report_readiness(node, verdict)
    except ProblemError as error:
        error.headers = {**error.headers, **headers}
        raise
    response.add_headers(headers)
    return response


def cut_off_headers(problems: Sequence[str]) -> dict[str, str]:
    """Return the header that only a node that is cut off from the majority sends."""
    return {"Kv-Cut-Off": ", ".join(problems)} if problems else {}


def _report_readiness(node: Node, verdict: Verdict) -> BufferedResponse:
    match verdict.find(Reaction.FAILS_READINESS):
        case None:
            return _ok("".join(f"{warning}\n" for warning in _warnings(node, verdict)))
        case Finding(HealthProblem.CATCHING_UP | HealthProblem.PAUSED, detail):
            warnings: list[Json] = [*_warnings(node, verdict)]
            document = {**problem_document(Problem.CATCHING_UP, f"the node {detail}"), "warnings": warnings}
            return problem_response(Problem.CATCHING_UP, encode_problem(document), {})
        case Finding(HealthProblem.DISK_STALLED):
            reason = node.why_incomplete
            incomplete = "" if reason is None else f"; {INCOMPLETE_DATA_PREFIX}{reason}"
            raise ProblemError(Problem.DISK_STALLED, f"{node.replica.admission.read_only_reason}{incomplete}")
        case Finding(HealthProblem.NOT_SERVING, detail):
            raise ProblemError(Problem.NOT_READY, f"the node {detail}; try another node", must_close=True)
        case finding:
            raise ProblemError(Problem.NOT_READY, f"the node {finding.detail}")


def _warnings(node: Node, verdict: Verdict) -> Iterator[str]:
    replica = node.replica
    if HealthProblem.CLOCK_WRONG in verdict.problems:
        correction = f"{replica.wall_clock.offsets.correction_ms:+} ms"
        yield f"this node's clock is wrong, and is being corrected by {correction} to match its peers"
    if gossiped := replica.health_problems:
        yield f"peers are avoiding this node because it is unhealthy: {', '.join(gossiped)}"
    if (reason := replica.admission.read_only_reason) is not None:
        yield READ_ONLY_PREFIX + reason
    if (reason := node.why_incomplete) is not None:
        yield INCOMPLETE_DATA_PREFIX + reason
    if HealthProblem.NOT_JOINED in verdict.problems:
        yield "this node has not joined its cluster; see /v1/status for the reason"
    if node.unreached_seeds():
        yield UNREACHED_SEEDS_WARNING


def _ok(warnings: str = "") -> BufferedResponse:
    return BufferedResponse(200, {"Content-Type": "text/plain"}, f"ok\n{warnings}".encode())
