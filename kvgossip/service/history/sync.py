"""Brings this node up to date with the members that it can reach, before a revert decides anything."""

import asyncio
from time import monotonic

from kvgossip.service.caller import Caller

SYNC_S = 8.0
POLL_S = 0.05


async def synchronize(caller: Caller) -> list[str]:
    """Wait until this node has all that each member had at the call. Returns the names of the others.

    A member is done once it holds the same writes, or once an anti-entropy round with it has completed.
    """
    node, until_s = caller.node, monotonic() + SYNC_S
    began_ms = node.now().monotonic_ms
    members = (await node.check()).members
    missing = {one.replica: one for one in members[1:]}
    silent = {one.replica for one in members if one.root is None}
    while members:
        done = node.replica.synchronized_since(began_ms)
        done |= {one.replica for one in members if one.clock_hash == members[0].clock_hash}
        missing = {replica: one for replica, one in missing.items() if replica not in done}
        if missing.keys() <= silent or monotonic() >= until_s:
            break
        node.refresh()
        await asyncio.sleep(POLL_S)
        caller.check()
        if not silent or node.now().monotonic_ms - began_ms > SYNC_S * 500:  # a silent one delays each check
            members = (await node.check()).members
    return sorted(one.name for one in missing.values())
