"""Dials an address again after it has led to this node or become an alias, because that can change.

Frames for such an address never cause a dial: they are dropped, or use the link of the peer behind the alias.
But a load balancer picks another node for each connection, and hosts can swap addresses. So the address is
*rechecked*. The finding stays in force meanwhile, so a recheck that confirms it has no visible effect.

The delay between rechecks is proportional to the age of the finding. A new node thus makes several attempts
in the second for which it waits for its seeds anyway, and a node that really is its own seed soon dials
itself only about once per ``DELAY_S_MAX``.

An address is not dialed while DNS explains the finding, as when a seed's name resolves to it and the node
there advertises that name. If the node moves, its link closes, which removes the alias.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.address_discovery import is_local_address
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError
from kvgossip.runtime.transport.peer_state import PeerTable

SELF_DELAY_S_MIN = 0.1
ALIAS_DELAY_S_MIN = 1.0
"""Longer, because the node has already found a peer through the address."""
DELAY_S_MAX = 15.0
DELAY_PER_AGE = 0.25
JITTER = 0.8
"""Without it, nodes that start together stay in step, and a round-robin balancer sends each to itself."""
FULL_RATE_ADDRESSES_MAX = 4
"""With more addresses to recheck, the delays grow so that the total rate stays the same."""
FAILURES_TO_EXPIRE = 3
UNCONFIRMED_S_TO_EXPIRE = 5.0
"""A finding expires after this long without a response, and ``FAILURES_TO_EXPIRE`` failures in a row.

One failure is not enough, because a load balancer may list a node that is down.
"""


def recheck_delay_s(*, age_s: float, is_alias: bool, address_count: int) -> float:
    shortest_s = ALIAS_DELAY_S_MIN if is_alias else SELF_DELAY_S_MIN
    delay_s = max(shortest_s, min(age_s * DELAY_PER_AGE, DELAY_S_MAX))
    return delay_s * max(1.0, address_count / FULL_RATE_ADDRESSES_MAX)


class AddressRechecker:
    """Runs one task for each address that the peer table redirects.

    ``dial`` makes one attempt, updates the table, and returns True if a node responded. ``expire`` removes
    the finding from the table.
    """

    def __init__(
        self,
        peers: PeerTable,
        resolver: DnsResolver,
        *,
        dial: Callable[[Address], Awaitable[bool]],
        expire: Callable[[Address], None],
    ) -> None:
        self._peers = peers
        self._resolver = resolver
        self._dial = dial
        self._expire = expire
        self._loop = asyncio.get_running_loop()
        self._tasks: dict[Address, asyncio.Task[None]] = {}
        self._is_stopped = False

    def watch(self, address: Address) -> None:
        """Recheck ``address`` for as long as it is redirected, unless that is already being done."""
        if address not in self._tasks and not self._is_stopped:
            self._tasks[address] = asyncio.create_task(self._recheck_periodically(address))

    async def stop(self) -> None:
        self._is_stopped = True
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _recheck_periodically(self, address: Address) -> None:
        found_s = confirmed_s = self._loop.time()
        failure_count = 0
        try:
            while self._peers.is_redirected(address):
                delay_s = recheck_delay_s(
                    age_s=self._loop.time() - found_s,
                    is_alias=address in self._peers.aliases,
                    address_count=len(self._tasks),
                )
                await asyncio.sleep(delay_s * random.uniform(1 - JITTER, 1 + JITTER))
                is_explained = await self._is_explained_by_dns(address)
                if not self._peers.is_redirected(address):
                    return
                if is_explained or await self._dial(address):
                    confirmed_s, failure_count = self._loop.time(), 0
                    continue
                failure_count += 1
                is_overdue = self._loop.time() >= confirmed_s + UNCONFIRMED_S_TO_EXPIRE
                if is_overdue and failure_count >= FAILURES_TO_EXPIRE:
                    self._expire(address)
        finally:
            del self._tasks[address]

    async def _is_explained_by_dns(self, address: Address) -> bool:
        """Return True if ``address`` is only another way to write the address that its node advertises."""
        advertised = self._peers.aliases.get(address)
        try:
            dialed, named = Endpoint.parse(address), Endpoint.parse(advertised or self._peers.advertised)
            if dialed.port != named.port or not await self._resolver.share_a_name(dialed.host, named.host):
                return False
        except EndpointError, LookupFailedError:
            return False
        # No link shows when this node moves.
        return advertised is not None or (dialed.is_numeric and is_local_address(dialed.host))
