"""Notices that an address has gone from this host, and finds the one that takes its place.

DHCP can give a running host a new address, or that of another node. An address is *gone* if the host has had
it, and has then lacked it in ``ABSENT_CHECKS_MIN`` checks in a row. So an interface that is briefly down
changes nothing, and neither does an address that was never local, such as that of a NAT router.

A replacement may be a stopgap, such as the IPv6 address of an interface that waits for its IPv4 lease. The
choice is therefore repeated whenever the host's addresses change, and the first address wins if it returns.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from ipaddress import ip_address

from kvgossip.runtime.addresses import address_discovery
from kvgossip.runtime.addresses.address_discovery import IpAddress, Stability
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError
from kvgossip.runtime.clock import aligned_delay_s

CHECK_INTERVAL_S = 2.0
ABSENT_CHECKS_MIN = 3
ABSENT_ADDRESSES_MAX = 4_096
"""The number of former addresses to remember. The oldest is forgotten first."""

Follower = Callable[[], Awaitable[None]]


class AddressMonitor:
    """Tracks this host's usable addresses: those that are not loopback, link-local or tentative."""

    def __init__(self, resolver: DnsResolver) -> None:
        self.check_count = 0
        self.change_count = 0
        """Grows whenever an address appears, changes its stability, or is found to be gone."""
        self._resolver = resolver
        self._present: dict[IpAddress, Stability] = {}
        self._interfaces: dict[IpAddress, str] = {}
        self._absent_since: dict[IpAddress, int] = {}
        """The first check in which each former address was missing."""
        self._followers: list[Follower] = []
        self._read_addresses()

    def add_follower(self, follower: Follower) -> None:
        """Await ``follower()`` after every check."""
        self._followers.append(follower)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
            if self._followers:
                await self.check()

    async def check(self) -> None:
        self._read_addresses()
        for follower in self._followers:
            await follower()

    def is_present(self, address: IpAddress) -> bool:
        return address in self._present

    def is_absent(self, address: IpAddress) -> bool:
        """Return True if the host has had ``address`` and lacks it now, however briefly."""
        return address in self._absent_since

    def is_gone(self, address: IpAddress) -> bool:
        return self.is_absent(address) and self._absent_checks(address) >= ABSENT_CHECKS_MIN

    def addresses_beside(self, address: IpAddress) -> list[IpAddress]:
        """Return the present addresses of the interface that has, or last had, ``address``."""
        interface = self._interfaces.get(address)
        return [other for other in self._present if self._interfaces[other] == interface]

    async def resolve(self, host: str) -> list[IpAddress]:
        """Return the addresses for which an interface, a subnet or a name stands, or none if that fails."""
        local = address_discovery.addresses_in(host)
        if local is not None:
            return local
        with suppress(LookupFailedError):
            return [ip_address(text) for text in await self._resolver.resolve_or_cached(host)]
        return []

    def stability_of(self, address: IpAddress) -> Stability:
        return self._present[address]

    def _absent_checks(self, address: IpAddress) -> int:
        return self.check_count - self._absent_since[address] + 1

    def _read_addresses(self) -> None:
        listed = address_discovery.interface_addresses()
        if not listed:  # even a host without a network has a loopback address, so the listing has failed
            return
        self.check_count += 1
        stabilities = address_discovery.read_stabilities()
        present: dict[IpAddress, Stability] = {}
        for interface, address in listed:
            stability = stabilities.get(address, Stability.STABLE)
            if not (address.is_loopback or address.is_link_local or stability is Stability.TENTATIVE):
                present[address], self._interfaces[address] = stability, interface
                self._absent_since.pop(address, None)
        self._absent_since |= {
            address: self.check_count for address in self._present if address not in present
        }
        has_lost_one = any(
            self._absent_checks(address) == ABSENT_CHECKS_MIN for address in self._absent_since
        )
        if has_lost_one or not present.items() <= self._present.items():
            self.change_count += 1
        self._present = present
        while len(self._absent_since) > ABSENT_ADDRESSES_MAX:
            oldest = next(iter(self._absent_since))
            del self._absent_since[oldest], self._interfaces[oldest]


class FollowedAddress:
    """A local address that the node has chosen itself, and replaces if it is gone.

    ``find_candidates`` returns the addresses that may replace it, in order of preference.
    """

    def __init__(
        self,
        address: IpAddress,
        monitor: AddressMonitor,
        find_candidates: Callable[[], Awaitable[Iterable[IpAddress]]],
    ) -> None:
        self.first = self.current = address
        """The owner sets ``current`` once it has moved."""
        self._monitor = monitor
        self._find_candidates = find_candidates
        self._change_count = monitor.change_count

    @staticmethod
    def from_setting(configured: str, chosen: str, monitor: AddressMonitor) -> FollowedAddress | None:
        """Follow the host ``chosen`` for an interface, a subnet or a name. Return None for any other host."""
        given = Endpoint(configured, 0)
        if given.is_numeric or given.is_wildcard or not Endpoint(chosen, 0).is_numeric:
            return None
        address = ip_address(chosen)
        if address.is_loopback:
            return None
        return FollowedAddress(address, monitor, lambda: monitor.resolve(configured))

    async def find_replacement(self) -> IpAddress | None:
        """Return the address to move to, or None to stay."""
        monitor = self._monitor
        has_changed, self._change_count = self._change_count != monitor.change_count, monitor.change_count
        if monitor.is_present(self.first):
            return None if self.current == self.first else self.first
        may_improve = has_changed and self.current != self.first and monitor.is_present(self.current)
        if not (may_improve or monitor.is_gone(self.current)):
            return None
        candidates = [address for address in await self._find_candidates() if monitor.is_present(address)]
        best = min(candidates, key=self._rank, default=None)
        return None if best == self.current else best

    def _rank(self, address: IpAddress) -> tuple[bool, Stability, bool]:
        return (
            address.version != self.first.version,
            self._monitor.stability_of(address),
            address != self.current,
        )
