"""Periodically resolves seed names, each of which may point to several nodes and may change.

Names are resolved independently, and each result is used as soon as it arrives. A name that fails to resolve
keeps its previous addresses, so a DNS outage loses no seeds.

Until some name resolves, the names themselves serve as addresses, so that the replica knows it has seeds.
With an empty list, a node on a restored data directory could take itself for the only member. It must not
reuse its old writer ID (the ID under which it numbers its writes) before it has contacted its cluster
(``node/lifecycle/writer_id_check.py``).
"""

import asyncio
from collections.abc import Callable, Sequence

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError

AWAITED_INTERVAL_S = 1.0
"""The lookup interval while ``--wait-for-seeds`` delays readiness."""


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
        """Names for which a lookup has failed, as opposed to timed out."""
        self.requires_all_seeds = False
        """True while readiness waits for all seeds to respond.

        Every unresolved name then serves as its own address, and lookups are more frequent.
        """

    def interval_s(self, default_s: float) -> float:
        """Return the delay until the next lookup."""
        return min(default_s, AWAITED_INTERVAL_S) if self.requires_all_seeds else default_s

    def addresses(self) -> tuple[Address, ...]:
        """Return the addresses of all seeds in configured order, without duplicates."""
        addresses: list[Address] = []
        for endpoint in self._endpoints:
            resolved = self._addresses_of(endpoint)
            if resolved:
                addresses += resolved
            elif self.requires_all_seeds:
                addresses.append(endpoint.address)
        if not addresses:
            addresses = [endpoint.address for endpoint in self._endpoints]
        return tuple(dict.fromkeys(addresses))

    def pending_names(self) -> list[Address]:
        """Return the names that have no address because their first lookup has not ended yet.

        A lookup that timed out counts as pending for as long as its thread is still running.
        """
        return [endpoint.address for endpoint in self._endpoints if self._is_pending(endpoint)]

    def _is_pending(self, endpoint: Endpoint) -> bool:
        if self._addresses_of(endpoint) or endpoint in self._failed:
            return False
        has_timed_out = endpoint in self._lookup_errors
        return not has_timed_out or self._resolver.is_resolving(endpoint.host)

    def _addresses_of(self, endpoint: Endpoint) -> Sequence[Address]:
        """Return the seed's resolved addresses, falling back to the shared DNS cache.

        Startup fills that cache when it chooses the advertised address. The replica's first message can thus
        go to the seed's IP address. The replica identifies seeds by address, so if it were given the name
        first and the IP address a moment later, it would take them for two seeds.
        """
        cached = self._resolver.cached(endpoint.host)
        return self._resolved.get(endpoint) or [Endpoint(host, endpoint.port).address for host in cached]

    def lookups(self) -> list[tuple[str, Sequence[Address], str]]:
        """Return ``(name, addresses, last lookup error)`` for each seed."""
        return [
            (str(endpoint), self._resolved.get(endpoint, ()), self._lookup_errors.get(endpoint, ""))
            for endpoint in dict.fromkeys(self._endpoints)
        ]

    async def keep_resolved(self, interval_s: float, on_change: Callable[[], None]) -> None:
        """Resolve each name periodically until canceled. Call ``on_change`` when its addresses change."""

        async def resolve_periodically(endpoint: Endpoint) -> None:
            while True:
                if await self._resolve(endpoint):
                    on_change()
                await asyncio.sleep(self.interval_s(interval_s))

        named_seeds = dict.fromkeys(endpoint for endpoint in self._endpoints if not endpoint.is_numeric)
        await asyncio.gather(*(resolve_periodically(endpoint) for endpoint in named_seeds))

    async def _resolve(self, endpoint: Endpoint) -> bool:
        """Resolve one seed. Return True if its addresses changed."""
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
