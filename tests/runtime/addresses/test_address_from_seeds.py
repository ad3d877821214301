"""Tests inferring the advertised host from the seeds.

``tests/faults/hosts/test_identical_command.py`` covers it on separate hosts.
"""

import asyncio
from ipaddress import ip_address

import pytest

from kvgossip.runtime.addresses import address_from_seeds
from kvgossip.runtime.addresses.address_from_seeds import infer_host_from_seeds
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError

LOCAL_IPS = ("127.0.0.1", "::1", "10.0.0.2", "fd78::2", "fe80::2")
DNS_RECORDS = {
    "n1": ["10.0.0.1"],
    "n2": ["10.0.0.2", "fd78::2"],
    "debian": ["127.0.1.1"],
    "kv": ["10.0.0.1", "10.0.0.2", "fd78::1", "fd78::2"],
}


class FakeResolver(DnsResolver):
    async def resolve(self, host: str, timeout_s: float = 0.0) -> tuple[str, ...]:
        if host not in DNS_RECORDS:
            raise LookupFailedError(host)
        return tuple(DNS_RECORDS[host])


@pytest.fixture(autouse=True)
def fake_interfaces(monkeypatch: pytest.MonkeyPatch) -> None:
    def source_address_for(host: str, port: int) -> str:
        if host.startswith("203."):
            raise OSError("there is no way to that network")
        return "fd78::2" if ":" in host else "10.0.0.2"

    monkeypatch.setattr(
        address_from_seeds, "interface_addresses", lambda: [("any", ip_address(text)) for text in LOCAL_IPS]
    )
    monkeypatch.setattr(address_from_seeds, "source_address_for", source_address_for)


@pytest.mark.parametrize(
    ("seeds", "host", "reason"),
    [
        (("n1:7701", "n2:7701"), "n2", "the seed n2:7701 is this node"),
        (("10.0.0.1:7701", "10.0.0.2:7701"), "10.0.0.2", "the seed 10.0.0.2:7701 is this node"),
        (("[fd78::1]:7701", "[fd78::2]:7701"), "fd78::2", "is this node"),
        (("n1:7701", "debian:7701"), "debian", "is this node"),
        (("kv:7701",), "10.0.0.2", "the seed kv:7701 resolves to this address"),
        (("kv:7701", "n2:7701"), "n2", "is this node"),
        (("n1:7701",), "10.0.0.2", "its address on the route to the seed n1:7701"),
        (("[fd78::1]:7701", "n1:7701"), "fd78::2", "on the route to the seed"),
        (("unknown:7701", "203.0.113.1:7701", "n1:7701"), "10.0.0.2", "on the route to the seed n1:7701"),
        (("n2:7711", "10.0.0.1:7701"), "10.0.0.2", "on the route"),  # another node on this machine
        (("127.0.0.1:7701", "localhost:7701"), None, ""),
        (("unknown:7701",), None, ""),
        ((), None, ""),
    ],
)
def test_best_host_is_inferred_from_the_seeds(seeds: tuple[str, ...], host: str | None, reason: str) -> None:
    candidate = asyncio.run(infer_host_from_seeds(seeds, 7701, FakeResolver(), peers_know_host_name=False))
    assert (candidate and candidate.host) == host
    assert candidate is None or reason in candidate.reason


def test_known_host_name_is_preferred_to_the_source_address() -> None:
    def host(*seeds: str) -> str | None:
        candidate = asyncio.run(infer_host_from_seeds(seeds, 7701, FakeResolver(), peers_know_host_name=True))
        return candidate and candidate.host

    assert host("n1:7701") is None
    assert host("n1:7701", "n2:7701") == "n2"
