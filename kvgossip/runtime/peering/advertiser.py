"""Chooses the addresses that a node advertises, and corrects them if peers cannot reach them.

Configured addresses always win. Otherwise the initial choice comes from the seeds, and each new connection
triggers a check with that peer. An address that has gone from the host is replaced (``address_monitor.py``),
unless it is configured as an IP address or a name. An interface or a subnet stands for its current address.

A node that finds itself behind NAT wraps its IP address in a NAT name (``model/nat_name.py``), unless
``--advertise-peer`` is set. It keeps that name across restarts, so that it never needs the uplink to find it.

A load balancer translates addresses too, and a laptop leaves its branch. A name that is new, or whose IP
address has changed, is therefore *in doubt*: the node dials every member that has no NAT name, and drops its
own if they all see its private address. One that sees another address ends the doubt, so the name does not
flap, and one that does not respond keeps it, so a branch stays unique while its uplink is down.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from random import Random
from typing import NamedTuple

from kvgossip.model.ids import Address
from kvgossip.model.nat_name import NatName
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.replica import Replica
from kvgossip.runtime.addresses.address_discovery import (
    AddressDiscovery,
    IpAddress,
    is_behind_nat,
    is_local_address,
    prefer_stable,
    routable_addresses,
    source_address_for,
)
from kvgossip.runtime.addresses.address_from_seeds import HostCandidate, infer_host_from_seeds
from kvgossip.runtime.addresses.address_monitor import AddressMonitor, FollowedAddress
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError, is_loopback_address
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.addresses.seeds import SeedResolver
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from kvgossip.runtime.transport.handlers import DialedEnds
from kvgossip.runtime.transport.rejection_messages import loopback_remedy
from kvgossip.runtime.transport.transport import Transport

WARNED_PEERS_MAX = 4_096
SETTLING_CHECKS = 10
"""For this many checks after a move, an address conflict is taken for a swap that the other node has yet to
notice."""
_MOVED = "the addresses of this host have changed"
_BY_HOST_NAME = "that is its host name"


class AdvertisedAddresses(NamedTuple):
    peer: Address
    api: Address
    reason: str
    """Why the peer address was chosen, or empty if it is configured."""
    has_moved: bool = False
    """Whether the peer address differs from the NAT name of the previous run."""


async def choose_advertised_addresses(
    settings: Settings,
    resolver: DnsResolver,
    peer_bound: Endpoint,
    api_bound: Endpoint | None,
    stored: bytes | None,
) -> AdvertisedAddresses:
    """Choose the initial addresses, given the endpoints to which the listeners are bound.

    ``stored`` is the peer address of the previous run. Waits at most one second for seeds to resolve. Raises
    ``SettingsError``.
    """
    peer, api = settings.peer_address(peer_bound), settings.api_address(api_bound)
    name = (
        NatName.parse((stored or b"").decode(errors="replace")) if settings.advertise_peer is None else None
    )
    # A host is "guessed" if the port listens on a wildcard and no address to advertise is configured.
    if not settings.guesses_peer_host:
        peer = _with_nat_name(Endpoint.parse(peer), name)
        return AdvertisedAddresses(peer, api, "", has_moved=name is not None and peer != name.address)
    endpoint = Endpoint.parse(peer)
    candidate = await infer_host_from_seeds(
        settings.seeds, endpoint.port, resolver, peers_know_host_name=settings.peer_listen is not None
    ) or HostCandidate(endpoint.host, _BY_HOST_NAME)
    if name is not None:
        candidate = HostCandidate(_private_ip(name, candidate.host), "it has been behind NAT")
    peer = _with_nat_name(endpoint._replace(host=candidate.host), name)
    if settings.guesses_api_host:
        api = Endpoint.parse(api)._replace(host=candidate.host).address
    reason = (
        f"this node listens for peers on port {endpoint.port} and advertises {peer}, because"
        f" {candidate.reason}; override this with --advertise-peer"
    )
    return AdvertisedAddresses(peer, api, reason, has_moved=name is not None and peer != name.address)


def _private_ip(name: NatName, inferred_host: str) -> str:
    """Return the IP address for a stored NAT name: the same as before, unless the host now has another."""
    stored = str(name.ip)
    if is_local_address(stored):
        return stored
    return inferred_host if Endpoint(inferred_host, 0).is_numeric else [*routable_addresses(), stored][0]


def _may_have_nat_name(endpoint: Endpoint) -> bool:
    return endpoint.is_numeric and not (endpoint.is_loopback or ip_address(endpoint.host).is_link_local)


def _with_nat_name(endpoint: Endpoint, name: NatName | None) -> Address:
    if name is None or not _may_have_nat_name(endpoint):
        return endpoint.address
    return name._replace(ip=ip_address(endpoint.host), port=endpoint.port).address


class Advertiser:
    def __init__(
        self,
        settings: Settings,
        seeds: SeedResolver,
        replica: Replica,
        engine: Engine,
        log: Log,
        monitor: AddressMonitor,
        rng: Random,
    ) -> None:
        self._settings = settings
        self._seeds = seeds
        self._replica = replica
        self._engine = engine
        self._log = log
        self._monitor = monitor
        self._rng = rng
        self._followed: FollowedAddress | None = None
        """The local address for which the inferred host stands, if that is known."""
        self._inferred_host = ""
        """The host to advertise while ``_followed`` is at its first address."""
        self._change_count = monitor.change_count
        self._settled_at_check = 0
        self._discovery: AddressDiscovery | None = None
        self._warned_peers: set[Address] = set()
        self._verifications: set[asyncio.Task[None]] = set()
        self._balancers: set[tuple[str, str]] = set()
        """The dialed and the seen IP address of each translated route that has a direct alternative."""
        self._witness: bytes | None = None
        """The instance ID of the peer whose report led to the NAT name. No other can refute that report."""
        self._review: asyncio.Task[None] | None = None

    def attach(self, transport: Transport, advertised: AdvertisedAddresses) -> None:
        """Set the transport, and enable address discovery unless the address is configured."""
        self._transport = transport
        self._address = advertised.peer
        self._nat_name = NatName.parse(advertised.peer)
        self._is_name_in_doubt = advertised.has_moved
        if advertised.reason:  # only an inferred address has a reason
            host = Endpoint.parse(advertised.peer).host
            self._discovery = AddressDiscovery(host, transport.remote_lookup.query, self._change_host)
            self._log.write(Event("advertised", {"peer": advertised.peer, "reason": advertised.reason}))
            self._follow_inferred(host)
            self._monitor.add_follower(self._check_inferred)
        self._follow_configured(self._settings.advertise_peer, advertised.peer, self._move_peer)
        self._follow_configured(self._settings.advertise_api, advertised.api, self._move_api)

    @property
    def has_nat_name(self) -> bool:
        return self._nat_name is not None

    def handle_peer_port_moved(self, bound: Endpoint) -> None:
        if self._settings.advertise_peer is None:
            self._move_peer(bound.host)

    def handle_api_port_moved(self, bound: Endpoint) -> None:
        if self._settings.advertise_api is None:
            self._move_api(bound.host)

    def handle_connected(self, to: Address) -> None:
        link_ips = self._transport.link_ip_addresses(to)
        if link_ips is not None:
            local_ip, remote_ip = link_ips
            self._warn_if_loopback(to, remote_ip)
            with suppress(EndpointError):  # a peer may advertise a malformed address
                self._start_verification(Endpoint(remote_ip, Endpoint.parse(to).port), local_ip)
        if self.has_nat_name and self._is_name_in_doubt:
            if self._review is not None:
                self._review.cancel()  # it does not know this peer
            self._review = self._spawn(self._review_nat_name())

    def handle_rejected(self, to: Address) -> None:
        """Verify the address after a rejected handshake: the peer may have the same host name.

        Two nodes that advertise the same address reject each other, so ``handle_connected`` would never run.
        """
        endpoint = Endpoint.parse(to)
        if endpoint.is_numeric:
            with suppress(OSError):
                self._start_verification(endpoint, source_address_for(*endpoint))

    async def handle_route(self, route: DialedEnds) -> None:
        """Take a NAT name if the route crosses NAT, or if this node is joining a neighbor that has one."""
        if self.has_nat_name or self._settings.advertise_peer is not None:
            return
        endpoint, neighbor = Endpoint.parse(self._address), NatName.parse(route.peer.address)
        if self._discovery is not None and not _may_have_nat_name(endpoint):
            endpoint = endpoint._replace(host=prefer_stable(route.local_ip))
        if not _may_have_nat_name(endpoint):
            return
        if is_behind_nat(local_ip=route.local_ip, remote_ip=route.remote_ip, seen_ip=route.seen_ip):
            if (
                await self._is_balanced(route) or self._nat_name is not None
            ):  # another dial may have taken one
                return
            name = NatName.create(endpoint.host, endpoint.port, route.seen_ip, self._rng)
            reason = f"this node is behind NAT, and peers see it as {route.seen_ip}"
            self._witness = route.peer.instance
        elif neighbor is not None and str(neighbor.ip) == route.remote_ip and self._is_joining:
            # Only a new node does this, or else a laptop that visits the hub would pass its name on.
            name = NatName.create(endpoint.host, endpoint.port, None, self._rng)._replace(site=neighbor.site)
            reason = f"this node joins through its neighbor at {neighbor.ip}, which is behind NAT"
        else:
            return
        if self._discovery is not None and endpoint != Endpoint.parse(self._address):
            self._discovery.restart(endpoint.host)
            self._follow_inferred(endpoint.host)
        self._nat_name, self._is_name_in_doubt = name, True
        self._change_address(endpoint, reason)

    def handle_address_conflict(self) -> None:
        """Take a new NAT name, because another node advertises the same IP address, or a copy of the name.

        This reveals NAT where ``handle_route`` cannot, such as on the way to a peer of an older release.
        """
        endpoint, monitor = Endpoint.parse(self._address), self._monitor
        was_local = endpoint.is_numeric and (
            monitor.is_present(ip_address(endpoint.host)) or monitor.is_absent(ip_address(endpoint.host))
        )
        is_moving = was_local and not is_local_address(endpoint.host)
        may_rename = self._settings.advertise_peer is None and _may_have_nat_name(endpoint)
        if may_rename and not is_moving and monitor.check_count >= self._settled_at_check:
            self._nat_name = NatName.create(endpoint.host, endpoint.port, None, self._rng)
            self._is_name_in_doubt = False
            self._change_address(endpoint, "another node has the same address, as happens behind NAT")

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
            self._spawn(self._discovery.verify_with_peer(peer, local_ip))

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._verifications.add(task)
        task.add_done_callback(self._verifications.discard)
        return task

    # -- translated addresses that do not mean NAT

    @property
    def _is_joining(self) -> bool:
        return len(self._replica.members(read_now())) == 1

    async def _is_balanced(self, route: DialedEnds) -> bool:
        """Return True if the same peer sees the same source address untranslated on a direct dial."""
        ips = (route.remote_ip, route.seen_ip)
        if ips not in self._balancers:
            direct = await self._transport.find_route(route.peer.address)
            if direct and direct.peer.instance == route.peer.instance and direct.seen_ip == route.local_ip:
                self._balancers.add(ips)
        return ips in self._balancers

    async def _review_nat_name(self) -> None:
        """Drop the NAT name if every member without one sees this node at its private address."""
        address, endpoint = self._address, Endpoint.parse(self._address)
        members = self._replica.members(read_now())[1:]
        expected = [each.member.peer for each in members if each.state != "left" and each.replaced_by is None]
        instances = set()
        for peer in dict.fromkeys((*self._transport.connected_peers(), *expected)):
            if NatName.parse(peer) is not None:
                continue
            route = await self._transport.find_route(peer)
            if route is None or self._address != address:
                return
            if route.seen_ip != endpoint.host:
                self._is_name_in_doubt = False
                return
            instances.add(route.peer.instance)
        if instances and self._witness in (None, *instances):
            self._nat_name = self._witness = None
            self._change_address(endpoint, "this node is not behind NAT, because peers see its own address")

    # -- addresses that have gone from the host

    def _follow_configured(
        self, configured: str | None, advertised: Address, move: Callable[[str], None]
    ) -> None:
        if configured is None:
            return
        selector, host = Endpoint.parse(configured).host, Endpoint.parse(advertised).host
        followed = FollowedAddress.from_setting(selector, host, self._monitor)
        if followed is None:
            return

        async def check() -> None:
            if (address := await followed.find_replacement()) is not None:
                move(str(address))
                followed.current = address

        self._monitor.add_follower(check)

    def _follow_inferred(self, host: str, address: IpAddress | None = None) -> None:
        """Follow ``host``: an IP address, or a name that resolves to ``address`` if that is given."""
        if Endpoint(host, 0).is_numeric:
            address = ip_address(host)
        self._inferred_host, self._followed = host, None
        if address is not None:
            self._followed = FollowedAddress(address, self._monitor, partial(self._find_candidates, address))

    async def _check_inferred(self) -> None:
        assert self._discovery is not None
        if self._followed is None and self._change_count != self._monitor.change_count:
            self._change_count = self._monitor.change_count
            await self._check_name(self._discovery)
        followed = self._followed
        if followed is not None and (address := await followed.find_replacement()) is not None:
            host = self._inferred_host if address == followed.first else str(address)
            followed.current = address
            self._discovery.restart(host)
            self._move_peer(host)

    async def _check_name(self, discovery: AddressDiscovery) -> None:
        """Check the advertised name after the host's addresses have changed, because DNS may not follow."""
        name, monitor = self._inferred_host, self._monitor
        addresses = await monitor.resolve(name)
        if self._inferred_host != name:  # it was replaced during the lookup
            return
        gone = next(filter(monitor.is_gone, addresses), None)
        if gone is not None and not any(map(monitor.is_present, addresses)):
            self._follow_inferred(name, gone)
        else:  # peers may resolve it differently
            discovery.restart(name)
            for peer in self._transport.connected_peers():
                self.handle_connected(peer)

    async def _find_candidates(self, lost: IpAddress) -> list[IpAddress]:
        """Return the addresses on the routes to members and seeds, and those of the same interface."""
        members = [status.member.peer for status in self._replica.members(read_now())[1:]]
        sources: dict[str, None] = {}
        for address in (*members, *self._seeds.addresses()):
            with suppress(EndpointError, OSError):  # it is malformed, or there is no route to it
                endpoint = Endpoint.parse(address)
                if endpoint.is_numeric:
                    sources[source_address_for(*endpoint)] = None
        routed = [ip_address(prefer_stable(source)) for source in sources]
        is_ipv4_only = Endpoint.parse(self._settings.peer_place).host == "0.0.0.0"
        candidates = (*routed, *self._monitor.addresses_beside(lost))
        return [address for address in candidates if address.version == 4 or not is_ipv4_only]

    def _move_peer(self, host: str) -> None:
        self._settled_at_check = self._monitor.check_count + SETTLING_CHECKS
        self._is_name_in_doubt, self._witness = True, None
        self._change_address(Endpoint.parse(self._address)._replace(host=host), _MOVED)

    def _move_api(self, host: str) -> None:
        self._announce(self._address, self._api_at(host), _MOVED)

    # -- announcing a change

    def _change_host(self, host: str, reason: str) -> None:
        self._follow_inferred(host)
        self._change_address(Endpoint.parse(self._address)._replace(host=host), reason)

    def _change_address(self, to: Endpoint, reason: str) -> None:
        """Advertise ``to`` as the peer address. The API host follows it if both are inferred."""
        api_follows = self._settings.guesses_api_host and self._settings.guesses_peer_host
        api = self._api_at(to.host) if api_follows else self._api
        self._announce(_with_nat_name(to, self._nat_name), api, reason)

    def _announce(self, peer: Address, api: str, reason: str) -> None:
        former, self._address = self._address, peer
        self._engine.change_address(peer, api)
        if peer != former:
            self._transport.change_address(peer)
        self._log.write(Event("advertised", {"peer": peer, "api": api, "reason": reason}))

    @property
    def _api(self) -> str:
        return self._replica.members(read_now())[0].member.api  # the first member is always this node

    def _api_at(self, host: str) -> str:
        return str(Endpoint.parse(self._api)._replace(host=host))
