"""Waits until other nodes have the writes of one Redis client, for WAIT and WAITAOF.

The client's writes are tracked as one range of counters per writer ID. There can be several, because the node
may change its ID while the client is connected, for example from the temporary one that it uses just after a
restart.

Each round asks the peers whether they have those ranges, and requests anti-entropy if too few do.
"""

import asyncio
from math import inf

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.service.caller import check_ready
from kvgossip.service.keyspace.keyspace import Keyspace

FIRST_ROUND_S = 0.2
"""How long to wait for acks before starting anti-entropy, which also covers overwritten writes."""
ROUND_S = 1.0


async def wait_for_replicas(
    keyspace: Keyspace, replica_count: int, timeout_s: float | None, *, on_disk: bool
) -> int:
    """Wait until ``replica_count`` peers have all of the client's writes, and return how many do.

    With ``on_disk``, only peers with a data directory are *eligible* to be counted. The wait also ends when
    all eligible peers have confirmed, or at the timeout. A ``replica_count`` of 0 runs at most one round.
    """
    node = keyspace.caller.node
    loop = asyncio.get_running_loop()
    deadline_s = inf if timeout_s is None else loop.time() + timeout_s
    round_s = FIRST_ROUND_S
    confirmed: set[ReplicaId] = set()
    while True:
        await node.wait_for_handoff()  # which further rounds would delay
        check_ready(node)
        _local_node, *others = node.replica.members(node.now())
        peers = [status for status in others if status.state != "left"]
        # A node without a data directory reports no free disk space.
        eligible = {peer.member.replica for peer in peers if peer.member.load.disk_free_bytes or not on_disk}
        if not keyspace.written_ranges:
            return sum(status.state == "alive" and status.member.replica in eligible for status in peers)
        if eligible:
            # Even ``WAIT 0`` reports a count, so its round waits for one peer instead of ending at once.
            awaited_count = min(max(replica_count, 1), len(eligible))
            # An ``AckGoal`` counts the copies on all nodes, including this one and the ineligible peers.
            copy_count = 1 + len(peers) - len(eligible) + awaited_count
            up_to_date = set(eligible)
            for writer, (first, last) in keyspace.written_ranges.items():
                goal = AckGoal(copy_count, first_counter=first)
                wait_ms = max(1, round(1_000 * min(round_s, deadline_s - loop.time())))
                acks = await node.find_copies(Dot(writer, last), goal=goal, wait_ms=wait_ms)
                up_to_date &= {ack.replica for ack in acks.members if ack.has_write}
            confirmed |= up_to_date
        has_enough = len(confirmed) >= min(replica_count, len(eligible))
        if has_enough or loop.time() >= deadline_s:
            return len(confirmed)
        keyspace.caller.check_may_continue()
        node.refresh()  # requests anti-entropy
        round_s = ROUND_S
        await asyncio.sleep(0.01)  # the round may have ended at once, because the members have changed
