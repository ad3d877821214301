"""Tests that seed names are resolved periodically and independently, and the status of each seed."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack
from threading import Event as Flag

import pytest

from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError
from kvgossip.runtime.addresses.seeds import DialResult, DialResults, SeedResolver, SeedState, seed_statuses
from kvgossip.runtime.event_loop import run
from kvgossip.runtime.transport import peer_state
from tests.runtime.nodes import alive_count, start_node
from tests.runtime.peers import NEVER_S, LoopbackPeer
from tests.suites import slow
from tests.waiting import until_async

AddrInfo = list[tuple[int, int, int, str, tuple[str, int]]]
SetDnsRecords = Callable[[Mapping[str, list[str] | None]], None]
HANGS: list[str] = []
"""A sentinel record for a host whose lookup never returns."""


@pytest.fixture
def set_dns(monkeypatch: pytest.MonkeyPatch) -> Iterator[SetDnsRecords]:
    """Return a function that sets fake DNS records. None fails the lookup, and ``HANGS`` blocks it."""
    records: dict[str, list[str] | None] = {}
    finished = Flag()
    real_getaddrinfo = socket.getaddrinfo

    def getaddrinfo(host: str, port: int | None, *args: object, **options: object) -> object:
        if host not in records:
            return real_getaddrinfo(host, port, *args, **options)  # type: ignore[arg-type]
        hosts = records[host]
        if hosts is HANGS:
            finished.wait()
        if not hosts:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (resolved, port or 0)) for resolved in hosts]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield records.update
    finished.set()


@pytest.fixture
def no_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make anything that waits for a hanging lookup hang too."""
    monkeypatch.setattr("kvgossip.runtime.addresses.resolver.LOOKUP_TIMEOUT_S", NEVER_S)
    monkeypatch.setattr(DnsResolver.resolve, "__defaults__", (NEVER_S,))
    monkeypatch.setattr(peer_state, "QUEUE_TIMEOUT_S", NEVER_S)


@pytest.fixture
def quick_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let ``start`` return without waiting for seeds that will not respond."""
    monkeypatch.setattr("kvgossip.runtime.node.SEED_CHECK_TIMEOUT_S", 0.0)
    monkeypatch.setattr("kvgossip.runtime.node.WRITER_ID_CHECK_TIMEOUT_S", 0.0)


def with_seeds(
    seeds: tuple[str, ...], events: list[Event], scenario: Callable[[SeedResolver], Awaitable[None]]
) -> None:
    async def main() -> None:
        resolver = SeedResolver(seeds, DnsResolver(), events.append)
        resolving = asyncio.create_task(resolver.keep_resolved(0.01, lambda: None))
        await scenario(resolver)
        resolving.cancel()

    run(main())


def test_all_addresses_of_a_name_are_seeds_and_survive_a_dns_outage(
    set_dns: SetDnsRecords,
) -> None:
    events: list[Event] = []
    set_dns({"nodes.example": None})

    async def scenario(seeds: SeedResolver) -> None:
        assert seeds.addresses() == ("10.0.0.9:7701",)
        await until_async(lambda: [event.name for event in events] == ["seed-unresolved"])
        set_dns({"nodes.example": ["10.0.0.2", "10.0.0.1", "10.0.0.9", "::1"]})
        resolved = ("10.0.0.9:7701", "10.0.0.1:7701", "10.0.0.2:7701", "[::1]:7701")
        await until_async(lambda: seeds.addresses() == resolved)
        set_dns({"nodes.example": None})
        await until_async(lambda: len(events) == 3)
        assert seeds.addresses() == resolved
        set_dns({"nodes.example": ["10.0.0.5"]})
        await until_async(lambda: seeds.addresses() == ("10.0.0.9:7701", "10.0.0.5:7701"))

    with_seeds(("10.0.0.9:7701", "nodes.example:7701"), events, scenario)
    assert [event.name for event in events] == [
        *("seed-unresolved", "seed-resolved", "seed-unresolved", "seed-resolved")
    ]


def test_lookups_that_always_time_out_still_update_the_seeds(
    set_dns: SetDnsRecords, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_dns({"nodes.example": ["10.0.0.1"]})
    resolve = DnsResolver.resolve

    async def resolve_too_late(resolver: DnsResolver, host: str) -> tuple[str, ...]:
        await resolve(resolver, host)
        raise LookupFailedError("the DNS servers did not respond in time")

    async def scenario(seeds: SeedResolver) -> None:
        await until_async(lambda: seeds.lookups()[0][1] == ["10.0.0.1:7701"])
        monkeypatch.setattr(DnsResolver, "resolve", resolve_too_late)
        await until_async(lambda: seeds.lookups()[0][2])
        set_dns({"nodes.example": ["10.0.0.2"]})
        await until_async(lambda: seeds.addresses() == ("10.0.0.2:7701",))

    with_seeds(("nodes.example:7701",), [], scenario)


def test_a_node_knows_that_it_has_seeds_before_any_is_resolved() -> None:
    assert SeedResolver(("nodes.example:7701",), DnsResolver(), lambda event: None).addresses() == (
        "nodes.example:7701",
    )


@pytest.mark.slow
@pytest.mark.usefixtures("no_timeouts")
@pytest.mark.usefixtures("quick_start")
async def test_hanging_lookups_do_not_delay_other_seeds(
    stack: AsyncExitStack,
    set_dns: SetDnsRecords,
) -> None:
    """This holds even for the last of many seeds."""
    hanging = {f"silent{index}.example": HANGS for index in range(20)}
    set_dns({**hanging, "healthy.example": ["127.0.0.1"]})
    first = await start_node(stack, "n1")
    port = first.peer.rpartition(":")[2]
    seeds = *(f"{name}:{port}" for name in hanging), f"healthy.example:{port}"
    second = await start_node(stack, "n2", seeds=seeds)
    await until_async(lambda: alive_count(second) == 2)


@pytest.mark.usefixtures("no_timeouts")
async def test_peer_is_dialed_by_name_while_other_lookups_hang(
    set_dns: SetDnsRecords,
) -> None:
    hanging = {f"silent{index}.example": HANGS for index in range(20)}
    set_dns({**hanging, "two.example": ["127.0.0.1"]})
    async with LoopbackPeer() as first, LoopbackPeer(name="two.example") as second:
        for name in hanging:
            first.send(f"{name}:7701")  # type: ignore[arg-type]
        first.send(second, b"there")
        await until_async(lambda: second.frames == [b"there"])


@pytest.mark.slow
@pytest.mark.parametrize("lost", [None, HANGS])
@pytest.mark.usefixtures("no_timeouts")
@pytest.mark.usefixtures("quick_redial")
async def test_peer_is_dialed_at_its_cached_address_when_dns_fails(
    set_dns: SetDnsRecords, lost: list[str] | None
) -> None:
    set_dns({"two.example": ["127.0.0.1"]})
    async with LoopbackPeer() as first:
        async with LoopbackPeer(name="two.example") as second:
            first.send(second, b"there")
            await until_async(lambda: second.frames == [b"there"])
        set_dns({"two.example": lost})
        async with LoopbackPeer(name="two.example", port=second.port) as restarted:
            first.send(restarted)
            await until_async(lambda: first.connected[restarted.address] == 2)


async def test_seed_resolved_at_startup_is_contacted_by_ip_address(set_dns: SetDnsRecords) -> None:
    """Regression: a seed contacted by name could be mistaken for a foreign node, costing a second."""
    set_dns({"n1": ["10.0.0.1"]})
    resolver = DnsResolver()
    seeds = SeedResolver(["n1:7701"], resolver, lambda event: None)
    assert seeds.addresses() == ("n1:7701",)
    await resolver.resolve("n1")
    assert seeds.addresses() == ("10.0.0.1:7701",)


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("stale", [None, slow(["127.0.0.2"])], ids=["unresolved", "only itself"])
@pytest.mark.usefixtures("quick_start")
async def test_wait_for_seeds_keeps_an_empty_node_unready_until_dns_finds_the_data(
    stack: AsyncExitStack, set_dns: SetDnsRecords, stale: list[str] | None
) -> None:
    first = await start_node(stack, "n1")
    await first.write("a", "real")
    port = first.peer_bound.port
    set_dns({"nodes.example": stale})
    seeds = (f"nodes.example:{port}",)
    second = await start_node(stack, "n2", seeds=seeds, peer_listen=f"127.0.0.2:{port}", wait_for_seeds=600)
    await until_async(lambda: "waiting-for-seeds" in second.lines.getvalue())
    assert not second.is_ready
    set_dns({"nodes.example": ["127.0.0.1", "127.0.0.2"]})
    await until_async(lambda: second.is_ready)
    assert second.read("a") is not None


def test_unresolved_name_counts_as_a_seed_while_all_seeds_requires_all_seeds() -> None:
    seeds = SeedResolver(("127.0.0.9:7701", "nodes.example:7701"), DnsResolver(), lambda event: None)
    seeds.requires_all_seeds = True
    assert seeds.addresses() == ("127.0.0.9:7701", "nodes.example:7701")


@pytest.mark.slow
@pytest.mark.parametrize("host", ["127.0.0.1", "slow.example"], ids=["handshake", "name lookup"])
@pytest.mark.usefixtures("quick_start")
async def test_an_empty_node_is_unready_while_it_connects_to_a_seed(
    stack: AsyncExitStack, set_dns: SetDnsRecords, host: str
) -> None:
    set_dns({"slow.example": HANGS})
    hanging = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    node = await start_node(stack, "n1", seeds=(f"{host}:{hanging.getsockname()[1]}",), wait_for_seeds=0)
    await until_async(lambda: node.is_ready or "waiting-for-seeds" in node.lines.getvalue())
    assert not node.is_ready
    if host == "127.0.0.1":
        hanging.close()
        await until_async(lambda: node.is_ready)
        assert "seeds-silent" not in node.lines.getvalue(), "a refused connection ends the wait"


# -- the status of a seed, from the dial results of its addresses

RESOLVED = (Address("10.0.0.2:7701"), Address("10.0.0.3:7701"))


def state(results: DialResults, *addresses: Address, lookup_error: str = "") -> SeedState:
    (status,) = seed_statuses([("n2:7701", addresses, lookup_error)], results.get)
    return status.result.state


def test_seed_reports_the_best_result_of_its_addresses() -> None:
    results = DialResults()
    assert state(results, *RESOLVED) == SeedState.UNTRIED
    results.record(RESOLVED[0], SeedState.UNREACHABLE, "no answer")
    assert state(results, *RESOLVED) == SeedState.UNREACHABLE
    results.record(RESOLVED[1], SeedState.REACHED)
    assert state(results, *RESOLVED) == SeedState.REACHED
    assert state(results, lookup_error="unknown host name") == SeedState.UNRESOLVED


def test_a_member_that_advertises_the_name_of_a_seed_is_that_seed() -> None:
    """If that member connects first, this node never dials the resolved addresses."""
    results = DialResults()
    results.record(Address("n2:7701"), SeedState.REACHED)
    assert state(results, *RESOLVED) == SeedState.REACHED
    results.record(Address("n2:7701"), SeedState.UNREACHABLE, "no answer")
    assert state(results, *RESOLVED) == SeedState.UNREACHABLE


def test_unresolved_name_reports_its_own_dial_result() -> None:
    results = DialResults()
    results.record(Address("n2:7701"), SeedState.UNREACHABLE, "the DNS server does not respond")
    assert state(results) == SeedState.UNREACHABLE


def test_was_reached_survives_a_later_failure() -> None:
    results = DialResults()
    results.record(RESOLVED[0], SeedState.REACHED)
    results.record(RESOLVED[0], SeedState.UNREACHABLE, "no answer")
    assert results.get(RESOLVED[0]) == DialResult(SeedState.UNREACHABLE, "no answer", was_reached=True)
    assert not results.get(RESOLVED[1]).was_reached


@pytest.mark.parametrize("by_name", [None, SeedState.UNREACHABLE])
@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({}, SeedState.ITSELF),
        ({"[::1]:7701": SeedState.UNREACHABLE}, SeedState.ITSELF),
        ({"[::1]:7701": SeedState.REACHED}, SeedState.REACHED),
        ({"[::1]:7701": SeedState.REFUSED}, SeedState.REFUSED),
        ({"127.0.0.2:7701": SeedState.UNREACHABLE}, SeedState.UNREACHABLE),
        ({"[2001:db8::2]:7701": SeedState.UNREACHABLE}, SeedState.ITSELF),
        ({"198.51.100.2:7701": SeedState.UNREACHABLE}, SeedState.UNREACHABLE),
    ],
)
def test_a_name_is_this_node_unless_it_may_also_lead_to_another(
    by_name: SeedState | None, others: dict[Address, SeedState], expected: SeedState
) -> None:
    results, states = DialResults(), {Address("127.0.0.1:7701"): SeedState.ITSELF} | others
    for address, result in states.items():
        results.record(address, result)
    if by_name is not None:
        results.record(Address("n2:7701"), by_name)
    assert state(results, *states) == expected


@pytest.mark.parametrize(
    ("name", "ip", "bound", "expected"),
    [
        ("n1.example", "127.0.0.1", "192.0.2.1:7701", "192.0.2.1:7701"),
        ("alias", "127.0.1.1", "192.0.2.1:7701", "192.0.2.1:7701"),
        ("tunnel", "127.0.0.1", "192.0.2.1:7701", "127.0.0.1:7701"),
        ("n1", "127.0.1.1", "192.0.2.1:7702", "127.0.1.1:7701"),
        ("n1", "127.0.1.1", "127.0.0.2:7701", "127.0.1.1:7701"),
    ],
)
def test_own_name_on_loopback_is_dialed_where_the_node_listens(
    set_dns: SetDnsRecords, monkeypatch: pytest.MonkeyPatch, name: str, ip: str, bound: str, expected: str
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "n1")
    set_dns({name: [ip]})

    async def scenario(seeds: SeedResolver) -> None:
        seeds.peer_bound = Endpoint.parse(bound)
        await until_async(lambda: bool(seeds.lookups()[0][1]))
        assert seeds.addresses() == (expected,)

    with_seeds((f"{name}:7701",), [], scenario)
