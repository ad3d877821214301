"""Seeds are resolved again and again, and each name stands alone."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack
from threading import Event as Flag

import pytest

from kvgossip.node.interface.effects import Event
from kvgossip.runtime.addresses.resolver import Names
from kvgossip.runtime.addresses.seeds import Seeds
from kvgossip.runtime.event_loop import run
from tests.runtime.nodes import Loopback, alive, started
from tests.runtime.peers import Peer, until
from tests.suites import long

Answer = list[tuple[int, int, int, str, tuple[str, int]]]
Resolve = Callable[[Mapping[str, list[str] | None]], None]
SILENT: list[str] = []
"""The addresses of a host whose name server never answers."""


@pytest.fixture
def resolve(monkeypatch: pytest.MonkeyPatch) -> Iterator[Resolve]:
    """Let hosts have these addresses: None for a host without any, ``SILENT`` for one without an answer."""
    known: dict[str, list[str] | None] = {}
    over = Flag()
    system = socket.getaddrinfo

    def getaddrinfo(host: str, port: int | None, *args: object, **options: object) -> object:
        if host not in known:
            return system(host, port, *args, **options)  # type: ignore[arg-type]
        hosts = known[host]
        if hosts is SILENT:
            over.wait(60)
        if not hosts:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (found, port or 0)) for found in hosts]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield known.update
    over.set()


def with_seeds(seeds: tuple[str, ...], events: list[Event], talk: Callable[[Seeds], Awaitable[None]]) -> None:
    async def main() -> None:
        looked_up = Seeds(seeds, Names(), events.append)
        resolving = asyncio.create_task(looked_up.keep_resolved(0.01, lambda: None))
        await talk(looked_up)
        resolving.cancel()

    run(main())


def test_a_name_with_several_addresses_is_several_seeds_and_a_lost_name_server_takes_none_away(
    resolve: Resolve,
) -> None:
    events: list[Event] = []
    resolve({"nodes.example": None})

    async def talk(seeds: Seeds) -> None:
        assert seeds.addresses() == ("10.0.0.9:7701",)
        await until(lambda: [event.name for event in events] == ["seed-unresolved"])
        resolve({"nodes.example": ["10.0.0.2", "10.0.0.1", "10.0.0.9", "::1"]})
        found = ("10.0.0.9:7701", "10.0.0.1:7701", "10.0.0.2:7701", "[::1]:7701")
        await until(lambda: seeds.addresses() == found)
        resolve({"nodes.example": None})
        await until(lambda: len(events) == 3)
        assert seeds.addresses() == found
        resolve({"nodes.example": ["10.0.0.5"]})
        await until(lambda: seeds.addresses() == ("10.0.0.9:7701", "10.0.0.5:7701"))

    with_seeds(("10.0.0.9:7701", "nodes.example:7701"), events, talk)
    assert [event.name for event in events] == [
        *("seed-unresolved", "seed-resolved", "seed-unresolved", "seed-resolved")
    ]


def test_a_node_knows_that_it_has_seeds_before_any_is_resolved() -> None:
    assert Seeds(("nodes.example:7701",), Names(), lambda event: None).addresses() == ("nodes.example:7701",)


@pytest.mark.long
def test_names_without_an_answer_hold_up_no_other_seed(
    resolve: Resolve,
) -> None:
    """Also not the last of many: each is looked up by itself."""
    silent = {f"silent{number}.example": SILENT for number in range(20)}
    resolve({**silent, "healthy.example": ["127.0.0.1"]})

    async def main() -> None:
        async with AsyncExitStack() as stack:
            one = Loopback("n1")
            await started(stack, one)
            port = one.peer.rpartition(":")[2]
            seeds = *(f"{name}:{port}" for name in silent), f"healthy.example:{port}"
            two = Loopback("n2", seeds=seeds)
            await started(stack, two)
            await until(lambda: alive(two) == 2)

    run(main())


def test_a_peer_is_dialled_by_its_name_while_others_do_not_resolve(
    resolve: Resolve,
) -> None:
    silent = {f"silent{number}.example": SILENT for number in range(20)}
    resolve({**silent, "two.example": ["127.0.0.1"]})

    async def main() -> None:
        async with Peer() as one, Peer(name="two.example") as two:
            for name in silent:
                one.send(f"{name}:7701")  # type: ignore[arg-type]
            one.send(two, b"there")
            await until(lambda: two.frames == [b"there"], timeout_s=2)

    run(main())


@pytest.mark.parametrize("lost", [None, SILENT])
def test_a_peer_whose_name_is_lost_is_dialled_at_its_last_address(
    resolve: Resolve, lost: list[str] | None
) -> None:
    resolve({"two.example": ["127.0.0.1"]})

    async def main() -> None:
        async with Peer() as one:
            async with Peer(name="two.example") as two:
                one.send(two, b"there")
                await until(lambda: two.frames == [b"there"])
            resolve({"two.example": lost})
            async with Peer(name="two.example", port=two.port) as back:
                one.send(back)
                await until(lambda: one.connected[back.address] == 2)

    run(main())


def test_a_name_that_the_start_has_looked_up_is_asked_by_its_address(resolve: Resolve) -> None:
    """By its name, the first seed that answered could be taken for a stranger, and a second was lost."""
    resolve({"n1": ["10.0.0.1"]})

    async def main() -> None:
        names = Names()
        seeds = Seeds(["n1:7701"], names, lambda event: None)
        assert seeds.addresses() == ("n1:7701",)
        await names.look_up("n1")
        assert seeds.addresses() == ("10.0.0.1:7701",)

    run(main())


@pytest.mark.long
@pytest.mark.linux
@pytest.mark.parametrize("stale", [None, long(["127.0.0.2"])], ids=["unresolved", "only itself"])
def test_an_empty_node_that_waits_for_its_seeds_is_unready_until_dns_leads_to_the_data(
    resolve: Resolve, stale: list[str] | None
) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            one = Loopback("n1")
            await started(stack, one)
            await one.write("a", "real")
            port = one.peer_bound.port
            resolve({"nodes.example": stale})
            seeds = (f"nodes.example:{port}",)
            two = Loopback("n2", seeds=seeds, peer_listen=f"127.0.0.2:{port}", wait_for_seeds=600)
            await started(stack, two)
            await until(lambda: "waiting-for-seeds" in two.lines.getvalue())
            assert not two.is_ready
            resolve({"nodes.example": ["127.0.0.1", "127.0.0.2"]})
            await until(lambda: two.is_ready, timeout_s=30)
            assert two.read("a") is not None

    run(main())


def test_a_name_without_an_address_is_a_seed_while_the_node_waits_for_all() -> None:
    seeds = Seeds(("127.0.0.9:7701", "nodes.example:7701"), Names(), lambda event: None)
    seeds.are_awaited = True
    assert seeds.addresses() == ("127.0.0.9:7701", "nodes.example:7701")


@pytest.mark.long
@pytest.mark.parametrize("host", ["127.0.0.1", "slow.example"], ids=["handshake", "name lookup"])
def test_an_empty_node_is_unready_while_it_connects_to_a_seed(resolve: Resolve, host: str) -> None:
    resolve({"slow.example": SILENT})

    async def main() -> None:
        async with AsyncExitStack() as stack:
            silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            node = Loopback("n1", seeds=(f"{host}:{silent.getsockname()[1]}",))
            await started(stack, node)
            await until(lambda: node.is_ready or "waiting-for-seeds" in node.lines.getvalue())
            assert not node.is_ready
            if host == "127.0.0.1":
                silent.close()
                await until(lambda: node.is_ready)
                assert "seeds-silent" not in node.lines.getvalue(), "a refused connection ends the wait"

    run(main())
