"""The line that ``kvgossip serve`` prints once the node serves.

A node that joins others serves when it has a complete copy of what they hold. That takes a moment as a rule,
so it is waited for. If it takes longer, a first line says what the node waits for.
"""

import asyncio
import os
from contextlib import suppress

from kvgossip.cli.terminal.stdout import StdoutError
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.node import Node

PATIENCE_S = 3.0
"""How long the first line waits for a node that is about to serve."""
_POLL_S = 0.05


async def print_when_ready(node: Node, redis: Endpoint | None) -> None:
    """Returns when the last line is printed."""
    loop = asyncio.get_running_loop()
    told_s = loop.time() + PATIENCE_S
    is_told = False
    while node.replica.is_catching_up:
        if not is_told and loop.time() >= told_s:
            _print(node, redis, f"is not serving yet, because it {node.replica.why_incomplete}")
            is_told = True
        await asyncio.sleep(_POLL_S)
    takes_writes = node.replica.read_only_because is None
    state = "is ready" if takes_writes else "serves reads but rejects writes (see kvgossip status)"
    _print(node, redis, state)


def _print(node: Node, redis: Endpoint | None, state: str) -> None:
    settings = node.settings
    me = node.replica.members(node.now())[0].member
    scheme = "http" if settings.tls_cert is None else "https"
    kept = "memory only" if settings.data_dir is None else os.path.abspath(settings.data_dir)
    if settings.data_dir is not None and me.generation == 1:
        kept += ", which is new"  # who has started it in the wrong place sees that here
    also = "" if redis is None else f", Redis protocol {'redis' if scheme == 'http' else 'rediss'}://{redis}"
    with suppress(StdoutError):  # the node keeps serving, and the failure is reported when it exits
        print(
            f"{settings.node} {state}: API {scheme}://{me.api}{also}, peers {me.peer}, data {kept}",
            flush=True,
        )
