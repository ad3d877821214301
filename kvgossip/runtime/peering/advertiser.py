"""Chooses the addresses that a node advertises, and corrects them if peers cannot reach them.

Configured addresses always win. Otherwise the initial choice comes from the seeds, and each new connection
triggers a check with that peer.
"""

import asyncio
from contextlib import suppress
from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.node.interface.effects import Event
from kvgossip.node.replica import Replica
from kvgossip.runtime.addresses.address_discovery import (
    AddressDiscovery,
    is_local_address,
    source_address_for,
)
from kvgossip.runtime.addresses.address_from_seeds import HostCandidate, infer_host_from_seeds
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError, is_loopback_address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.addresses.seeds import SeedResolver
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.rejection_messages import loopback_remedy
from kvgossip.runtime.transport.transport import Transport

WARNED_PEERS_MAX = 4_096
_BY_HOST_NAME = "that is its host name"


class AdvertisedAddresses(NamedTuple):
    peer: Address
    api: Address
    reason: str
    """Why the peer address was chosen, or empty if it is configured."""


async def choose_advertised_addresses(
    settings: Settings, resolver: DnsResolver, peer_bound: Endpoint, api_bound: Endpoint | None
) -> AdvertisedAddresses:
    """Choose the initial addresses, given the endpoints to which the listeners are bound.

    Waits at most one second for seeds to resolve. Raises ``SettingsError``.
    """
    peer, api = settings.peer_address(peer_bound), settings.api_address(api_bound)
    # A host is "guessed" if the port listens on a wildcard and no address to advertise is configured.
    if not settings.guesses_peer_host:
        return AdvertisedAddresses(peer, api, "")
    endpoint = Endpoint.parse(peer)
    candidate = await infer_host_from_seeds(
        settings.seeds, endpoint.port, resolver, peers_know_host_name=settings.peer_listen is not None
    ) or HostCandidate(endpoint.host, _BY_HOST_NAME)
    peer = endpoint._replace(host=candidate.host).address
    if settings.guesses_api_host:
        api = Endpoint.parse(api)._replace(host=candidate.host).address
    reason = (
        f"this node listens for peers on port {endpoint.port} and advertises {peer}, because"
        f" {candidate.reason}; override this with --advertise-peer"
    )
    return AdvertisedAddresses(peer, api, reason)


class Advertiser:
    def __init__(
        self, settings: Settings, seeds: SeedResolver, replica: Replica, engine: Engine, log: Log
    ) -> None:
        self._settings = settings
        self._seeds = seeds
        self._replica = replica
        self._engine = engine
        self._log = log
        self._discovery: AddressDiscovery | None = None
        self._reached_at: Endpoint | None = None
        """A seed address at which a member has reached this node. It is advertised after a conflict."""
        self._has_address_conflict = False
        self._warned_peers: set[Address] = set()
        self._verifications: set[asyncio.Task[None]] = set()

    def attach(self, transport: Transport, advertised: AdvertisedAddresses) -> None:
        """Set the transport, and enable address discovery unless the address is configured."""
        self._transport = transport
        self._address = advertised.peer
        if advertised.reason:  # only an inferred address has a reason
            host = Endpoint.parse(advertised.peer).host
            self._discovery = AddressDiscovery(host, transport.remote_lookup.query, self._change_host)
            self._log.write(Event("advertised", {"peer": advertised.peer, "reason": advertised.reason}))

    def handle_connected(self, to: Address) -> None:
        link_ips = self._transport.link_ip_addresses(to)
        if link_ips is not None:
            local_ip, remote_ip = link_ips
            self._warn_if_loopback(to, remote_ip)
            with suppress(EndpointError):  # a peer may advertise a malformed address
                self._start_verification(Endpoint(remote_ip, Endpoint.parse(to).port), local_ip)

    def handle_rejected(self, to: Address) -> None:
        """Verify the address after a rejected handshake: the peer may have the same host name.

        Two nodes that advertise the same address reject each other, so ``handle_connected`` would never run.
        """
        endpoint = Endpoint.parse(to)
        if endpoint.is_numeric:
            with suppress(OSError):
                self._start_verification(endpoint, source_address_for(*endpoint))

    def handle_reached_at(self, dialed: str) -> None:
        """Record that a member reached this node at ``dialed``, if that address belongs to a seed."""
        for seed, addresses, _ in self._seeds.lookups():
            if dialed in (seed, *addresses):
                # Prefer the seed's name, unless it resolves to several addresses and may mean other nodes.
                self._reached_at = Endpoint.parse(seed if len(addresses) <= 1 else dialed)
                self._resolve_address_conflict()

    def handle_address_conflict(self) -> None:
        """Handle another node that advertises the same address as this one.

        This indicates that both are behind NAT, where private addresses often collide.
        """
        self._has_address_conflict = True
        self._resolve_address_conflict()

    def _resolve_address_conflict(self) -> None:
        """Advertise the seed address through which members have reached this node.

        This happens only after a conflict, because a seed may be a load balancer for several nodes.
        """
        # ``finish`` ends address discovery and returns True only once, so this switch is never repeated.
        if self._has_address_conflict and self._reached_at and self._discovery and self._discovery.finish():
            self._change_address(
                self._reached_at,
                "another node has the same address, and peers reach this node at the new one",
            )

    async def stop(self) -> None:
        tasks = list(self._verifications)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _warn_if_loopback(self, to: Address, remote_ip: str) -> None:
        """Log a warning if the nodes are on different hosts and either advertises a loopback address.

        The existing link works, but no other host can connect to that node.
        """
        local_address = self._address
        if (
            not (is_loopback_address(local_address) or is_loopback_address(to))
            or is_local_address(remote_ip)
            or to in self._warned_peers
        ):
            return
        subject, loopback = ("this node", local_address) if is_loopback_address(local_address) else ("it", to)
        reason = (
            f"{subject} advertises the loopback address {loopback}, which other hosts cannot reach;"
            f" {loopback_remedy('it')}"
        )
        self._log.write(Event("loopback-advertised", {"peer": to, "reason": reason}))
        if len(self._warned_peers) < WARNED_PEERS_MAX:
            self._warned_peers.add(to)

    def _start_verification(self, peer: Endpoint, local_ip: str) -> None:
        if self._discovery is not None:
            task = asyncio.create_task(self._discovery.verify_with_peer(peer, local_ip))
            self._verifications.add(task)
            task.add_done_callback(self._verifications.discard)

    def _change_host(self, host: str, reason: str) -> None:
        self._change_address(Endpoint.parse(self._address)._replace(host=host), reason)

    def _change_address(self, to: Endpoint, reason: str) -> None:
        """Advertise ``to`` as the peer address. The API host follows it unless it is configured."""
        # The first member is always this node.
        api = self._replica.members(read_now())[0].member.api
        if self._settings.guesses_api_host:
            api = str(Endpoint.parse(api)._replace(host=to.host))
        self._address = to.address
        self._engine.change_address(to.address, api)
        self._transport.change_address(to.address)
        self._log.write(Event("advertised", {"peer": to.address, "api": api, "reason": reason}))
