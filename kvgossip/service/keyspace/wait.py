"""Waits until other nodes have the writes of one client."""

import asyncio
from math import inf

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import ReplicaId
from kvgossip.node.replication.write_acks import Goal
from kvgossip.service.caller import check_ready
from kvgossip.service.keyspace.keyspace import Keyspace

FIRST_ROUND_S = 0.2
"""If this was not enough, the node starts anti-entropy, which also covers writes that were overwritten."""
ROUND_S = 1.0


async def wait_for_replicas(
    keyspace: Keyspace, wanted: int, timeout_s: float | None, *, on_disk: bool
) -> int:
    """Return how many other nodes have confirmed all writes of the client, once ``wanted`` have.

    It also returns when all members have confirmed them, and at the time-out. With ``on_disk``, nodes without
    a data directory do not count.
    """
    node, loop = keyspace.caller.node, asyncio.get_running_loop()
    until_s, round_s = inf if timeout_s is None else loop.time() + timeout_s, FIRST_ROUND_S
    confirmed: set[ReplicaId] = set()
    while True:
        check_ready(node)
        _, *others = node.replica.members(node.now())
        staying = [status for status in others if status.state != "left"]
        counted = {one.member.replica for one in staying if one.member.load.disk_free_bytes or not on_disk}
        if not keyspace.written:
            return sum(status.state == "alive" and status.member.replica in counted for status in staying)
        needed = min(max(wanted, 1), len(counted))
        have_all = counted
        for writer, (first, last) in keyspace.written.items() if counted else ():
            goal = Goal(1 + needed + len(staying) - len(counted), first=first)
            wait_ms = max(1, round(1_000 * min(round_s, until_s - loop.time())))
            copies = await node.find_copies(Dot(writer, last), goal=goal, wait_ms=wait_ms)
            have_all = have_all & {copy.replica for copy in copies.members if copy.has_it}
        confirmed |= have_all
        if len(confirmed) >= min(wanted, needed) or loop.time() >= until_s:
            return len(confirmed)
        keyspace.caller.check()
        node.refresh()
        round_s = ROUND_S
        await asyncio.sleep(0.01)  # the round may have ended at once, because the members have changed
