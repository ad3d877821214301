"""Which host a node advertises, by what its peers say; ``tests/faults`` has it on machines."""

import asyncio

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.addresses import address_discovery as whereabouts
from kvgossip.runtime.addresses.address_discovery import CONFIRMED_MAX, AddressDiscovery
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.interfaces import IpAddress
from kvgossip.runtime.event_loop import run
from tests.runtime.peers import Peer

PEER = Endpoint("10.0.0.1", 7701)
HERE = "10.0.0.2"


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    from ipaddress import ip_address

    own: list[tuple[str, IpAddress]] = [("lo", ip_address("127.0.0.1")), ("eth0", ip_address(HERE))]
    monkeypatch.setattr(whereabouts, "own_addresses", lambda: own)


def advertised(
    *answers: list[str] | None, here: str = HERE, host: str = "vm2", is_same: bool = False
) -> tuple[str, int]:
    """The host after meetings with peers that answer so, and how many were asked."""
    left, moves = list(answers), []

    async def ask(peer: Endpoint, name: str) -> list[str] | None:
        return left.pop(0)

    found = AddressDiscovery(host, ask, lambda to, reason: moves.append(to))

    async def meet_all() -> None:
        for number in range(len(answers)):
            await found.meet(PEER if is_same else Endpoint(f"10.0.1.{number}", 7701), here)

    asyncio.run(meet_all())
    assert moves == ([] if found.host == host else [found.host])
    return found.host, len(answers) - len(left)


def test_a_name_that_leads_here_stays_and_few_are_asked() -> None:
    assert advertised(*[[HERE]] * 9) == ("vm2", CONFIRMED_MAX)


def test_a_name_that_only_one_peer_or_this_machine_knows_is_asked_for_again() -> None:
    assert advertised(*[[HERE]] * 5, [], is_same=True) == (HERE, 6)
    assert advertised(*[["127.0.1.1"]] * 5, here="127.0.0.1") == ("vm2", 5)


@pytest.mark.parametrize("found", [[], ["127.0.1.1"], ["10.0.0.77"]])
def test_a_name_that_leads_nowhere_or_elsewhere_gives_way_to_the_address(found: list[str]) -> None:
    assert advertised([HERE], found, [HERE]) == (HERE, 2)


def test_a_peer_that_cannot_say_changes_nothing() -> None:
    assert advertised(None, None, None, None) == ("vm2", 4)


def test_an_address_of_loopback_gives_way_when_a_peer_is_on_another_machine() -> None:
    assert advertised([], here="127.0.0.1") == ("127.0.0.1", 1)
    assert advertised([], host="127.0.0.1") == (HERE, 0)


def test_an_address_that_the_machine_has_lost_gives_way_to_the_one_it_has() -> None:
    assert advertised([], host="10.0.0.99") == (HERE, 0)
    assert advertised([], host=HERE) == (HERE, 0)


def test_where_a_member_has_found_the_node_it_stays_whatever_others_look_up() -> None:
    moves = []
    found = AddressDiscovery("box", lambda peer, name: ask(), lambda to, reason: moves.append(to))

    async def ask() -> list[str]:
        assert found.settle()
        return []

    async def meet_twice() -> None:
        await found.meet(PEER, HERE)
        await found.meet(PEER, HERE)

    asyncio.run(meet_twice())
    assert not found.settle()
    assert not moves


def test_an_address_that_means_nothing_elsewhere_is_never_advertised() -> None:
    assert advertised([], here="fe80::1%eth0") == ("vm2", 0)


def test_peers_answer_whoever_proves_the_secret() -> None:
    async def main() -> None:
        async with Peer() as one, Peer() as two, Peer(secret=b"another secret..") as other:
            at = Endpoint.parse(two.address)
            assert await one.transport.name_question.ask(at, "localhost") == ["127.0.0.1"]
            assert await other.transport.name_question.ask(at, "localhost") is None

    run(main())


def test_links_are_opened_anew_under_another_address() -> None:
    async def main() -> None:
        from tests.runtime.peers import until

        async with Peer() as one, Peer() as two:
            one.send(two)
            await until(lambda: len(two.received) == 1)
            moved = Address(f"localhost:{one.port}")
            one.transport.move(moved)
            await until(lambda: not two.transport.linked())
            one.send(two)
            await until(lambda: len(two.received) == 2)
            assert two.received[-1][0] == moved

    run(main())
