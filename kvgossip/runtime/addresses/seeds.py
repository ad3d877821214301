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
from kvgossip.runtime.addresses.resolver import LookupFailedError, Names

AWAITED_PAUSE_S = 1.0


class Seeds:
    """The seed addresses of a node, as they were last resolved."""

    def __init__(self, seeds: Sequence[str], names: Names, handle_event: Callable[[Event], None]) -> None:
        self._endpoints = [Endpoint.parse(seed) for seed in seeds]
        self._names = names
        self._handle_event = handle_event
        self._found: dict[Endpoint, list[Address]] = {
            endpoint: [endpoint.address] for endpoint in self._endpoints if endpoint.is_numeric
        }
        self._unresolved: dict[Endpoint, str] = {}
        self._rejected: set[Endpoint] = set()
        """The names of which a lookup has ended with an error."""
        self.are_awaited = False
        """True while the node stays unready until all seeds have answered. Then every name without an
        address stands for itself, and names are looked up more often."""

    def pause_s(self, usual_s: float) -> float:
        """The time until the next look-up."""
        return min(usual_s, AWAITED_PAUSE_S) if self.are_awaited else usual_s

    def addresses(self) -> tuple[Address, ...]:
        """All addresses of all names, each once, in the order given."""
        found: list[Address] = []
        for endpoint in self._endpoints:
            found += self._found_for(endpoint) or ([endpoint.address] if self.are_awaited else [])
        return tuple(dict.fromkeys(found or [endpoint.address for endpoint in self._endpoints]))

    def resolving(self) -> list[Address]:
        """The names that have no address because their first lookup has not ended yet."""
        return [
            endpoint.address
            for endpoint in self._endpoints
            if not self._found_for(endpoint) and endpoint not in self._rejected
            if endpoint not in self._unresolved or self._names.is_underway(endpoint.host)
        ]

    def _found_for(self, endpoint: Endpoint) -> Sequence[Address]:
        """Those that were found here, or else by whoever has looked the name up before.

        The start does so, to choose what it advertises. So the first question goes to the address of a seed,
        not to its name, which would stand for another seed a moment later.
        """
        known = self._names.known(endpoint.host)
        return self._found.get(endpoint) or [Endpoint(host, endpoint.port).address for host in known]

    def lookups(self) -> list[tuple[str, Sequence[Address], str]]:
        """The name of each seed, the addresses behind it, and why the last look-up found none."""
        return [
            (str(endpoint), self._found.get(endpoint, ()), self._unresolved.get(endpoint, ""))
            for endpoint in dict.fromkeys(self._endpoints)
        ]

    async def keep_resolved(self, pause_s: float, handle_found: Callable[[], None]) -> None:
        """Look up each name again and again; call ``handle_found`` when one has other addresses than before.

        Never returns.
        """

        async def repeat(endpoint: Endpoint) -> None:
            while True:
                if await self._resolve(endpoint):
                    handle_found()
                await asyncio.sleep(self.pause_s(pause_s))

        named = dict.fromkeys(endpoint for endpoint in self._endpoints if not endpoint.is_numeric)
        await asyncio.gather(*(repeat(endpoint) for endpoint in named))

    async def _resolve(self, endpoint: Endpoint) -> bool:
        """True if that brought other addresses."""
        try:
            hosts = await self._names.look_up(endpoint.host)
        except LookupFailedError as error:
            reason = str(error)
            if not self._names.is_underway(endpoint.host):
                self._rejected.add(endpoint)
            if endpoint not in self._unresolved:
                self._handle_event(Event("seed-unresolved", {"seed": str(endpoint), "reason": reason}))
            self._unresolved[endpoint] = reason
            return False
        if endpoint in self._unresolved:
            del self._unresolved[endpoint]
            self._handle_event(Event("seed-resolved", {"seed": str(endpoint)}))
        before = self._found.get(endpoint)
        self._found[endpoint] = [Endpoint(host, endpoint.port).address for host in hosts]
        return self._found[endpoint] != before
