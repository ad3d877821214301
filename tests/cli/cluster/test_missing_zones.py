"""A cluster that spans sites without zones is told about ``--zone``, and stays healthy."""

import json
from dataclasses import replace
from io import StringIO

import pytest

from kvgossip.model.ids import Address
from kvgossip.runtime.transport.peer_state import LinkState
from tests.api.admin.second_node import QUICK, joined, members_of
from tests.api.server import RunningServer, memory_node, serving
from tests.cli.commands import successful_output
from tests.waiting import until

ADVICE = "their own --zone"


def emulate_distance(monkeypatch: pytest.MonkeyPatch, server: RunningServer, nearby: str) -> None:
    """Make all peers but ``nearby`` look distant."""
    read_links, nearby_peer = server.node.links, members_of(server)[nearby]["peer"]

    def links() -> dict[Address, LinkState]:
        return {
            peer: replace(link, min_round_trip_s=0.0002 if peer == nearby_peer else 0.080)
            for peer, link in read_links().items()
        }

    monkeypatch.setattr(server.node, "links", links)


def test_missing_zones_are_only_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    log = StringIO()
    with serving(memory_node(tuning=QUICK, log_to=log)) as first, joined(first) as second:
        emulate_distance(monkeypatch, first, "n2")
        assert "zone" not in successful_output(first, "status")
        with joined(first, "n3"):
            until(lambda: ADVICE in successful_output(first, "status"))
            assert ADVICE in successful_output(first, "status", "--local")
            assert ADVICE in successful_output(second, "check", "--wait", "3m")
            assert "zones-missing" in successful_output(first, "members")
            assert b'kvgossip_trouble{kind="zones-missing"} 1.0' in first.get("/metrics").body
            health = first.get("/v1/status").json()["health"]
            assert isinstance(health, list)
            assert [each["reactions"] for each in health if each["problem"] == "zones-missing"] == [[]]
            assert first.get("/readyz").status == 200
            assert "zones-missing" not in str(members_of(second)["n1"]["troubles"])
        until(lambda: "zone" not in successful_output(first, "status"))
    events = [json.loads(line) for line in log.getvalue().splitlines()]
    logged = [(event["level"], event["member"]) for event in events if event["event"] == "zones-missing"]
    assert logged == [("warning", "n3")]


@pytest.mark.slow
def test_a_node_with_a_zone_does_not_warn(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(memory_node(tuning=QUICK, zone="a")) as first, joined(first):
        emulate_distance(monkeypatch, first, "n2")
        with joined(first, "n3"):
            meter, readings = first.node.resource_meter, list[None]()
            read = meter.read

            def count_reading() -> object:
                readings.append(None)
                return read()

            monkeypatch.setattr(meter, "read", count_reading)
            until(lambda: len(readings) > 3)  # the node looks for missing zones once per reading
            assert ADVICE not in successful_output(first, "status")
