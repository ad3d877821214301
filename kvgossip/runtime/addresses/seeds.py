"""Seeds are names, resolved again and again: behind one name there may be several nodes, and they may move.

Each name stands alone: its addresses are used as soon as they are found, whatever becomes of the others. A
name that does not resolve keeps the addresses that it had, so no seed is lost while a name server is away.

While no name has ever resolved, the names stand for themselves, so that the node knows that it has seeds: a
restored directory must not go on with its old id before it has met its cluster
(``node/lifecycle/writer_id_check.py``).
"""

import asyncio
from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError

AWAITED_INTERVAL_S = 1.0


class SeedResolver:
    """The seed addresses of a node, as they were last resolved."""

    def __init__(
        self, seeds: Sequence[str], resolver: DnsResolver, handle_event: Callable[[Event], None]
    ) -> None:
        self._endpoints = [Endpoint.parse(seed) for seed in seeds]
        self._resolver = resolver
        self._handle_event = handle_event
        self._resolved: dict[Endpoint, list[Address]] = {
            endpoint: [endpoint.address] for endpoint in self._endpoints if endpoint.is_numeric
        }
        self._lookup_errors: dict[Endpoint, str] = {}
        self._failed: set[Endpoint] = set()
        """The names of which a lookup has ended with an error."""
        self.are_awaited = False
        """True while the node stays unready until all seeds have answered. Then every name without an
        address stands for itself, and names are looked up more often."""

    def interval_s(self, default_s: float) -> float:
        """The time until the next look-up."""
        return min(default_s, AWAITED_INTERVAL_S) if self.are_awaited else default_s

    def addresses(self) -> tuple[Address, ...]:
        """All addresses of all names, each once, in the order given."""
        addresses: list[Address] = []
        for endpoint in self._endpoints:
            addresses += self._addresses_of(endpoint) or ([endpoint.address] if self.are_awaited else [])
        return tuple(dict.fromkeys(addresses or [endpoint.address for endpoint in self._endpoints]))

    def pending_names(self) -> list[Address]:
        """The names that have no address because their first lookup has not ended yet."""
        return [
            endpoint.address
            for endpoint in self._endpoints
            if not self._addresses_of(endpoint) and endpoint not in self._failed
            if endpoint not in self._lookup_errors or self._resolver.is_resolving(endpoint.host)
        ]

    def _addresses_of(self, endpoint: Endpoint) -> Sequence[Address]:
        """Those that were found here, or else by whoever has looked the name up before.

        The start does so, to choose what it advertises. So the first question goes to the address of a seed,
        not to its name, which would stand for another seed a moment later.
        """
        cached = self._resolver.cached(endpoint.host)
        return self._resolved.get(endpoint) or [Endpoint(host, endpoint.port).address for host in cached]

    def lookups(self) -> list[tuple[str, Sequence[Address], str]]:
        """The name of each seed, the addresses behind it, and why the last look-up found none."""
        return [
            (str(endpoint), self._resolved.get(endpoint, ()), self._lookup_errors.get(endpoint, ""))
            for endpoint in dict.fromkeys(self._endpoints)
        ]

    async def keep_resolved(self, interval_s: float, on_change: Callable[[], None]) -> None:
        """Look up each name again and again; call ``handle_found`` when one has other addresses than before.

        Never returns.
        """

        async def resolve_periodically(endpoint: Endpoint) -> None:
            while True:
                if await self._resolve(endpoint):
                    on_change()
                await asyncio.sleep(self.interval_s(interval_s))

        named_seeds = dict.fromkeys(endpoint for endpoint in self._endpoints if not endpoint.is_numeric)
        await asyncio.gather(*(resolve_periodically(endpoint) for endpoint in named_seeds))

    async def _resolve(self, endpoint: Endpoint) -> bool:
        """True if that brought other addresses."""
        try:
            hosts = await self._resolver.resolve(endpoint.host)
        except LookupFailedError as error:
            reason = str(error)
            if not self._resolver.is_resolving(endpoint.host):
                self._failed.add(endpoint)
            if endpoint not in self._lookup_errors:
                self._handle_event(Event("seed-unresolved", {"seed": str(endpoint), "reason": reason}))
            self._lookup_errors[endpoint] = reason
            return False
        if endpoint in self._lookup_errors:
            del self._lookup_errors[endpoint]
            self._handle_event(Event("seed-resolved", {"seed": str(endpoint)}))
        previous = self._resolved.get(endpoint)
        self._resolved[endpoint] = [Endpoint(host, endpoint.port).address for host in hosts]
        return self._resolved[endpoint] != previous
