"""Tells the replica the addresses of its seeds, and which seeds may still respond.

An empty node waits at startup to learn whether its seeds have data. Even one that may do without a silent
seed should keep waiting for a slow one. A seed is therefore reported as *pending* for as long as its DNS
lookup is running, or a connection to it is open or may still open. A rejected handshake normally rules that
out, but a timeout does not.
"""

import asyncio

from kvgossip.replica.replica import Replica
from kvgossip.runtime.addresses.seeds import SeedResolver
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.transport.transport import Transport

PENDING_POLL_S = 0.05


def publish_seed_addresses(seeds: SeedResolver, transport: Transport, engine: Engine) -> None:
    """Tell the replica the seed addresses that do not currently lead to this node."""
    engine.handle_seeds([seed for seed in seeds.addresses() if not transport.is_self(seed)], seeds.names())


async def publish_seeds(
    seeds: SeedResolver, transport: Transport, engine: Engine, replica: Replica, *, interval_s: float
) -> None:
    """Publish the addresses whenever DNS changes them, and also every ``interval_s``, until canceled."""

    def publish_addresses() -> None:
        if not replica.bootstrap.is_waiting_for_seeds:
            seeds.requires_all_seeds = False  # only the first wait needs them all
        publish_seed_addresses(seeds, transport, engine)

    async def publish_pending_seeds() -> None:
        """Report each change to the pending seeds, until the replica stops waiting for them."""
        published = None
        while replica.bootstrap.is_waiting_for_seeds:
            connecting = filter(transport.may_connect, seeds.addresses())
            pending = [*seeds.pending_names(), *connecting]
            if pending != published:
                published = pending
                publish_addresses()
                engine.handle_pending_seeds(pending)
            await asyncio.sleep(PENDING_POLL_S)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(publish_pending_seeds())
        tasks.create_task(seeds.keep_resolved(interval_s, publish_addresses))
        while True:
            # A connection can reveal that a seed is this node itself, without any change in DNS.
            publish_addresses()
            await asyncio.sleep(seeds.interval_s(interval_s))
