"""The health, status, membership, convergence check and fault injection endpoints."""

import json
import time
from collections.abc import Iterator

import pytest

from kvgossip.api.admin import faults
from tests.api.server import HttpResult, RunningServer, memory_node, serving
from tests.runtime.nodes import peer_of

PEER = "127.0.0.1:9"


@pytest.fixture(scope="module")
def server(request_path_mode: None) -> Iterator[RunningServer]:
    with serving(memory_node(allow_faults=True)) as server:
        yield server


@pytest.mark.parametrize("path", ["/livez", "/readyz"])
def test_health_endpoints_return_ok(server: RunningServer, path: str) -> None:
    response = server.get(path)
    assert (response.status, response.body, response.headers["content-type"]) == (200, b"ok\n", "text/plain")
    assert server.call("HEAD", path).body == b""


def members_of(response: HttpResult) -> list[dict[str, object]]:
    members = response.json()["members"]
    assert isinstance(members, list)
    return members


def test_status_reports_root_counts_clock_and_generation(server: RunningServer) -> None:
    before = server.get("/v1/status").json()
    dot = server.put("/v1/kv/status", b"x").headers["kv-dot"]
    after = server.get("/v1/status").json()
    replica, _, counter = dot.partition("-")
    assert (after["node"], after["cluster"], after["replica"]) == ("n1", "kvgossip", replica)
    assert (after["generation"], after["is_ready"], after["read_only_because"]) == (1, True, None)
    assert before["root"] != after["root"]
    assert len(str(after["root"])) == 32
    assert after["entries"] == int(str(before["entries"])) + 1
    assert after["clock"] == {replica: [[1, int(counter)]]}
    assert after["clock_holes"] == 0
    assert isinstance(after["counters"], dict)


def test_members_begin_with_the_node_itself(server: RunningServer) -> None:
    (member,) = members_of(server.get("/v1/cluster/members"))
    assert (member["name"], member["state"], member["is_self"]) == ("n1", "alive", True)
    assert str(member["peer"]).startswith("127.0.0.1:")


def test_check_reports_merkle_roots(server: RunningServer) -> None:
    checked = server.get("/v1/cluster/check")
    assert checked.json()["converged"] is True
    (member,) = members_of(checked)
    assert member["root"] == server.get("/v1/status").json()["root"]


def post(server: RunningServer, document: object) -> HttpResult:
    return server.call("POST", "/v1/faults", json.dumps(document).encode())


def test_fault_rules_are_replaced_shown_and_cleared(server: RunningServer) -> None:
    rules = post(server, {"drop_to": [PEER], "drop_from": [PEER, "127.0.0.1:8"]}).json()
    assert (rules["drop_to"], rules["drop_from"]) == ([PEER], ["127.0.0.1:8", PEER])
    assert server.get("/v1/faults").json()["drop_to"] == [PEER]
    assert post(server, {"drop_to": ["127.0.0.1:7"]}).json()["drop_from"] == []
    cleared = server.call("DELETE", "/v1/faults").json()
    assert (cleared["drop_to"], cleared["drop_from"]) == ([], [])


def test_a_blocked_peer_is_dropped_in_both_directions(server: RunningServer) -> None:
    rules = post(server, {"block": [PEER], "drop_from": ["127.0.0.1:8"]}).json()
    assert (rules["drop_to"], rules["drop_from"]) == ([PEER], ["127.0.0.1:8", PEER])
    server.call("DELETE", "/v1/faults")


def test_a_peer_can_be_named(server: RunningServer) -> None:
    (local,) = members_of(server.get("/v1/cluster/members"))
    assert post(server, {"drop_to": ["n1"]}).json()["drop_to"] == [local["peer"]]
    server.call("DELETE", "/v1/faults")


@pytest.mark.parametrize(
    "document",
    [
        None,
        [],
        "x",
        {"drop": []},
        {"drop_to": "n1"},
        {"drop_to": [1]},
        {"drop_to": None},
        {"drop_to": ["nobody"]},
        {"block": "n1"},
        {"block": ["nobody"]},
    ],
)
def test_malformed_fault_rules_are_400_and_change_nothing(server: RunningServer, document: object) -> None:
    post(server, {"drop_to": [PEER]})
    response = post(server, document)
    assert (response.status, response.problem) == (400, "bad-faults")
    assert server.get("/v1/faults").json()["drop_to"] == [PEER]
    server.call("DELETE", "/v1/faults")


@pytest.mark.parametrize("body", [b"", b"{", b"\xff", b"[" * 60_000, b" " * (faults.RULES_BYTES_MAX + 1)])
def test_fault_rules_with_invalid_json_are_400(server: RunningServer, body: bytes) -> None:
    response = server.call("POST", "/v1/faults", body)
    assert (response.status, response.problem) == (400, "bad-faults")


def test_faults_endpoint_is_404_without_allow_faults() -> None:
    with serving(memory_node()) as server:
        for method in ("GET", "POST", "DELETE"):
            response = server.call(method, "/v1/faults", b"{}")
            assert (response.status, response.problem) == (404, "unknown-path")


def test_faults_endpoint_reports_how_writes_arrived() -> None:
    with serving(memory_node(allow_faults=True)) as server:
        first = server.get("/v1/faults?after=0").json()
        server.put("/v1/kv/a", b"1")
        server.put("/v1/set/admins?member=ada", b"")
        server.call("POST", "/v1/kv/n?add=1", headers={"Idempotency-Key": "order-7"})
        reported = server.get("/v1/faults?after=0").json()
        arrivals = [
            {name: arrival[name] for name in ("kind", "key", "by", "from")}
            for arrival in reported["arrivals"]
        ]
        assert arrivals == [
            {"kind": kind, "key": key, "by": "client", "from": None}
            for kind, key in (("kv", "a"), ("set", "admins"), ("kv", "n"))
        ]
        assert reported["arrivals"][1]["member"] == "ada"
        last = reported["arrivals"][-1]["number"]
        assert server.get(f"/v1/faults?after={last}").json()["arrivals"] == []
        assert first["peer"] == peer_of(server.node)
        assert server.get("/v1/faults?after=x").problem == "bad-parameter"


def test_faults_report_when_their_rules_last_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = {"s": 0}
    monkeypatch.setattr("kvgossip.runtime.transport.fault_injection.monotonic", lambda: clock["s"])
    monkeypatch.setattr("kvgossip.runtime.transport.fault_injection.time", lambda: 1_000 + clock["s"])
    rules = b'{"drop_to": ["127.0.0.1:1"], "for_s": 60}'
    with serving(memory_node(allow_faults=True)) as server:
        for now_s, method, changed_at_ms in (
            (0, "DELETE", None),
            (1, "POST", 1_001_000),
            (2, "POST", 1_001_000),  # the same rules again
            (3, "DELETE", 1_003_000),
            (4, "POST", 1_004_000),
            (500, "DELETE", 1_064_000),  # the rules expired long before this request
            (501, "GET", 1_064_000),
        ):
            clock["s"] = now_s
            response = server.call(method, "/v1/faults", rules if method == "POST" else None)
            assert response.json()["changed_at_ms"] == changed_at_ms, now_s


def test_partition_heals_after_its_duration(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(memory_node(allow_faults=True)) as server:
        rules = server.call("POST", "/v1/faults", b'{"drop_to": ["127.0.0.1:1"], "for_s": 60}').json()
        assert rules["drop_to"] == ["127.0.0.1:1"]
        assert 59 < rules["heals_in_s"] <= 60
        later = time.monotonic() + 60
        monkeypatch.setattr("kvgossip.runtime.transport.fault_injection.monotonic", lambda: later)
        healed = server.get("/v1/faults").json()
        assert (healed["drop_to"], healed["heals_in_s"]) == ([], None)
        for wrong in (b'{"for_s": 0}', b'{"for_s": true}', b'{"for_s": 1e9}'):
            assert server.call("POST", "/v1/faults", wrong).problem == "bad-faults"


def test_status_counts_data_requests_but_not_monitoring() -> None:
    with serving(memory_node()) as server:
        server.put("/v1/kv/a", b"x")
        for target in ("/v1/kv/a", "/v1/set/s", "/v1/keys", "/metrics", "/v1/status"):
            server.get(target)
        server.node.measures.requests["/v1/mv/", "PUT", 503] += 1
        assert server.get("/v1/status").json()["requests"] == {"reads": 3, "writes": 2, "errors": 1}
