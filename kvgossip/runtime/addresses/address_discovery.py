"""Discovers this host's addresses, and the one to advertise if the node listens on a wildcard.

Unless an address is configured, the node starts with one derived from its seeds, or with its host name. Some
peers may fail to resolve that name, or resolve it to another host. The node therefore has each new peer
resolve the name (``transport/remote_lookup.py``). Unless every result is a local address, the node instead
advertises its source address on the route to that peer. Without this, two nodes that cannot resolve each
other's names could communicate only through a third node, whose failure would partition the cluster.

The name is preferred because a container keeps its name, but not its address, across restarts. Resolving it
locally would prove nothing, because a host knows its own name even if nobody else does.
"""

import ctypes
import socket
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from enum import IntEnum
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path

from kvgossip.address import without_zone
from kvgossip.runtime.addresses.endpoint import Endpoint

CONFIRMATIONS_MAX = 3
"""The number of peers that must resolve this node's name correctly before verification stops."""

type RemoteLookup = Callable[[Endpoint, str], Awaitable[list[str] | None]]
"""Resolves a host name on the peer at the given endpoint. Returns None if there is no result."""


class AddressDiscovery:
    def __init__(self, host: str, remote_lookup: RemoteLookup, on_change: Callable[[str, str], None]) -> None:
        """``on_change`` receives the new host to advertise and the reason for the change."""
        self.host = host
        self._remote_lookup = remote_lookup
        self._on_change = on_change
        self._confirmed_by: set[Endpoint] = set()
        """Peers on other hosts that have resolved this node's name correctly."""
        self._is_lookup_pending = False

    async def verify_with_peer(self, peer: Endpoint, local_ip: str) -> None:
        """Check that ``peer`` can reach the advertised host, and switch to ``local_ip`` if it cannot.

        ``local_ip`` is this node's source address on the route to the peer.
        """
        if self._is_lookup_pending or len(self._confirmed_by) >= CONFIRMATIONS_MAX:
            return
        local_ip = normalize_ip(local_ip)
        if ip_address(local_ip).is_link_local:
            return  # not routable from other network segments
        # An IP address needs no lookup. If the peer is on another host (the route to it is not loopback), the
        # advertised address must be one of this host's non-loopback addresses.
        if _is_numeric(self.host):
            if not _is_loopback(local_ip) and normalize_ip(self.host) not in _reachable_addresses(local_ip):
                self._switch_to(
                    local_ip, f"{peer} is on another host, which cannot reach this node at {self.host}"
                )
            return
        host, self._is_lookup_pending = self.host, True
        try:
            resolved = await self._remote_lookup(peer, host)
        finally:
            self._is_lookup_pending = False
        if resolved is None or self.host != host:
            return
        if self._resolves_to_this_host(resolved, local_ip):
            if not _is_loopback(local_ip):  # the name may resolve only on this host
                self._confirmed_by.add(peer)
        else:
            self._switch_to(local_ip, f"{peer} cannot reach this node by the name {self.host}")

    def restart(self, host: str) -> None:
        """Verify ``host`` from now on. Earlier confirmations lapse, because this host's addresses changed."""
        self.host = host
        self._confirmed_by.clear()

    def _switch_to(self, local_ip: str, reason: str) -> None:
        self.host = prefer_stable(local_ip)
        self._on_change(self.host, reason)

    def _resolves_to_this_host(self, resolved: list[str], local_ip: str) -> bool:
        if _is_loopback(local_ip):  # the peer is on this host
            return bool(resolved)
        local_addresses = _reachable_addresses(local_ip)
        return bool(resolved) and all(normalize_ip(address) in local_addresses for address in resolved)


def source_address_for(host: str, port: int) -> str:
    """Return the local address on the route to the IP address ``host``, without sending a packet.

    Connecting a UDP socket only selects the route (udp(7)). Raises ``OSError``.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.connect(
            socket.getaddrinfo(host, port, family, flags=socket.AI_NUMERICHOST)[0][4]
        )  # with its zone
        return str(sock.getsockname()[0])


def _reachable_addresses(local_ip: str) -> set[str]:
    """Return ``local_ip`` and this host's non-loopback addresses, which can change at run time."""
    return {local_ip, *(str(address) for _, address in interface_addresses() if not address.is_loopback)}


def _is_numeric(host: str) -> bool:
    return Endpoint(host, 0).is_numeric


def _is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback


# -- the addresses of this host


type IpAddress = IPv4Address | IPv6Address

_IPV4_OFFSET, _IPV6_OFFSET = 4, 8
"""The offset of the address in a ``sockaddr_in`` and in a ``sockaddr_in6``."""

NO_ADDRESSES_HINT = "none that this process may list (a systemd unit must allow AF_NETLINK)"
"""Takes the place of an empty list of addresses in an error message."""


_IPV6_ADDRESSES = Path("/proc/self/net/if_inet6")
_IPV6_PREFIX_BYTES = 8


class Stability(IntEnum):
    """How well an address suits a listener, best first (RFC 4862, section 2, and RFC 8981)."""

    STABLE = 0
    TEMPORARY = 1
    """Made for outbound connections, and replaced about daily."""
    DEPRECATED = 2
    """About to expire."""
    TENTATIVE = 3
    """Not usable, because duplicate address detection is still running or has failed."""


_STABILITY_FLAGS = ((0x48, Stability.TENTATIVE), (0x20, Stability.DEPRECATED), (0x01, Stability.TEMPORARY))
"""``IFA_F_TENTATIVE | IFA_F_DADFAILED``, ``IFA_F_DEPRECATED`` and ``IFA_F_TEMPORARY`` (linux/if_addr.h)."""


class _IfAddrs(ctypes.Structure):
    """The beginning of ``struct ifaddrs``, which is the same on Linux, macOS and the BSDs."""


_IfAddrs._fields_ = [
    ("next", ctypes.POINTER(_IfAddrs)),
    ("name", ctypes.c_char_p),
    ("flags", ctypes.c_uint),
    ("address", ctypes.c_void_p),
]


def interface_addresses() -> list[tuple[str, IpAddress]]:
    """Return ``(interface name, address)`` for every address of this host.

    Python has no wrapper for getifaddrs(3), so it is called through ctypes. The list is empty if that call
    fails. It needs netlink, which a systemd unit may forbid.
    """
    libc = ctypes.CDLL(None)
    first = ctypes.POINTER(_IfAddrs)()
    if libc.getifaddrs(ctypes.byref(first)) != 0:
        return []
    try:
        return list(_iter_addresses(first))
    finally:
        libc.freeifaddrs(first)


def _iter_addresses(entry: ctypes._Pointer[_IfAddrs]) -> Iterator[tuple[str, IpAddress]]:
    while entry:
        ifaddr = entry.contents
        if ifaddr.address:
            head = ctypes.string_at(ifaddr.address, 2)
            # The BSDs have the length in the first byte, and the family in the second.
            family = int.from_bytes(head, sys.byteorder) if sys.platform == "linux" else head[1]
            if family == socket.AF_INET:
                yield ifaddr.name.decode(), IPv4Address(ctypes.string_at(ifaddr.address + _IPV4_OFFSET, 4))
            elif family == socket.AF_INET6:
                yield ifaddr.name.decode(), IPv6Address(ctypes.string_at(ifaddr.address + _IPV6_OFFSET, 16))
        entry = ifaddr.next


def read_stabilities() -> dict[IpAddress, Stability]:
    """Return this host's IPv6 addresses that are not stable. Only Linux reports them."""
    stabilities: dict[IpAddress, Stability] = {}
    with suppress(OSError):
        for line in _IPV6_ADDRESSES.read_bytes().splitlines():
            digits, _, _, _, flags, *_ = line.split()
            for mask, stability in _STABILITY_FLAGS:
                if int(flags, 16) & mask:
                    stabilities.setdefault(IPv6Address(int(digits, 16)), stability)
    return stabilities


def sort_by_preference(addresses: Iterable[IpAddress]) -> list[IpAddress]:
    """Sort local addresses: IPv4 first, and then by stability."""
    stabilities = read_stabilities()
    return sorted(
        addresses, key=lambda address: (address.version, stabilities.get(address, Stability.STABLE))
    )


def routable_addresses() -> list[str]:
    """Return the addresses at which other hosts may reach this one, best first. No packet is sent.

    Those of the default routes come first, because other hosts cannot reach a container bridge.
    """
    outbound = set()
    for destination in ("192.0.2.1", "2001:db8::1"):  # reserved for documentation, RFC 5737 and 3849
        with suppress(OSError):
            outbound.add(prefer_stable(source_address_for(destination, 9)))
    addresses = sort_by_preference(
        address for _, address in interface_addresses() if not (address.is_loopback or address.is_link_local)
    )
    addresses.sort(key=lambda address: (str(address) not in outbound, address.version))
    return list(map(str, addresses))


def prefer_stable(local_ip: str) -> str:
    """Return the most stable local address in the network of ``local_ip``.

    The kernel prefers a temporary address as the source of a connection, but peers need one that lasts.
    """
    given = ip_address(local_ip)
    if given.version == 4:
        return local_ip
    prefix = given.packed[:_IPV6_PREFIX_BYTES]
    neighbors = [address for _, address in interface_addresses() if address.packed.startswith(prefix)]
    return str(sort_by_preference([given, *neighbors])[0])


def addresses_in(host: str) -> list[IpAddress] | None:
    """Return the local addresses of an interface (``eth0``) or within a subnet (``10.0.0.0/8``), best first.

    Returns None if ``host`` is a host name or an IP address.
    """
    if "/" in host:
        subnet = ip_network(host, strict=False)
        return sort_by_preference(address for _, address in interface_addresses() if address in subnet)
    if not _is_interface(host):
        return None
    return sort_by_preference(
        address for name, address in interface_addresses() if name == host and not address.is_link_local
    )


def resolve_interface_or_subnet(host: str) -> str | None:
    """Return the best of ``addresses_in(host)``, or None if ``host`` is a host name or an IP address.

    If no address matches, raises an ``OSError`` that lists the available ones.
    """
    matches = addresses_in(host)
    if matches is None:
        return None
    if not matches:
        listing = ", ".join(f"{address} ({name})" for name, address in interface_addresses())
        raise OSError(f"this host has no address in {host}; it has {listing or NO_ADDRESSES_HINT}")
    return str(matches[0])


def normalize_ip(host: str) -> str:
    """Convert an IPv4-mapped address (``::ffff:10.0.0.1``) to plain IPv4. Names are left unchanged."""
    try:
        address = ip_address(host)
    except ValueError:
        return host
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or address)


def is_within_host(peername: tuple[str, int] | None, sockname: tuple[str, int] | None) -> bool:
    """Return True if a connection with these ends does not leave this host. An unknown end counts as remote.

    A program that connects to an address of its own host has that address as its source, or a loopback one.
    """
    if not (peername and peername[0] and sockname):
        return False
    return peername[0] == sockname[0] or ip_address(normalize_ip(without_zone(peername[0]))).is_loopback


def is_behind_nat(*, local_ip: str, remote_ip: str, seen_ip: str) -> bool:
    """Return True if a connection has left a private address, and reached the peer from ``seen_ip``.

    A connection that the peer sees from the dialed address, or from loopback, has only passed a proxy.
    """
    try:
        local, remote, seen = (ip_address(normalize_ip(ip)) for ip in (local_ip, remote_ip, seen_ip))
    except ValueError:  # an older release reports no address
        return False
    is_private = not (local.is_global or local.is_loopback or local.is_link_local)
    return is_private and seen not in (local, remote) and not seen.is_loopback


def is_local_address(host: str) -> bool:
    address = ip_address(normalize_ip(without_zone(host)))
    return address.is_loopback or any(address == local for _, local in interface_addresses())


def is_public_address(host: str) -> bool:
    return ip_address(normalize_ip(host)).is_global


def _is_interface(host: str) -> bool:
    with suppress(OSError):
        return any(name == host for _, name in socket.if_nameindex())
    with suppress(OSError):  # a lookup by name works without netlink
        return socket.if_nametoindex(host) > 0
    return False
