"""Brings this node up to date with the members that it can reach, before a revert decides anything."""

import asyncio
from time import monotonic

from kvgossip.service.caller import Caller

SYNC_TIMEOUT_S = 8.0
POLL_S = 0.05


async def synchronize(caller: Caller) -> list[str]:
    """Wait for the writes that each member has now. Return the names of members that were not synced.

    A member is synced once its node clock equals the local one, or an anti-entropy round with it has
    completed.
    """
    node, deadline_s = caller.node, monotonic() + SYNC_TIMEOUT_S
    started_ms = node.now().monotonic_ms
    members = (await node.check()).members
    # ``node.check`` asks all members for their Merkle root and clock hash. This node comes first, and a
    # member that did not respond has no root.
    pending = {member.replica: member for member in members[1:]}
    unreachable = {member.replica for member in members if member.root is None}
    while members:
        synced = node.replica.synchronized_since(started_ms)
        synced |= {member.replica for member in members if member.clock_hash == members[0].clock_hash}
        pending = {replica: member for replica, member in pending.items() if replica not in synced}
        if pending.keys() <= unreachable or monotonic() >= deadline_s:
            break
        # Request an anti-entropy round.
        node.refresh()
        await asyncio.sleep(POLL_S)
        caller.check()
        # Unreachable members make a check slow, so in that case repeat it only after half the timeout.
        if not unreachable or node.now().monotonic_ms - started_ms > SYNC_TIMEOUT_S * 500:
            members = (await node.check()).members
    return sorted(member.name for member in pending.values())
