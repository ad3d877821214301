"""The liveness probe ``/livez`` and the readiness probe ``/readyz``.

A node can be ready without reaching any peer. Only a node that may be missing data has to bootstrap first
(``node/lifecycle/bootstrap.py``). A node whose disk is stalled still serves reads, but fails the probe so
that its clients move on.
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse
from kvgossip.errors import INCOMPLETE_DATA_PREFIX, READ_ONLY_PREFIX, UNREACHED_SEEDS_WARNING
from kvgossip.model.member import AccountMode
from kvgossip.runtime.node import Node
from kvgossip.service.caller import check_ready

STALL_S_MAX = 10.0


async def livez(node: Node, request: Request) -> BufferedResponse:
    """Return 503 if timers have not run for ``STALL_S_MAX``. A blocked event loop cannot respond at all."""
    if node.silent_s > STALL_S_MAX:
        raise ProblemError(Problem.NOT_READY, f"the event loop has been stalled for {node.silent_s:.0f} s")
    return _ok()


async def readyz(node: Node, request: Request) -> BufferedResponse:
    """Return 200 if the node is ready, with a line for each warning that an operator should see."""
    check_ready(node)
    if node.accounts.mode is AccountMode.SUSPENDED:
        raise ProblemError(Problem.NOT_READY, f"the node {node.accounts.problem}")
    stall = node.replica.commit_stall
    if stall is not None:
        # A client that only reads may go on, so it must still learn whether data is missing.
        incomplete = "" if node.why_incomplete is None else f"; {INCOMPLETE_DATA_PREFIX}{node.why_incomplete}"
        raise ProblemError(Problem.DISK_STALLED, stall.detail + incomplete)
    warnings = []
    correction_ms = node.replica.clock_correction_ms
    if correction_ms:
        warnings.append(
            f"this node's clock is wrong, and is being corrected by {correction_ms:+} ms to match its peers\n"
        )
    health_problems = node.replica.troubles
    if health_problems:
        warnings.append(
            f"peers are avoiding this node because it is unhealthy: {', '.join(health_problems)}\n"
        )
    if node.replica.read_only_because is not None:
        warnings.append(f"{READ_ONLY_PREFIX}{node.replica.read_only_because}\n")
    if node.why_incomplete is not None:
        warnings.append(f"{INCOMPLETE_DATA_PREFIX}{node.why_incomplete}\n")
    if not node.has_joined:
        warnings.append("this node has not joined its cluster; see /v1/status for the reason\n")
    if node.unreached_seeds():
        warnings.append(f"{UNREACHED_SEEDS_WARNING}\n")
    return _ok("".join(warnings))


def _ok(warnings: str = "") -> BufferedResponse:
    return BufferedResponse(200, {"Content-Type": "text/plain"}, f"ok\n{warnings}".encode())
