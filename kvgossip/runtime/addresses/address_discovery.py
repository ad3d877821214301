"""Where others reach this node, if it listens on all addresses and nobody has said what to advertise.

It begins with what its seeds tell, or with the name of its host. Not everybody can look up a name, or finds
this node behind it. So the node asks the peers that it meets which addresses they find for the name
(``name_question.py``). If not all are its own, it advertises the address that it has on its way to that peer.
Otherwise two such nodes could only meet through a third one, and the cluster would fall apart with that one.
"""

import socket
from collections.abc import Awaitable, Callable
from ipaddress import ip_address

from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import interface_addresses, normalize_ip

CONFIRMATIONS_MAX = 3
"""How many peers must find this node by its name before no more are asked."""

RemoteLookup = Callable[[Endpoint, str], Awaitable[list[str] | None]]
"""Which addresses the peer at an endpoint finds for a host; None if it cannot say."""


class AddressDiscovery:
    """The host that a node advertises."""

    def __init__(self, host: str, remote_lookup: RemoteLookup, on_change: Callable[[str, str], None]) -> None:
        """``move`` is called with another host to advertise, and with the reason."""
        self.host = host
        self._remote_lookup = remote_lookup
        self._on_change = on_change
        self._confirmed_by: set[Endpoint] = set()
        """Peers on other machines that find this node by its name."""
        self._is_lookup_pending = False
        self._is_finished = False

    async def verify_with_peer(self, peer: Endpoint, local_ip: str) -> None:
        """A peer can be asked at ``peer``; ``here`` is this node's own address on the way to it."""
        if self._is_finished or self._is_lookup_pending or len(self._confirmed_by) >= CONFIRMATIONS_MAX:
            return
        local_ip = normalize_ip(local_ip)
        if ip_address(local_ip).is_link_local:
            return  # it means nothing on other links
        if _is_numeric(self.host):
            if not _is_loopback(local_ip) and normalize_ip(self.host) not in _reachable_addresses(local_ip):
                self._switch_to(
                    local_ip, f"{peer} is on another host, which cannot reach this node at {self.host}"
                )
            return
        self._is_lookup_pending = True
        try:
            resolved = await self._remote_lookup(peer, self.host)
        finally:
            self._is_lookup_pending = False
        if resolved is None or self._is_finished:
            return
        if self._resolves_to_this_host(resolved, local_ip):
            if not _is_loopback(local_ip):  # a peer on this machine may be the only one that knows the name
                self._confirmed_by.add(peer)
        else:
            self._switch_to(local_ip, f"{peer} cannot reach this node by the name {self.host}")

    def finish(self) -> bool:
        """Ask nobody any more: a peer has shown where it finds this node. False if that was so before."""
        was_finished, self._is_finished = self._is_finished, True
        return not was_finished

    def _switch_to(self, local_ip: str, reason: str) -> None:
        self.host = local_ip
        self._on_change(local_ip, reason)

    def _resolves_to_this_host(self, resolved: list[str], local_ip: str) -> bool:
        if _is_loopback(local_ip):  # the peer is on this machine
            return bool(resolved)
        local_addresses = _reachable_addresses(local_ip)
        return bool(resolved) and all(
            normalize_ip(address) in local_addresses for address in resolved
        )  # else it names others too


def source_address_for(host: str, port: int) -> str:
    """The address that this machine has on its way to a numeric ``host``. Nothing is sent.

    Connecting a UDP socket only chooses the route (udp(7)). Raises ``OSError``.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.connect((host, port))
        return str(sock.getsockname()[0])


def _reachable_addresses(local_ip: str) -> set[str]:
    """Those of this machine at which others may find it, ``here`` among them. They can change while a node
    runs.
    """
    return {local_ip, *(str(address) for _, address in interface_addresses() if not address.is_loopback)}


def _is_numeric(host: str) -> bool:
    return Endpoint(host, 0).is_numeric


def _is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback
