"""Embedded nodes as a server's workers run them: started together, after a fork, and with ``logging``."""

import asyncio
import json
import logging
import socket
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from kvgossip import Node
from kvgossip.embedded import node as embedded
from kvgossip.embedded.node import EmbeddedLog
from kvgossip.errors import KvGossipError
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.health import Reaction
from kvgossip.replica.interface.effects import Event
from kvgossip.runtime import node as runtime
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.addresses.resolver import DnsResolver, LookupFailedError
from kvgossip.runtime.addresses.seeds import SeedState
from kvgossip.runtime.health import assess
from kvgossip.runtime.settings import SettingsError
from tests.suites import slow
from tests.waiting import until, until_async


@pytest.fixture(autouse=True)
def ports(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Four free ports in place of 7701 to 7716."""
    free = [Endpoint.parse(address).port for address in free_addresses(4)]
    monkeypatch.setattr(embedded, "DISCOVERY_PORTS", free)
    return free


@pytest.fixture
def records(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    with caplog.at_level(logging.INFO, "kvgossip.node"):
        yield caplog


def levels(records: pytest.LogCaptureFixture, event: str) -> list[int]:
    own = [record for record in records.records if record.name == "kvgossip.node"]
    return [record.levelno for record in own if json.loads(record.getMessage())["event"] == event]


@pytest.mark.slow
async def test_nodes_that_have_all_chosen_a_port_before_any_starts_form_one_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """There is one node more than there are ports."""
    barrier, start = asyncio.Barrier(5), runtime.Node.start

    async def start_together(node: runtime.Node, *arguments: socket.socket | None) -> None:
        await barrier.wait()
        await start(node, *arguments)

    monkeypatch.setattr(runtime.Node, "start", start_together)
    nodes = [Node(node=name, cluster="app", seeds="127.0.0.1") for name in "abcde"]
    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        await until_async(lambda: all(node.members.keys() == set("abcde") for node in nodes))


def test_a_start_that_fails_releases_its_port(ports: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise KvGossipError("no start")

    monkeypatch.setattr(runtime.Node, "__init__", refuse)
    with pytest.raises(KvGossipError, match="no start"):
        asyncio.run(Node().__aenter__())
    socket.create_server(("127.0.0.1", ports[0])).close()


def test_a_node_made_before_a_fork_is_named_after_the_process_that_starts_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Node()
    monkeypatch.setattr(embedded, "getpid", lambda: 4_194_305)

    async def main() -> None:
        async with node:
            assert [name.rsplit("-", 1)[1] for name in node.members] == ["4194305"]

    asyncio.run(main())


def test_each_event_reaches_logging_at_its_level(records: pytest.LogCaptureFixture) -> None:
    expected = {"node-started": logging.INFO, "member-down": logging.WARNING, "disk-full": logging.ERROR}
    log = EmbeddedLog(node="a", cluster=None, scans_ports=False)
    for name in expected:
        log.write(Event(name, {}))
    until(lambda: levels(records, "disk-full"))
    log.close()
    assert {name: levels(records, name) for name in expected} == {n: [v] for n, v in expected.items()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "level"),
    [("127.0.0.1:{}", logging.WARNING), ("127.0.0.1", logging.INFO), slow("localhost", logging.INFO)],
)
def test_an_unreachable_seed_is_a_warning_and_an_unused_port_of_the_range_is_not(
    records: pytest.LogCaptureFixture, ports: list[int], seed: str, level: int
) -> None:
    async def main() -> None:
        async with Node(cluster="app", seeds=seed.format(ports[-1]), wait_for_seeds=0):
            await until_async(lambda: levels(records, "peer-unreachable"))

    asyncio.run(main())
    assert set(levels(records, "peer-unreachable")) == {level}


@pytest.mark.slow
@pytest.mark.parametrize("other_seed", ["", "127.0.0.1:{port}", "seed.invalid"], ids=["none", "port", "name"])
async def test_a_lone_worker_waits_only_if_it_has_a_seed_besides_the_local_ports(
    other_seed: str, ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(DnsResolver, "resolve", AsyncMock(side_effect=LookupFailedError("no such name")))
    seeds = ["127.0.0.1", *filter(None, [other_seed.format(port=ports[-1])])]
    wait_s, is_remote = 0 if other_seed else None, other_seed == "seed.invalid"
    async with Node(cluster="app", seeds=seeds, wait_for_seeds=wait_s, open_peers=is_remote) as worker:
        node = worker._node
        assert node is not None
        await until_async(lambda: all(seed.result.state is not SeedState.UNTRIED for seed in node.seeds()))
        if other_seed:
            assert not node.has_joined
            assert node.replica.awaited_contacts().seeds
        else:
            await until_async(lambda: not any(node.replica.awaited_contacts()))
            assert assess(node).find(Reaction.FAILS_STATUS) is None


@pytest.mark.parametrize("seeds", ["127.0.0.1", "localhost", "[::1]", "192.0.2.1,127.0.0.1"])
def test_a_seed_that_finds_all_local_nodes_needs_a_cluster_name_or_a_secret(
    seeds: str, tmp_path: Path
) -> None:
    with pytest.raises(SettingsError, match=r'cluster="my-app".*cluster="kvgossip"'):
        Node(seeds=seeds)
    Node(seeds=seeds, cluster="kvgossip")
    Node(seeds=seeds, secret_file=tmp_path / "secret")


def test_a_seed_with_a_port_needs_no_cluster_name() -> None:
    Node(seeds="127.0.0.1:7701")
