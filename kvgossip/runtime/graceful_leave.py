"""The waits of a graceful shutdown, between the last accepted write and closing the connections.

The node first finishes the writes and pub/sub messages in flight. The replica then runs the handover
(``replica/graceful_leave.py``). Every wait has a timeout, so that neither a hung disk nor an
unreachable peer can block the shutdown.
"""

import asyncio
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

from kvgossip.errors import KvGossipError
from kvgossip.replica.graceful_leave import GRACE_MS, LEAVE_TIMEOUT_MS
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.results import (
    LeaveResult,
)
from kvgossip.replica.replica import Replica
from kvgossip.runtime.client_writes import await_reply
from kvgossip.runtime.clock import wait_until
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.peering.network import PeerNetwork

PENDING_WRITES_TIMEOUT_S = 3.0
PENDING_MESSAGES_TIMEOUT_S = 0.5
LEAVE_MARGIN_S = 0.5
"""How long shutdown waits beyond ``LEAVE_TIMEOUT_MS`` for the replica to finish leaving."""
ANNOUNCE_TIMEOUT_S = 0.5
"""How long shutdown waits for the leave announcement to be sent to peers."""


async def leave_cluster(
    engine: Engine, replica: Replica, network: PeerNetwork, *, will_return: bool
) -> LeaveResult:
    """Leave within six seconds. The caller must have stopped accepting writes."""
    started_s = time.monotonic()
    await wait_until(lambda: engine.is_idle, PENDING_WRITES_TIMEOUT_S)
    await wait_until(lambda: network.pubsub.is_idle, PENDING_MESSAGES_TIMEOUT_S)
    # The waits above count against the leave's timeout, but the leave gets at least ``GRACE_MS``.
    timeout_ms = max(LEAVE_TIMEOUT_MS - round(1_000 * (time.monotonic() - started_s)), GRACE_MS)
    left = None
    with suppress(TimeoutError, KvGossipError):
        async with asyncio.timeout(timeout_ms / 1_000 + LEAVE_MARGIN_S):
            left = await await_reply(partial(engine.leave, timeout_ms, will_return=will_return))
    if not isinstance(left, LeaveResult):
        # The leave did not finish. Report no notified peers, and estimate the unreplicated writes from
        # earlier anti-entropy exchanges.
        left = LeaveResult(0, replica.graceful_leave.estimate.count_all_pessimistically())
    await wait_until(lambda: not network.transport.has_queued, ANNOUNCE_TIMEOUT_S)
    return left


def node_left_event(left: LeaveResult, data_dir: Path | None) -> Event:
    """Return the log event that tells the operator whether the node's writes are safe."""
    fields: dict[str, str | int] = {"peers": left.notified_count, "unshared": left.unreplicated_count}
    if left.unreplicated_count:
        fields["reason"] = _unreplicated_warning(left.unreplicated_count, data_dir)
    if left.is_alone:
        fields["seeds"] = "unreachable"
    return Event("node-left", fields)


def _unreplicated_warning(count: int, data_dir: Path | None) -> str:
    cause = f"no remaining node has acknowledged {count:,} {'write' if count == 1 else 'writes'}"
    if data_dir is None:
        return (
            f"{cause}, and this node has no data directory: writes that no other node has received are lost"
        )
    return f"{cause}: keep the data directory {data_dir}, and start the node again when its peers are back"
