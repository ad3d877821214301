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
from kvgossip.runtime.addresses.interfaces import normal, own_addresses

CONFIRMED_MAX = 3
"""How many peers must find this node by its name before no more are asked."""

Ask = Callable[[Endpoint, str], Awaitable[list[str] | None]]
"""Which addresses the peer at an endpoint finds for a host; None if it cannot say."""


class AddressDiscovery:
    """The host that a node advertises."""

    def __init__(self, host: str, ask: Ask, move: Callable[[str, str], None]) -> None:
        """``move`` is called with another host to advertise, and with the reason."""
        self.host = host
        self._ask = ask
        self._move = move
        self._confirmed: set[Endpoint] = set()
        """Peers on other machines that find this node by its name."""
        self._is_asking = False
        self._is_settled = False

    async def meet(self, peer: Endpoint, here: str) -> None:
        """A peer can be asked at ``peer``; ``here`` is this node's own address on the way to it."""
        if self._is_settled or self._is_asking or len(self._confirmed) >= CONFIRMED_MAX:
            return
        here = normal(here)
        if ip_address(here).is_link_local:
            return  # it means nothing on other links
        if _is_numeric(self.host):
            if not _is_loopback(here) and normal(self.host) not in _own_addresses(here):
                self._go(here, f"{peer} is on another host, which cannot reach this node at {self.host}")
            return
        self._is_asking = True
        try:
            found = await self._ask(peer, self.host)
        finally:
            self._is_asking = False
        if found is None or self._is_settled:
            return
        if self._leads_here(found, here):
            if not _is_loopback(here):  # a peer on this machine may be the only one that knows the name
                self._confirmed.add(peer)
        else:
            self._go(here, f"{peer} cannot reach this node by the name {self.host}")

    def settle(self) -> bool:
        """Ask nobody any more: a peer has shown where it finds this node. False if that was so before."""
        was_settled, self._is_settled = self._is_settled, True
        return not was_settled

    def _go(self, here: str, reason: str) -> None:
        self.host = here
        self._move(here, reason)

    def _leads_here(self, found: list[str], here: str) -> bool:
        if _is_loopback(here):  # the peer is on this machine
            return bool(found)
        own = _own_addresses(here)
        return bool(found) and all(normal(address) in own for address in found)  # else it names others too


def address_towards(host: str, port: int) -> str:
    """The address that this machine has on its way to a numeric ``host``. Nothing is sent.

    Connecting a UDP socket only chooses the route (udp(7)). Raises ``OSError``.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.connect((host, port))
        return str(sock.getsockname()[0])


def _own_addresses(here: str) -> set[str]:
    """Those of this machine at which others may find it, ``here`` among them. They can change while a node
    runs.
    """
    return {here, *(str(address) for _, address in own_addresses() if not address.is_loopback)}


def _is_numeric(host: str) -> bool:
    return Endpoint(host, 0).is_numeric


def _is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback
