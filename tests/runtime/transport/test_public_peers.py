"""Tests that an automatically opened peer port without a secret rejects public IP addresses."""

import asyncio
from pathlib import Path

import pytest

from kvgossip.runtime.addresses.address_discovery import is_public_address
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.transport import link_opener, remote_lookup
from kvgossip.runtime.transport.websocket import _ResolverAdapter
from tests.runtime.peers import LoopbackPeer
from tests.waiting import until_async


@pytest.mark.parametrize(
    ("host", "is_global"),
    [
        ("127.0.0.1", False),
        ("10.0.0.1", False),
        ("172.16.0.1", False),
        ("192.168.1.1", False),
        ("169.254.1.1", False),
        ("100.64.0.1", False),  # carrier-grade NAT, also used by some VPNs
        ("::ffff:192.168.1.1", False),
        ("fe80::1%eth0", False),
        ("fd78::1", False),
        ("192.88.99.1", True),
        ("::ffff:192.88.99.1", True),
        ("2000::1", True),
    ],
)
def test_public_addresses_are_distinguished_from_private_ones(host: str, is_global: bool) -> None:
    assert is_public_address(host) == is_global


def test_restriction_applies_only_without_secret_and_peer_listen() -> None:
    assert Settings(seeds=("n2",)).shuns_internet
    assert not Settings(seeds=("n2",), secret_file=Path("secret")).shuns_internet
    assert not Settings(seeds=("n2",), peer_listen="0.0.0.0:7701").shuns_internet


@pytest.mark.parametrize("is_dialer", [True, False])
async def test_public_peer_is_rejected_and_logged_on_both_sides(
    monkeypatch: pytest.MonkeyPatch, is_dialer: bool
) -> None:
    checked_hosts = []
    monkeypatch.setattr(link_opener, "is_public_address", lambda host: checked_hosts.append(host) is None)

    async with LoopbackPeer() as first, LoopbackPeer() as second:
        (first if is_dialer else second).transport._connector._opener._rejects_public_peers = True
        first.send(second, b"secret")
        await until_async(
            lambda: "peer-refused" in first.event_names() and "peer-refused" in second.event_names()
        )
        for node in (first, second):
            assert "--secret-file" in str(node.events[0].fields["reason"])
        assert not second.received
    assert checked_hosts
    assert set(checked_hosts) == {"127.0.0.1"}


async def test_remote_lookup_ignores_public_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remote_lookup, "is_public_address", lambda host: True)
    async with LoopbackPeer() as first, LoopbackPeer() as second:
        endpoint = Endpoint.parse(second.address)
        assert await first.transport.remote_lookup.query(endpoint, "localhost") == ["127.0.0.1"]
        second.transport.remote_lookup._rejects_public_peers = True
        assert await first.transport.remote_lookup.query(endpoint, "localhost") is None


def test_private_addresses_of_a_name_are_preferred() -> None:
    """A host may have both kinds, and a link over the public one would be rejected."""

    class FakeResolver(DnsResolver):
        async def resolve_or_cached(self, host: str) -> tuple[str, ...]:
            return ("2000::1", "10.0.0.1") if host == "both" else ("2000::1",)

    def dial_targets(host: str, *, rejects_public_peers: bool) -> list[str]:
        results = asyncio.run(
            _ResolverAdapter(FakeResolver(), rejects_public_peers=rejects_public_peers).resolve(host)
        )
        return [address["host"] for address in results]

    assert dial_targets("both", rejects_public_peers=True) == ["10.0.0.1"]
    assert dial_targets("both", rejects_public_peers=False) == ["2000::1", "10.0.0.1"]
    assert dial_targets("internet", rejects_public_peers=True) == ["2000::1"], (
        "the handshake says why that is refused"
    )
