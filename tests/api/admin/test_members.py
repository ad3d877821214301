"""Membership over HTTP: listings, event streams, peer sampling and administration."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from http.client import HTTPConnection, HTTPResponse
from itertools import pairwise
from typing import cast

import pytest

from kvgossip.api.admin import member_events
from kvgossip.config import FEATURES
from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import HOST_NAME_TAG
from kvgossip.replica.health.reporter import Vitals
from kvgossip.replica.interface.effects import MemberEvent
from kvgossip.replica.repair.convergence_check import ConvergenceChecks
from kvgossip.runtime.streams import member_feed
from kvgossip.runtime.streams.member_feed import MemberEventKind
from kvgossip.runtime.telemetry.resource_usage import ResourceMeter
from tests.api.admin.second_node import QUICK, Member, joined, members_of
from tests.api.server import RunningServer, memory_node, serving
from tests.waiting import DEADLINE_S, until


class EventStreamClient:
    def __init__(self, server: RunningServer, path: str = "/v1/cluster/events") -> None:
        self._connection = HTTPConnection("127.0.0.1", server.port, timeout=DEADLINE_S)
        self._connection.request("GET", path)
        self.response: HTTPResponse = self._connection.getresponse()
        assert self.line() == ": listening", "a client knows at once that it is connected"

    def line(self) -> str:
        return self.response.readline().decode().rstrip("\n")

    def next(self) -> Member:
        while not (line := self.line()).startswith("event: "):
            assert self.response.fp is not None, "the stream has ended"
        event = json.loads(self.line().removeprefix("data: "))
        assert event["kind"] == line.removeprefix("event: ")
        return cast(Member, event)

    def until(self, kind: str, name: str) -> Member:
        while (event := self.next())["kind"] != kind or event.get("name", name) != name:
            pass
        return event

    def close(self) -> None:
        self.response.close()
        self._connection.close()


@contextmanager
def listening(server: RunningServer, path: str = "/v1/cluster/events") -> Iterator[EventStreamClient]:
    events = EventStreamClient(server, path)
    try:
        yield events
    finally:
        events.close()


@pytest.fixture
def n1() -> Iterator[RunningServer]:
    with serving(memory_node("n1", tuning=QUICK)) as server:
        yield server


@pytest.mark.linux
def test_member_listing_includes_metadata_and_measurements(n1: RunningServer) -> None:
    with joined(n1, zone="east", tag=("rack=a",)):
        until(lambda: members_of(n1)["n2"]["round_trip_ms"] is not None)
        until(lambda: cast(Member, members_of(n1)["n2"]["load"])["memory_bytes"] != 0)
        member_info = members_of(n1)["n2"]
        assert (member_info["zone"], member_info["tags"], member_info["is_fit"], member_info["troubles"]) == (
            "east",
            {"rack": "a"},
            True,
            [],
        )
        assert (
            member_info["state"],
            member_info["is_self"],
            member_info["incarnation"],
            member_info["generation"],
        ) == (
            "alive",
            False,
            0,
            1,
        )
        assert 0 <= cast(float, member_info["link_round_trip_ms"]) < 1_000
        assert 0 <= cast(float, member_info["phi"]) < 300
        assert cast(int, member_info["heard_ms_ago"]) < DEADLINE_S * 1_000
        assert member_info["wire_version"] == FEATURES


def test_event_streams_report_join_change_and_leave_by_kind(n1: RunningServer) -> None:
    with (
        listening(n1) as all_events,
        listening(n1, "/gossip/on-change") as changes,
        listening(n1, "/gossip/on-join") as joins,
    ):
        with joined(n1) as n2:
            assert all_events.until("join", "n2")["kind"] == "join"
            assert all_events.until("alive", "n2")["state"] == "alive"
            assert joins.next()["name"] == "n2"
            response = n2.call("PUT", "/v1/cluster/tags", b'{"role": "canary"}')
            assert (response.status, response.json()) == (200, {"tags": {"role": "canary"}})
            for events in (all_events, changes):
                while (change := events.until("change", "n2"))["tags"] != {"role": "canary"}:
                    assert change["troubles"] == [], "it only had started"
        assert all_events.until("leave", "n2")["state"] == "left"
        until(lambda: members_of(n1)["n2"]["state"] == "left")


def test_idle_stream_sends_heartbeats_and_ends_on_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_events, "KEEP_ALIVE_S", 0.05)
    with serving(memory_node(tuning=QUICK)) as server:
        events = EventStreamClient(server)
        assert events.response.getheader("Content-Type") == "text/event-stream"
        assert events.response.getheader("Cache-Control") == "no-store"
        while events.line() != ": nothing new":
            pass
    end = events.until("end", "")
    assert end["reason"] == "stopping"
    assert events.response.read() == b"\n", "and nothing behind it"
    events.close()


def test_a_client_that_does_not_keep_up_is_dropped_with_a_last_event(
    n1: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[MemberEvent] = []
    n1.node.on_member(MemberEventKind.ALIVE, seen.append)
    with joined(n1):
        until(lambda: bool(seen))
    monkeypatch.setattr(member_feed, "QUEUED_EVENTS_MAX", 2)

    def publish_at_once() -> None:
        for _ in range(5):
            n1.node.member_feed.publish(seen[0])

    with listening(n1) as events:
        until(lambda: len(n1.node.member_feed._subscriptions) == 1)
        n1.node._require_engine()._loop.call_soon_threadsafe(publish_at_once)
        assert [events.next()["kind"] for _ in range(3)] == ["alive", "alive", "end"]
    until(lambda: not n1.node.member_feed._subscriptions)


def test_head_request_on_event_stream_returns_no_body(n1: RunningServer) -> None:
    response = n1.call("HEAD", "/gossip/on-dead")
    assert (response.status, response.headers["content-type"], response.body) == (
        200,
        "text/event-stream",
        b"",
    )


def test_only_live_healthy_peers_are_sampled(n1: RunningServer) -> None:
    assert n1.get("/gossip/get-peer").problem == "no-peer"
    with joined(n1):
        peer = cast(Member, n1.get("/gossip/get-peer").json()["peer"])
        assert (peer["name"], peer["is_self"]) == ("n2", False)
    until(lambda: n1.get("/gossip/get-peer").status == 404)


@pytest.mark.slow
def test_samples_are_independent_and_cover_all_peers(n1: RunningServer) -> None:
    with joined(n1, "n2"), joined(n1, "n3"):
        names = [cast(Member, n1.get("/gossip/get-peer").json()["peer"])["name"] for _ in range(40)]
    assert set(names) == {"n2", "n3"}, "by chance once in 2^39 runs"
    assert any(first == second for first, second in pairwise(names)), "no round-robin"


@pytest.mark.slow
def test_init_lists_members_known_at_startup(n1: RunningServer) -> None:
    with joined(n1):
        assert set(members_of(n1, "/gossip/init")) == {"n1"}
        assert set(members_of(n1)) == {"n1", "n2"}


def test_unhealthy_member_is_reported_everywhere_and_not_sampled(
    n1: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with joined(n1) as n2:
        read = ResourceMeter.read

        def full(meter: ResourceMeter) -> Vitals:
            measured = read(meter)
            return (
                Vitals(measured.cpu_permille, measured.memory_bytes, 0, ("disk-full",))
                if belongs_to(meter, n2)
                else measured
            )

        with listening(n1, "/gossip/on-change") as changes, monkeypatch.context() as patch:
            patch.setattr(ResourceMeter, "read", full)
            assert changes.next()["troubles"] == ["disk-full"]
            member_info = members_of(n1)["n2"]
            assert (member_info["state"], member_info["is_fit"], member_info["troubles"]) == (
                "alive",
                False,
                ["disk-full"],
            )
            assert n1.get("/gossip/get-peer").problem == "no-peer"
            assert "kvgossip_members_unfit 1.0" in n1.get("/metrics").body.decode()
            assert b"disk-full" in n2.get("/readyz").body
            assert n2.get("/v1/status").json()["troubles"] == ["disk-full"]
            checked = cast(list[Member], n1.get("/v1/cluster/check").json()["members"])
            assert [member["troubles"] for member in checked] == [[], ["disk-full"]]
        until(lambda: members_of(n1)["n2"]["is_fit"] is True)


@pytest.mark.slow
def test_check_reports_silence_of_unresponsive_member(
    n1: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    hour_ms = 3_600_000

    def silences() -> list[int]:
        checked = cast(list[Member], n1.get("/v1/cluster/check").json()["members"])
        return [cast(int, member["silent_ms"]) for member in checked]

    with joined(n1):
        until(lambda: silences() == [0, 0])
        monkeypatch.setattr(n1.node, "created_ms", n1.node.created_ms - hour_ms)
        monkeypatch.setattr(ConvergenceChecks, "handle_response", lambda *_: None)
        assert silences()[1] < hour_ms, "counted from its last message"
        members = n1.node.replica.members
        monkeypatch.setattr(
            type(n1.node.replica),
            "members",
            lambda _, now: [replace(s, heard_ms_ago=None) for s in members(now)],
        )
        own, unheard = silences()
        assert own == 0
        assert unheard >= hour_ms, "counted from the start of this node"


def belongs_to(meter: ResourceMeter, server: RunningServer) -> bool:
    return server.node.resource_meter is meter


def test_only_departed_member_can_be_forgotten(n1: RunningServer) -> None:
    with joined(n1) as n2:
        replica = str(members_of(n2)["n2"]["replica"])
        for name in ("n2", replica, "n1"):
            assert n1.call("POST", f"/v1/cluster/forget/{name}").problem == "member-present"
    until(lambda: members_of(n1)["n2"]["state"] == "left")
    assert n1.call("POST", "/v1/cluster/forget/n3").problem == "unknown-member"
    with listening(n1) as events:
        response = n1.call("POST", f"/v1/cluster/forget/{replica}")
        assert response.json() == {"forgotten": [{"name": "n2", "replica": replica}]}
        assert events.until("forget", "n2")["replica"] == replica
    assert set(members_of(n1)) == {"n1"}
    assert n1.call("POST", "/v1/cluster/forget/n2").problem == "unknown-member"


@pytest.mark.slow
def test_forget_by_shared_name_removes_only_departed_member(n1: RunningServer) -> None:
    with joined(n1, "same") as first:
        gone = members_of(first)["same"]["replica"]
    until(lambda: members_of(n1)["same"]["state"] == "left")
    with joined(n1, "same"):
        forgotten = n1.call("POST", "/v1/cluster/forget/same").json()["forgotten"]
        assert forgotten == [{"name": "same", "replica": gone}]
        until(lambda: members_of(n1)["same"]["state"] == "alive")


@pytest.mark.parametrize("is_host_name", [True, False])
def test_hosts_that_share_a_host_name_are_not_taken_for_one_node(
    n1: RunningServer, monkeypatch: pytest.MonkeyPatch, is_host_name: bool
) -> None:
    local = n1.node.replica.members(n1.node.now())[0]
    board = replace(local.member, name="board", tags=(HOST_NAME_TAG,) if is_host_name else ())
    statuses = [local]
    for number, state in enumerate(("alive", "down", "down"), start=2):
        member = replace(board, replica=ReplicaId(number), peer=Address(f"127.0.0.{number}:1"))
        statuses.append(replace(local, member=member, state=state, is_self=False))
    forgotten: list[int] = []
    monkeypatch.setattr(type(n1.node.replica), "members", lambda *_: statuses)
    monkeypatch.setattr(n1.node, "forget", lambda replica: replica > 2 and not forgotten.append(replica))
    assert n1.get("/v1/status").json()["members"]["reused_names"] == ([] if is_host_name else ["board"])
    assert n1.call("POST", "/v1/cluster/forget/board").status == (400 if is_host_name else 200)
    assert forgotten == ([] if is_host_name else [3, 4])


@pytest.mark.parametrize("address", ["127.0.0.0%2F8:7701", "0.0.0.0:7701", "127.0.0.1:0", "127.0.0.1:"])
def test_join_rejects_unconnectable_address(n1: RunningServer, address: str) -> None:
    assert n1.call("POST", f"/v1/cluster/join/{address}").problem == "bad-parameter"


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b'{"a": 1}',
        b'{"": "x"}',
        b'{"a\\n": "x"}',
        json.dumps({"a": "x" * 65}).encode(),
        json.dumps({str(number): "x" for number in range(17)}).encode(),
        b" " * 20_000,
    ],
)
def test_tags_that_are_not_allowed_are_400_and_change_nothing(n1: RunningServer, body: bytes) -> None:
    n1.call("PUT", "/v1/cluster/tags", b'{"kept": "yes"}')
    assert n1.call("PUT", "/v1/cluster/tags", body).problem == "bad-tags"
    assert members_of(n1)["n1"]["tags"] == {"kept": "yes"}


@pytest.mark.slow
def test_bytes_between_zones_are_counted_and_those_within_are_not(n1: RunningServer) -> None:
    def crossed() -> bool:
        text = n1.get("/metrics").body.decode()
        return 'kvgossip_cross_zone_bytes_total{direction="sent"} 0.0' not in text

    with joined(n1, "near"):
        until(lambda: "round_trip_ms" in members_of(n1)["near"])
        assert not crossed()
        with joined(n1, "far", zone="west"):
            until(crossed)
