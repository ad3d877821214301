"""Periodically resolves seed names, and reports the last connection attempt to each seed.

A name may point to several nodes, and may change. Names are resolved independently, and each result is used
as soon as it arrives. A name that fails to resolve keeps its previous addresses, so a DNS outage loses no
seeds.

Until some name resolves, the names themselves serve as addresses, so that the replica knows it has seeds.
With an empty list, a node on a restored data directory could take itself for the only member, and reuse its
old writer ID before it has contacted its cluster (``replica/bootstrap/writer_id_check.py``).

A node that all its seeds reject still serves clients and looks healthy, but its writes are not replicated.
To diagnose that, the transport records the result of each dial.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum

from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.membership.seed_list import missing_addresses
from kvgossip.runtime.addresses.address_discovery import is_local_address
from kvgossip.runtime.addresses.canonical_name import first_label
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError

AWAITED_INTERVAL_S = 1.0
"""The lookup interval while an empty node waits for its seeds."""
OWN_NAME_IP = "127.0.1.1"
"""The address to which Debian and Ubuntu map a host's own name."""


class SeedResolver:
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
        self.peer_bound: Endpoint | None = None
        """Where this node listens for peers."""
        self.requires_all_seeds = False
        """True while readiness waits for all seeds to respond.

        Every unresolved name then serves as its own address, and lookups are more frequent.
        """

    def interval_s(self, default_s: float) -> float:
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

    def names(self) -> dict[Address, Sequence[Address]]:
        """Return the addresses of each seed that has been resolved."""
        resolved = {endpoint.address: self._addresses_of(endpoint) for endpoint in self._endpoints}
        return {name: addresses for name, addresses in resolved.items() if addresses}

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
        return self._resolved.get(endpoint) or self._locate(endpoint, cached)

    def _locate(self, seed: Endpoint, hosts: Sequence[str]) -> list[Address]:
        """Return the addresses to dial for a name that has resolved to ``hosts``.

        A host's own name often resolves to loopback, where a node on one network address does not listen.
        """
        endpoints = [Endpoint(host, seed.port) for host in hosts]
        bound = self.peer_bound
        if bound is not None and bound.port == seed.port and not (bound.is_wildcard or bound.is_loopback):
            is_own_name = first_label(seed.host) == first_label(socket.gethostname())
            endpoints = [
                bound if each.host == OWN_NAME_IP or (is_own_name and each.is_loopback) else each
                for each in endpoints
            ]
        return list(dict.fromkeys(each.address for each in endpoints))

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
        async with asyncio.TaskGroup() as tasks:
            for endpoint in named_seeds:
                tasks.create_task(resolve_periodically(endpoint))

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
            # If every lookup outlasts its timeout, new addresses arrive only through the cache.
            hosts = self._resolver.cached(endpoint.host)
            if not hosts:
                return False
        else:
            if endpoint in self._lookup_errors:
                del self._lookup_errors[endpoint]
                self._handle_event(Event("seed-resolved", {"seed": str(endpoint)}))
        previous = self._resolved.get(endpoint)
        self._resolved[endpoint] = self._locate(endpoint, hosts)
        return self._resolved[endpoint] != previous


# -- the status of each seed


DIAL_RESULTS_MAX = 4_096
"""The number of addresses to track. The least recently updated one is evicted first."""


class SeedState(StrEnum):
    """The outcome of the last dial. If a seed has several addresses, the state declared first wins."""

    REACHED = "reached"
    """The handshake with another node succeeded."""
    REFUSED = "refused"
    """A node responded, but one side rejected the other."""
    UNREACHABLE = "unreachable"
    UNTRIED = "untried"
    ITSELF = "itself"
    UNRESOLVED = "unresolved"
    """The name has never resolved."""


_ORDER = {state: rank for rank, state in enumerate(SeedState)}


@dataclass(frozen=True, slots=True)
class DialResult:
    state: SeedState
    reason: str = ""
    """A human-readable explanation of the failure."""
    was_reached: bool = False
    """True if this or an earlier attempt reached a peer at the address."""


@dataclass(frozen=True, slots=True)
class SeedStatus:
    """A seed as it was configured, and the result of the last dial."""

    seed: str
    result: DialResult


class DialResults:
    def __init__(self) -> None:
        self._last: dict[Address, DialResult] = {}

    def record(self, address: Address, state: SeedState, reason: str = "") -> None:
        previous = self._last.pop(address, None)
        was_reached = state is SeedState.REACHED or (previous is not None and previous.was_reached)
        self._last[address] = DialResult(state, reason, was_reached)
        if len(self._last) > DIAL_RESULTS_MAX:
            del self._last[next(iter(self._last))]

    def get(self, address: Address) -> DialResult:
        return self._last.get(address, DialResult(SeedState.UNTRIED))


def seed_statuses(
    seeds: Sequence[tuple[str, Sequence[Address], str]], result_of: Callable[[Address], DialResult]
) -> list[SeedStatus]:
    """Return the status of each seed, given as ``(name, addresses, last lookup error)``."""

    def best_result(name: str, addresses: Sequence[Address], lookup_error: str) -> DialResult:
        by_name = result_of(Address(name))  # a peer may advertise the name itself
        if by_name.state is SeedState.ITSELF:
            return by_name
        own = [address for address in addresses if result_of(address).state is SeedState.ITSELF]
        others = [
            address for address in addresses if address not in own and _has_node(address, result_of(address))
        ]
        if own and not others and all(map(_is_on_this_host, missing_addresses(addresses, own))):
            return DialResult(SeedState.ITSELF)  # whatever became of dialing the name, if it was ever dialed
        if not addresses and by_name.state is SeedState.UNTRIED:
            return DialResult(SeedState.UNRESOLVED, lookup_error) if lookup_error else by_name
        return min([by_name, *map(result_of, addresses)], key=lambda result: _ORDER[result.state])

    return [
        SeedStatus(name, best_result(name, addresses, lookup_error))
        for name, addresses, lookup_error in seeds
    ]


def _has_node(address: Address, result: DialResult) -> bool:
    """A node without a secret refuses even itself at a public address, so that shows no other node."""
    return result.was_reached or (result.state is SeedState.REFUSED and not _is_on_this_host(address))


def _is_on_this_host(address: Address) -> bool:
    """Return True for an address of another interface. On loopback, another node may be about to start."""
    endpoint = Endpoint.parse(address)
    return not endpoint.is_loopback and is_local_address(endpoint.host)
