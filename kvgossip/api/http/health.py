"""``/livez``: the process works. ``/readyz``: it may serve, whether or not it reaches a peer.

Only a node that may lack what another one holds has to copy that first (``node/lifecycle/bootstrap.py``).
"""

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer
from kvgossip.errors import MAY_LACK_DATA, REFUSES_WRITES
from kvgossip.runtime.node import Node
from kvgossip.service.caller import check_ready

SILENT_S_MAX = 10.0


async def livez(node: Node, request: Request) -> Answer:
    """503 if timers have not run for ``SILENT_S_MAX``; a loop that stands still answers nothing at all."""
    if node.silent_s > SILENT_S_MAX:
        raise ProblemError(Problem.NOT_READY, f"the event loop has been stalled for {node.silent_s:.0f} s")
    return _ok()


async def readyz(node: Node, request: Request) -> Answer:
    """200 if the node is ready. Further lines name what a person should look at anyway."""
    check_ready(node)
    notes = []
    correction_ms = node.replica.clock_correction_ms
    if correction_ms:
        notes.append(
            f"this node's clock is wrong, and is being corrected by {correction_ms:+} ms to match its peers\n"
        )
    troubles = node.replica.troubles
    if troubles:
        notes.append(f"peers are avoiding this node because it is unhealthy: {', '.join(troubles)}\n")
    if node.replica.read_only_because is not None:
        notes.append(f"{REFUSES_WRITES}{node.replica.read_only_because}\n")
    if node.why_incomplete is not None:
        notes.append(f"{MAY_LACK_DATA}{node.why_incomplete}\n")
    if not node.has_joined:
        notes.append("this node has not joined its cluster; see /v1/status for the reason\n")
    return _ok("".join(notes))


def _ok(note: str = "") -> Answer:
    return Answer(200, {"Content-Type": "text/plain"}, f"ok\n{note}".encode())
