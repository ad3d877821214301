"""Watches of all sets or maps under a prefix."""

import json
from pathlib import Path

import pytest

from kvgossip.replica.watches import cursor
from kvgossip.replica.watches.changes import RecentChanges
from tests.api.keys.event_reader import open_watch
from tests.api.server import RunningServer, memory_node, serving
from tests.lab.partition.nodes import running_cluster
from tests.security.accounts import token, write_accounts
from tests.waiting import until


def summary(events):
    return [(event["event"], event.get("key"), event.get("field", event.get("member"))) for event in events]


def poll(server: RunningServer, prefix: str, resume_token: str = ""):
    page = server.get(f"/v1/map?watch&wait=0&prefix={prefix}" + (resume_token and f"&token={resume_token}"))
    return page.json()["events"], page.json()["token"]


def test_the_initial_state_omits_hidden_elements_and_changes_follow(server):
    for name in ("a/deleted", "a/live", "b"):
        server.put(f"/v1/map/{name}?field=f", b"1")
    server.call("POST", "/v1/map/a/deleted?ttl=600")
    server.call("DELETE", "/v1/map/a/deleted")
    with open_watch(server, "/v1/map?watch&touches&prefix=a/") as events:
        first, _ = initial = events.until("present")
        assert summary(initial) == [("put", "a/live", "f"), ("present", None, None)]
        assert first["value"] == "1"
        server.call("POST", "/v1/map/a/new?field=hits&add=2")
        assert events.next()["value"] == "2"
        server.call("POST", "/v1/map/a/live?ttl=600")
        renewal = events.next()
        assert summary([renewal]) == [("renew", "a/live", None)]
        assert renewal["expires_ms"] == int(server.get("/v1/map/a/live").headers["kv-expires"])
        server.call("DELETE", "/v1/map/a/live")
        assert summary([events.next()]) == [("delete", "a/live", None)]


@pytest.mark.parametrize("prefix", ["log/", "rescan/"])
def test_a_resumed_watch_reports_a_delete_that_a_new_ttl_conceals(server, prefix, monkeypatch):
    if prefix == "rescan/":
        monkeypatch.setattr(RecentChanges, "since", lambda *_: None)
    path = f"/v1/map/{prefix}m"
    server.put(f"{path}?field=old", b"1")
    server.call("POST", f"{path}?ttl=600")
    [old], resume_token = poll(server, prefix)
    server.call("DELETE", path)
    server.put(f"{path}?field=new", b"2")
    server.call("POST", f"{path}?ttl=600")
    events, resume_token = poll(server, prefix, resume_token)
    by_name = {event["event"]: event for event in events}
    assert old["stamp"] < by_name["refresh"]["stamp"] < by_name["put"]["stamp"]
    assert poll(server, prefix, resume_token)[0] == []


@pytest.mark.slow
def test_a_delete_that_arrives_after_a_later_ttl_is_reported():
    with running_cluster(2, allow_faults=True) as cluster:
        first, second = cluster.nodes
        first.put("/v1/map/m?field=f", b"1")
        first.call("POST", "/v1/map/m?ttl=600")
        until(lambda: "kv-expires" in second.get("/v1/map/m").headers)
        until(lambda: first.get("/readyz").body == second.get("/readyz").body == b"ok\n")
        second.call("POST", "/v1/faults", b'{"drop_to": ["n1"], "drop_from": ["n1"]}')
        first.call("DELETE", "/v1/map/m")
        second.call("POST", "/v1/map/m?ttl=900")
        [put], resume_token = poll(second, "m")
        second.call("DELETE", "/v1/faults")
        until(lambda: second.get("/v1/map/m?field=f").status == 404)
        until(lambda: poll(second, "m", resume_token)[0])
        assert poll(second, "m", resume_token)[0][0]["stamp"] > put["stamp"]


def test_only_the_permitted_names_are_reported(tmp_path: Path):
    write_accounts(tmp_path / "accounts", admin=[token("admin"), "write"], app=[token("app"), "read app/"])
    with serving(memory_node(accounts=tmp_path / "accounts")) as server:
        for name in ("app/a", "app", "payroll"):
            server.call("PUT", f"/v1/set/{name}?member=m", None, {"Authorization": "Bearer admin"})
        reader = {"Authorization": "Bearer app"}
        page = json.loads(server.call("GET", "/v1/set?watch&wait=0", None, reader).body)
        assert summary(page["events"]) == [("put", "app/a", "m")]
        assert server.call("GET", "/v1/set?watch&wait=0&prefix=pay", None, reader).status == 403


@pytest.mark.parametrize("query", ["watch&prefix=a%00", "watch&limit=1", "touches", "keys", "wait=1"])
def test_parameters_that_cannot_apply_are_rejected(server, query):
    assert server.get(f"/v1/set?{query}").status == 400


def test_a_poll_for_new_changes_ends_soon_after_a_reset(server, monkeypatch):
    members = [str(number) for number in range(200)]
    server.call("POST", "/v1/set/large", json.dumps({"add": members}).encode())
    target = "/v1/set?watch&wait=0&only-new&prefix=large"
    resume_token = server.get(target).json()["token"]
    with monkeypatch.context() as patch:
        patch.setattr(cursor, "find_reason_to_reset", lambda *_: "garbage-collected")
        page = server.get(f"{target}&token={resume_token}").json()
    assert (page["events"][0]["event"], page["present"]) == ("reset", False)
    rest = server.get(f"{target}&token={page['token']}").json()["events"]
    assert [event["member"] for event in page["events"][1:] + rest] == sorted(members)
