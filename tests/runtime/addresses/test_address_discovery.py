"""Tests discovery of the advertised address. ``tests/faults`` covers it on separate hosts."""

import asyncio

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses import address_discovery
from kvgossip.runtime.addresses.address_discovery import CONFIRMATIONS_MAX, AddressDiscovery, IpAddress
from kvgossip.runtime.addresses.endpoint import Endpoint
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async

PEER = Endpoint("10.0.0.1", 7701)
LOCAL_IP = "10.0.0.2"


@pytest.fixture(autouse=True)
def fake_interfaces(monkeypatch: pytest.MonkeyPatch) -> None:
    from ipaddress import ip_address

    addresses: list[tuple[str, IpAddress]] = [("lo", ip_address("127.0.0.1")), ("eth0", ip_address(LOCAL_IP))]
    monkeypatch.setattr(address_discovery, "interface_addresses", lambda: addresses)


def run_discovery(
    *responses: list[str] | None, local_ip: str = LOCAL_IP, host: str = "vm2", same_peer: bool = False
) -> tuple[str, int]:
    """Return the advertised host and the number of lookups, given each peer's response."""
    remaining, changes = list(responses), []

    async def remote_lookup(peer: Endpoint, name: str) -> list[str] | None:
        return remaining.pop(0)

    discovery = AddressDiscovery(host, remote_lookup, lambda to, reason: changes.append(to))

    async def verify_all() -> None:
        for index in range(len(responses)):
            await discovery.verify_with_peer(
                PEER if same_peer else Endpoint(f"10.0.1.{index}", 7701), local_ip
            )

    asyncio.run(verify_all())
    assert changes == ([] if discovery.host == host else [discovery.host])
    return discovery.host, len(responses) - len(remaining)


def test_correctly_resolved_name_is_kept_after_a_few_lookups() -> None:
    assert run_discovery(*[[LOCAL_IP]] * 9) == ("vm2", CONFIRMATIONS_MAX)


def test_repeated_or_local_confirmations_do_not_stop_verification() -> None:
    assert run_discovery(*[[LOCAL_IP]] * 5, [], same_peer=True) == (LOCAL_IP, 6)
    assert run_discovery(*[["127.0.1.1"]] * 5, local_ip="127.0.0.1") == ("vm2", 5)


@pytest.mark.parametrize("resolved", [[], ["127.0.1.1"], ["10.0.0.77"]])
def test_unresolvable_or_wrong_name_is_replaced_by_the_ip_address(resolved: list[str]) -> None:
    assert run_discovery([LOCAL_IP], resolved, [LOCAL_IP]) == (LOCAL_IP, 2)


def test_failed_remote_lookup_changes_nothing() -> None:
    assert run_discovery(None, None, None, None) == ("vm2", 4)


def test_loopback_address_is_replaced_when_a_peer_is_remote() -> None:
    assert run_discovery([], local_ip="127.0.0.1") == ("127.0.0.1", 1)
    assert run_discovery([], host="127.0.0.1") == (LOCAL_IP, 0)


def test_stale_ip_address_is_replaced_by_the_current_one() -> None:
    assert run_discovery([], host="10.0.0.99") == (LOCAL_IP, 0)
    assert run_discovery([], host=LOCAL_IP) == (LOCAL_IP, 0)


def test_lookup_of_a_name_that_was_replaced_meanwhile_is_ignored() -> None:
    changes = []
    discovery = AddressDiscovery(
        "box", lambda peer, name: remote_lookup(), lambda to, reason: changes.append(to)
    )

    async def remote_lookup() -> list[str]:
        discovery.restart(LOCAL_IP)
        return []

    async def verify_twice() -> None:
        await discovery.verify_with_peer(PEER, LOCAL_IP)
        await discovery.verify_with_peer(PEER, LOCAL_IP)

    asyncio.run(verify_twice())
    assert not changes


def test_link_local_address_is_never_advertised() -> None:
    assert run_discovery([], local_ip="fe80::1%eth0") == ("vm2", 0)


async def test_remote_lookup_requires_the_cluster_secret() -> None:
    async with (
        LoopbackPeer() as first,
        LoopbackPeer() as second,
        LoopbackPeer(secret=b"another secret..") as other,
    ):
        endpoint = Endpoint.parse(second.address)
        assert await first.transport.remote_lookup.query(endpoint, "localhost") == ["127.0.0.1"]
        assert await other.transport.remote_lookup.query(endpoint, "localhost") is None


@pytest.mark.usefixtures("quick_redial")
async def test_links_are_reopened_after_an_address_change() -> None:
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        first.send(second)
        await until_async(lambda: len(second.received) == 1)
        moved = Address(f"localhost:{first.port}")
        first.transport.change_address(moved)
        await until_async(lambda: not second.transport.connected_peers())
        first.send(second)
        await until_async(lambda: len(second.received) == 2)
        assert second.received[-1][0] == moved
