"""Waits until a node's writes are replicated, while it keeps serving (``kvgossip leave --wait``).

The *backlog* is the writes that this node would have to hand over to its peers if it left now
(``replica/graceful_leave.py``). Clients may keep writing, so the backlog may never be empty. Each pass
therefore waits only for the writes that existed when it started. The backlog counts as drained once a pass
completes within ``PASS_S``. The few writes that arrived during that pass are left to the handover of a normal
graceful leave.
"""

import asyncio
from collections.abc import Callable
from time import monotonic

from kvgossip.model.member import STOPPING
from kvgossip.replica.graceful_leave import LEAVE_TIMEOUT_MS
from kvgossip.runtime.node import Node

PASS_S = LEAVE_TIMEOUT_MS / 2_000
"""Half the timeout of a graceful leave, in seconds, so that the leave has time to spare for the rest."""
_POLL_S = 0.1


async def wait_for_backlog(node: Node, timeout_s: float, is_cancelled: Callable[[], bool]) -> int:
    """Return an upper bound on the number of unreplicated writes, or 0 once the backlog is drained.

    Also returns 0 if the node starts to shut down, because its handover then reports what remains.
    """
    deadline_s = monotonic() + timeout_s
    while True:
        # The node clock identifies all writes that this node has now, so it fixes the goal of the pass.
        target_clock, pass_deadline_s = node.replica.status().clock, monotonic() + PASS_S
        while STOPPING not in node.replica.health_problems and (
            count := node.replica.graceful_leave.estimate.count_optimistically(target_clock)
        ):
            if monotonic() >= deadline_s or is_cancelled():
                return max(
                    count,
                    node.replica.graceful_leave.estimate.count_optimistically(node.replica.status().clock),
                )
            node.refresh()  # anti-entropy moves the backlog, and reveals the clocks of the peers
            await asyncio.sleep(_POLL_S)
        # After a slow pass, many new writes may have accumulated, so another pass follows.
        if monotonic() < pass_deadline_s:
            return 0
