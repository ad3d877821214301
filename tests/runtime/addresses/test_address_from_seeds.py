"""What its seeds tell a node of its own address; ``tests/faults/hosts/test_identical_command.py`` has it on hosts."""

import asyncio
from ipaddress import ip_address

import pytest

from kvgossip.runtime.addresses import address_from_seeds as module
from kvgossip.runtime.addresses.address_from_seeds import place_by_seeds
from kvgossip.runtime.addresses.resolver import LookupFailedError, Names

OWN = ("127.0.0.1", "::1", "10.0.0.2", "fd78::2", "fe80::2")
FOUND = {
    "n1": ["10.0.0.1"],
    "n2": ["10.0.0.2", "fd78::2"],
    "debian": ["127.0.1.1"],
    "kv": ["10.0.0.1", "10.0.0.2", "fd78::1", "fd78::2"],
}


class FixedNames(Names):
    async def look_up(self, host: str, timeout_s: float = 0.0) -> tuple[str, ...]:
        if host not in FOUND:
            raise LookupFailedError(host)
        return tuple(FOUND[host])


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    def address_towards(host: str, port: int) -> str:
        if host.startswith("203."):
            raise OSError("there is no way to that network")
        return "fd78::2" if ":" in host else "10.0.0.2"

    monkeypatch.setattr(module, "own_addresses", lambda: [("any", ip_address(text)) for text in OWN])
    monkeypatch.setattr(module, "address_towards", address_towards)


@pytest.mark.parametrize(
    ("seeds", "host", "because"),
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
def test_the_best_address_that_the_seeds_tell(seeds: tuple[str, ...], host: str | None, because: str) -> None:
    place = asyncio.run(place_by_seeds(seeds, 7701, FixedNames(), knows_host_name=False))
    assert (place and place.host) == host
    assert place is None or because in place.because


def test_a_host_name_that_others_know_is_better_than_an_address_towards_them() -> None:
    def host(*seeds: str) -> str | None:
        place = asyncio.run(place_by_seeds(seeds, 7701, FixedNames(), knows_host_name=True))
        return place and place.host

    assert host("n1:7701") is None
    assert host("n1:7701", "n2:7701") == "n2"
