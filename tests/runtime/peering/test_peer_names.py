"""Log events give both the address and the name of a peer."""

import asyncio
import json
import logging
from dataclasses import replace

import pytest

from kvgossip import Node
from kvgossip.embedded import node as embedded_node
from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.status import MemberStatus
from kvgossip.runtime.addresses.endpoint import Endpoint
from kvgossip.runtime.peering.network import PeerNames
from kvgossip.runtime.telemetry.log import Log
from tests.replica.membership.swim.tables import member
from tests.runtime.telemetry.terminal import Terminal
from tests.waiting import until_async


def status(name: str, address: str, state: str = "alive") -> MemberStatus:
    record = replace(member(1, at=address), name=name)
    return MemberStatus(
        record, state, incarnation=0, heard_ms_ago=0, phi=0.0, round_trip_ms=0, is_self=name == "self"
    )


MEMBERS = [
    status("self", "self:1"),
    status("former", "a:1", "down"),
    status("a", "a:1"),
    status("b", "b:1", "down"),
    status("c", "shared:1", "down"),
    status("d", "shared:1", "down"),
    status("twin", "twin:1"),
    status("twin", "twin:2"),
]
NAMES = PeerNames(lambda: MEMBERS, lambda address: Address("a:1") if address == "seed:1" else address)


@pytest.mark.parametrize(
    ("name", "fields", "expected"),
    [
        ("repair-ended", {"peer": "a:1", "outcome": "complete"}, "peer=a:1 member=a outcome=complete"),
        ("peer-unreachable", {"peer": "b:1"}, "peer=b:1 member=b"),
        ("peer-reached", {"peer": "seed:1"}, "peer=seed:1 member=a"),
        ("replication-stalled", {"member": "a"}, "peer=a:1 member=a"),
        ("replication-stalled", {"member": "twin"}, "member=twin"),
        ("member-down", {"peer": "a:1", "member": "former"}, "peer=a:1 member=former"),
        ("peer-unreachable", {"peer": "unknown:1"}, "peer=unknown:1"),
        ("peer-unreachable", {"peer": "shared:1"}, "peer=shared:1"),
        ("peer-refused", {"peer": "self:1"}, "peer=self:1"),
        ("node-started", {"peer": "b:1"}, "peer=b:1"),
        ("cluster-differs", {"peer": "b:1"}, "peer=b:1"),
    ],
)
def test_text_line_is_completed_only_with_an_unambiguous_member(
    name: str, fields: dict[str, str | int], expected: str
) -> None:
    stream = Terminal()
    log = Log(node="self", cluster="c", stream=stream)
    log.complete_fields = NAMES.complete
    log.write(Event(name, fields))
    log.close()
    assert stream.getvalue().endswith(f" {name} {expected}\n")


@pytest.mark.slow
def test_embedded_node_names_the_peer_of_a_repair(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    ports = [Endpoint.parse(address).port for address in free_addresses(2)]
    monkeypatch.setattr(embedded_node, "DISCOVERY_PORTS", ports)

    def repairs() -> set[tuple[str, str | None]]:
        lines = [json.loads(text) for logger, _, text in caplog.record_tuples if logger == "kvgossip.node"]
        return {(line["node"], line.get("member")) for line in lines if line["event"] == "repair-ended"}

    async def main() -> None:
        async with Node(node="a", cluster="app", seeds="127.0.0.1") as first:
            await first.set("key", "value")
            async with Node(node="b", cluster="app", seeds="127.0.0.1"):
                await until_async(lambda: len(repairs()) >= 2)

    with caplog.at_level(logging.INFO, "kvgossip.node"):
        asyncio.run(main())
    assert repairs() == {("a", "b"), ("b", "a")}
