"""Tests what a node advertises as its host's addresses change. ``tests/faults`` changes real ones."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from kvgossip.runtime.addresses import address_discovery
from kvgossip.runtime.addresses.address_discovery import prefer_stable, resolve_interface_or_subnet
from kvgossip.runtime.addresses.address_monitor import ABSENT_CHECKS_MIN, AddressMonitor
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.node import Node
from kvgossip.runtime.peering import advertiser
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.transport.websocket import bind

FIRST, SECOND, IPV6 = "10.0.0.1", "10.0.0.2", "fd00::1"


class FakeHost:
    """A host with a container bridge, and with ``addresses`` on ``eth0``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, flags_file: Path) -> None:
        self.addresses = [FIRST]
        self.inferred = FIRST
        self._flags_file = flags_file
        monkeypatch.setattr(address_discovery, "interface_addresses", self._list)
        monkeypatch.setattr(address_discovery, "_IPV6_ADDRESSES", flags_file)
        monkeypatch.setattr(address_discovery, "_is_interface", lambda name: name == "eth0")
        monkeypatch.setattr(advertiser, "infer_host_from_seeds", self._infer)
        monkeypatch.setattr(AddressMonitor, "run", lambda _: asyncio.Event().wait())

    def set_flags(self, flags: dict[str, int]) -> None:
        self.addresses = list(flags)
        lines = (
            f"{ip_address(text).packed.hex()} 02 40 00 {bits:02x} eth0\n" for text, bits in flags.items()
        )
        self._flags_file.write_text("".join(lines))

    async def change(self, node: Node, *addresses: str, checks: int = ABSENT_CHECKS_MIN) -> tuple[str, str]:
        """Return the advertised peer and API hosts after that many checks with ``addresses``."""
        self.addresses = list(addresses)
        for _ in range(checks):
            await node.address_monitor.check()
        member = node.replica.members(node.now())[0].member
        return member.peer.rpartition(":")[0].strip("[]"), member.api.rpartition(":")[0].strip("[]")

    def _list(self) -> list[tuple[str, address_discovery.IpAddress]]:
        named = [("lo", "127.0.0.1"), ("docker0", "172.17.0.1"), *(("eth0", text) for text in self.addresses)]
        return [(name, ip_address(text)) for name, text in named]

    async def _infer(self, *_: object, **__: object) -> advertiser.HostCandidate:
        return advertiser.HostCandidate(self.inferred, "it is on the route to a seed")


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> FakeHost:
    return FakeHost(monkeypatch, tmp_path / "if_inet6")


@asynccontextmanager
async def running(**settings: Any) -> AsyncIterator[Node]:
    node = Node(
        Settings(**{"listen": "0.0.0.0:7700", "peer_listen": "[::]:0", "open_peers": True, **settings})
    )
    await node.start(bind(Endpoint("127.0.0.1", 0)))
    try:
        yield node
    finally:
        await node.stop()


def advertised_after(host: FakeHost, *steps: tuple[str, ...], **settings: Any) -> list[tuple[str, str]]:
    async def main() -> list[tuple[str, str]]:
        async with running(**settings) as node:
            return [await host.change(node, *addresses) for addresses in steps]

    return asyncio.run(main())


def test_peer_and_api_addresses_follow_each_new_lease(host: FakeHost) -> None:
    steps = (SECOND,), ("10.0.0.3",), (FIRST,)
    assert advertised_after(host, *steps) == [(address, address) for (address,) in steps]


def test_address_stays_while_the_host_has_it_or_has_no_replacement(host: FakeHost) -> None:
    assert advertised_after(host, (SECOND, FIRST), (), (FIRST,)) == [(FIRST, FIRST)] * 3


def test_briefly_absent_address_is_kept(host: FakeHost) -> None:
    async def main() -> None:
        async with running() as node:
            for _ in range(2):
                assert await host.change(node, IPV6, checks=ABSENT_CHECKS_MIN - 1) == (FIRST, FIRST)
                assert await host.change(node, FIRST, IPV6, checks=1) == (FIRST, FIRST)

    asyncio.run(main())


@pytest.mark.parametrize("lease", [FIRST, SECOND])
def test_stopgap_is_given_up_when_a_lease_arrives(host: FakeHost, lease: str) -> None:
    assert advertised_after(host, (IPV6,), (IPV6, lease)) == [(IPV6, IPV6), (lease, lease)]


@pytest.mark.parametrize(("resolved", "expected"), [(FIRST, SECOND), (SECOND, "vm1"), ("203.0.113.7", "vm1")])
def test_name_is_replaced_only_while_it_resolves_to_an_address_that_is_gone(
    host: FakeHost, monkeypatch: pytest.MonkeyPatch, resolved: str, expected: str
) -> None:
    host.inferred = "vm1"
    monkeypatch.setattr("kvgossip.runtime.addresses.resolver._resolve", lambda _: (resolved,))
    assert advertised_after(host, (SECOND,), (FIRST, SECOND)) == [(expected, expected), ("vm1", "vm1")]


def test_ipv4_listener_never_advertises_ipv6(host: FakeHost) -> None:
    assert advertised_after(host, (IPV6,), peer_listen="0.0.0.0:0") == [(FIRST, FIRST)]


@pytest.mark.parametrize("explicit", [FIRST, "203.0.113.7", "kv.example"])
def test_explicit_address_never_changes(host: FakeHost, explicit: str) -> None:
    both = {"advertise_peer": f"{explicit}:7701", "advertise_api": f"{explicit}:7700"}
    assert advertised_after(host, (SECOND,), **both) == [(explicit, explicit)]
    host.addresses = [FIRST]
    assert advertised_after(host, (SECOND,), advertise_api=f"{explicit}:7700") == [(SECOND, explicit)]


@pytest.mark.parametrize("selector", ["eth0", "10.0.0.0/8"])
def test_advertised_interface_or_subnet_is_followed(host: FakeHost, selector: str) -> None:
    both = {"advertise_peer": f"{selector}:7701", "advertise_api": f"{selector}:7700"}
    assert advertised_after(host, (SECOND,), **both) == [(SECOND, SECOND)]


def test_failed_listing_loses_no_address(host: FakeHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monitor = AddressMonitor(DnsResolver())
    monkeypatch.setattr(address_discovery, "interface_addresses", list)
    for _ in range(ABSENT_CHECKS_MIN):
        asyncio.run(monitor.check())
    assert monitor.is_present(ip_address(FIRST))


def test_addresses_are_preferred_in_order_of_stability(host: FakeHost) -> None:
    flags = {"fd00::4": 0xC0, "fd00::3": 0xA0, "fd00::2": 0x01, "fd00::1": 0x80}
    while flags:
        host.set_flags(flags)
        best, _ = flags.popitem()
        assert resolve_interface_or_subnet("eth0") == resolve_interface_or_subnet("fd00::/8") == best
        assert prefer_stable("fd00::4") == best


def test_source_address_is_replaced_only_within_its_network(host: FakeHost) -> None:
    host.set_flags({"fd01::1": 0x80, "fd00::2": 0x01})
    assert prefer_stable("fd00::2") == "fd00::2"
