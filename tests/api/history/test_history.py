"""The history over HTTP: policies, versions, purges and reverts."""

import json
from base64 import b64decode
from io import StringIO
from itertools import count

import pytest

from kvgossip.config import TIMESTAMP_MS_MAX
from kvgossip.model.history.policy import Policies
from kvgossip.service.history import policies, revert, revert_plan
from kvgossip.service.history.parsing import format_time, parse_time_ms
from tests.api.admin.second_node import QUICK, joined
from tests.api.fake_authenticator import request_as, trusting_node
from tests.api.history.times import time_between_writes
from tests.api.server import memory_node, serving
from tests.resp.port import redis_port
from tests.waiting import until

NUMBERS = count()


@pytest.fixture
def prefix(server):
    """A new prefix with history, for kv and mv keys."""
    name = f"p{next(NUMBERS)}/"
    for kind in ("kv", "mv"):
        assert server.put(f"/v1/history/{kind}?prefix={name}&keep=1h", b"").status == 200
    return name


def versions(server, target):
    return server.get(f"/v1/history/{target}").json()["versions"]


def post(server, target):
    return server.call("POST", f"/v1/revert/{target}")


def revert_all(server, target):
    """The action for each key, over all pages."""
    actions, cursor = {}, ""
    while cursor is not None:
        page = post(server, f"{target}&cursor={cursor}").json()
        assert actions.keys().isdisjoint(item["key"] for item in page["keys"])
        actions |= {item["key"].partition("/")[2]: item["action"] for item in page["keys"]}
        cursor = page["cursor"]
    return actions


def test_policies_are_listed_changed_and_removed():
    with serving(memory_node()) as server:
        assert server.get("/v1/history").json() == {"policies": []}
        first = server.put("/v1/history/kv?prefix=a/&keep=30d&versions=7", b"").json()["policy"]
        assert first | {"since_ms": 0} == {
            "kind": "kv",
            "prefix": "a/",
            "keep_ms": 30 * 86_400_000,
            "versions": 7,
            "since_ms": 0,
        }
        assert server.put("/v1/history/kv?prefix=a/&keep=1s", b"").json()["policy"] == first | {
            "keep_ms": 1_000
        }
        assert server.put("/v1/history/kv?prefix=a/&keep=off", b"").json() == {"policy": None}
        assert server.get("/v1/history").json() == {"policies": []}


@pytest.mark.parametrize(
    "query",
    ["keep=1h", "prefix=a", "prefix=a&keep=0", "prefix=a&keep=9999d", "prefix=a&keep=1h&versions=10001"],
)
def test_invalid_policy_is_rejected(server, query):
    assert server.put(f"/v1/history/kv?{query}", b"").problem == "bad-parameter"


def test_the_number_of_policies_is_limited(server, prefix, monkeypatch):
    monkeypatch.setattr(policies, "POLICIES_MAX", 1)
    assert server.put("/v1/history/kv?prefix=new&keep=1h", b"").json()["limit"] == "history_policies_max"
    assert server.put(f"/v1/history/kv?prefix={prefix}&keep=2h", b"").status == 200


def test_versions_have_their_values_and_large_ones_are_fetched_by_version(server, prefix):
    large = bytes(range(256)) * 100
    dots = [
        server.put(f"/v1/kv/{prefix}a", body, Content_Type="a/b").headers["kv-dot"]
        for body in (b"\xff", large, b"x")
    ]
    current, big, binary = versions(server, f"kv/{prefix}a")
    assert (current["value"], current["state"], current["parents"]) == ("x", "current", [dots[1]])
    assert (big["size"], big.keys() & {"value", "value_base64"}) == (len(large), set())
    assert b64decode(binary["value_base64"]) == b"\xff"
    for name in (dots[1], dots[1][:4] + dots[1][16:], f"{dots[1][:4]}%E2%80%A6{dots[1][16:]}"):
        response = server.get(f"/v1/history/kv/{prefix}a?version={name}")
        assert (response.body, response.headers["content-type"]) == (large, "a/b")


def test_prefix_listing_pages_by_key_and_filters_by_time(server, prefix, monkeypatch):
    monkeypatch.setattr("kvgossip.service.history.versions.PAGE_TIME_LIMIT_S", 60)  # a stall would end a page
    for name in "aabbb":
        server.put(f"/v1/kv/{prefix}{name}", b"1")
    since = time_between_writes(server)
    server.put(f"/v1/kv/{prefix}c", b"1")
    first = server.get(f"/v1/history/kv?prefix={prefix}&limit=3").json()
    assert [item["key"][-1] for item in first["versions"]] == [*"aabbb"]
    assert [item["key"][-1] for item in versions(server, f"kv?prefix={prefix}&cursor={first['cursor']}")] == [
        "c"
    ]
    after = format_time(parse_time_ms(since, 0) + 1)
    assert [item["key"][-1] for item in versions(server, f"kv?prefix={prefix}&since={after}")] == ["c"]
    assert server.get(f"/v1/history/kv?prefix=other&cursor={first['cursor']}").problem == "bad-cursor"


def test_records_are_in_no_listing_watch_or_count():
    with serving(memory_node()) as server:
        server.put("/v1/history/kv?prefix=&keep=1h", b"")
        for body in (b"1", b"2"):
            server.put("/v1/kv/a", body)
        server.call("DELETE", "/v1/history/kv/a")
        assert server.get("/v1/kv?keys").json()["keys"] == ["a"]
        assert server.get("/v1/kv?count").json() == {"count": 1}
        assert [item["key"] for item in server.get("/v1/keys").json()["items"]] == ["a"]
        assert server.get("/v1/kv?watch&wait=300").body.count(b'"key"') == 1


def test_a_revert_undoes_the_first_prefix_delete_and_what_followed(server, monkeypatch):
    monkeypatch.setattr(revert, "PAGE_KEYS_MAX", 2)
    monkeypatch.setattr(revert, "KEYS_PER_COMMIT", 2)
    for number in range(5):
        server.put(f"/v1/kv/first/{number}?ttl=1h", bytes([number, 255]) * 3_000, Content_Type=f"a/{number}")
    before = [server.get(f"/v1/kv/first/{number}") for number in range(5)]
    server.put("/v1/history/kv?prefix=first/&keep=1h", b"")
    server.call("POST", "/v1/set/first/set", b'{"add": ["a"]}')
    to = time_between_writes(server)
    server.call("DELETE", "/v1/kv?prefix=first/")
    server.put("/v1/kv/first/new", b"1")
    server.put("/v1/kv/first/0", b"other")
    plan = {str(number): "restore" for number in range(5)} | {"new": "delete"}
    assert revert_all(server, f"kv?prefix=first/&to={to}&dry-run") == plan
    assert server.get("/v1/kv/first/1").status == 404
    assert revert_all(server, f"kv?prefix=first/&to={to}") == plan
    for number, old in enumerate(before):
        new = server.get(f"/v1/kv/first/{number}")
        assert new.body == old.body
        assert all(new.headers[name] == old.headers[name] for name in ("content-type", "kv-expires"))
    assert server.get("/v1/kv/first/new").status == 404
    again = post(server, f"kv?prefix=first/&to={to}").json()
    assert (again["keys"], again["not_covered"]) == ([], [{"kind": "set", "key": "first/set"}])
    assert [item["deleted"] for item in versions(server, "kv/first/1")] == [False, True, False]


def test_revert_skips_and_reports_keys_with_insufficient_history(server, prefix):
    server.put(f"/v1/history/kv?prefix={prefix}short&keep=1h&versions=2", b"")
    server.put(f"/v1/history/kv?prefix={prefix}off&keep=off", b"")
    for name in ("short", "off", "purged", "counter", "touched", "same", "old"):
        server.put(f"/v1/kv/{prefix}{name}", b"1")
    to = time_between_writes(server)
    server.put(f"/v1/kv/{prefix}short", b"3")
    for name in ("short", "off", "purged"):
        server.put(f"/v1/kv/{prefix}{name}", b"2")
    server.put(f"/v1/kv/{prefix}same", b"1")
    server.call("DELETE", f"/v1/history/kv/{prefix}purged")
    server.call("POST", f"/v1/kv/{prefix}counter?add=1")
    server.call("POST", f"/v1/kv/{prefix}fresh?add=1")
    server.call("POST", f"/v1/kv/{prefix}touched?ttl=1h")
    server.call("DELETE", f"/v1/kv/{prefix}touched")
    assert revert_all(server, f"kv?prefix={prefix}&to={to}") == {
        **dict.fromkeys(("short", "off"), "not-reached"),
        **dict.fromkeys(("counter", "fresh"), "incremented"),
        "purged": "purged",
        "touched": "restore",
    }
    assert {server.get(f"/v1/kv/{prefix}{name}").body for name in ("short", "off", "purged", "counter")} == {
        b"2"
    }
    assert post(server, f"kv?prefix={prefix}&to={to}").json()["is_partly_covered"]
    assert not post(server, f"kv?prefix={prefix}s&to={to}").json()["is_partly_covered"]
    assert "kv-expires" not in server.get(f"/v1/kv/{prefix}touched").headers


def test_revert_to_time_before_policy_is_rejected_with_earliest_time(server, prefix):
    rejected = post(server, f"kv?prefix={prefix}&to=1d")
    earliest = rejected.json()["detail"].rpartition(" ")[2]
    assert rejected.problem == "no-history"
    assert post(server, f"kv?prefix={prefix}&to={earliest}").status == 200


def test_a_key_without_a_row_or_a_version_cannot_be_reverted(server, prefix):
    assert post(server, f"kv/{prefix}a?to={time_between_writes(server)}").problem == "unknown-version"


def test_an_expired_version_is_skipped_and_needs_a_ttl(server, prefix, monkeypatch):
    dot = server.put(f"/v1/kv/{prefix}a?ttl=1m", b"1").headers["kv-dot"]
    to = time_between_writes(server)
    server.put(f"/v1/kv/{prefix}a", b"2")
    later_ms = server.node.now().wall_ms + 120_000
    monkeypatch.setattr("kvgossip.service.caller.Caller.wall_ms", lambda _: later_ms)
    assert revert_all(server, f"kv?prefix={prefix}&to={to}") == {"a": "expired"}
    assert post(server, f"kv/{prefix}a?to={dot}").problem == "version-expired"
    assert post(server, f"kv/{prefix}a?to={dot}&ttl=1h").json()["keys"][0]["action"] == "restore"
    assert server.get(f"/v1/kv/{prefix}a").headers["kv-expires"] == str(later_ms + 3_600_000)


def test_an_mv_key_gets_all_its_siblings_back(server, prefix):
    for body in (b"1", b"2"):
        server.put(f"/v1/mv/{prefix}a", body)
    to = time_between_writes(server)
    server.put(f"/v1/mv/{prefix}a", b"3", Kv_Context=server.get(f"/v1/mv/{prefix}a").headers["kv-context"])
    server.put(f"/v1/mv/{prefix}b", b"4")
    assert revert_all(server, f"mv?prefix={prefix}&to={to}") == {"a": "restore", "b": "delete"}
    assert sorted(b64decode(item["value"]) for item in server.get(f"/v1/mv/{prefix}a").json()) == [b"1", b"2"]


def test_revert_preserves_concurrent_write(server, prefix, monkeypatch):
    server.put(f"/v1/kv/{prefix}a", b"1")
    to = time_between_writes(server)
    server.put(f"/v1/kv/{prefix}a", b"2")
    write_each = revert_plan.operations.write_each

    async def racing(caller, writes):
        await caller.node.delete(writes[0].key)
        return await write_each(caller, writes)

    monkeypatch.setattr(revert_plan.operations, "write_each", racing)
    assert revert_all(server, f"kv?prefix={prefix}&to={to}") == {"a": "changed"}


def test_on_a_full_disk_each_kind_of_delete_says_that_it_is_unrecorded(server, prefix, monkeypatch):
    for name in "abc":
        server.put(f"/v1/kv/{prefix}{name}", b"1")
    monkeypatch.setattr(server.node.replica._components.store, "full_reason", "no room")
    assert server.call("DELETE", f"/v1/kv/{prefix}a").headers["kv-unrecorded"] == "true"
    line = json.dumps({"op": "delete", "key": f"{prefix}b"}).encode()
    assert server.call("POST", "/v1/batch", line).json()["unrecorded"] is True
    assert server.call("DELETE", f"/v1/kv?prefix={prefix}").json() == {
        "deleted": 1,
        "kept": 0,
        "unrecorded": 1,
    }


def test_history_has_the_permissions_of_its_keys_and_names_accounts():
    log = StringIO()
    with serving(trusting_node(log_to=log)) as server:
        for name in "ab":
            request_as(server, "operate", "PUT", f"/v1/history/kv?prefix={name}/&keep=1h")
            request_as(server, "write", "PUT", f"/v1/kv/{name}/1", b"secret")
        request_as(server, "write", "POST", "/v1/batch", b'{"key": "a/1", "value": "2"}')
        request_as(server, "write", "DELETE", "/v1/kv?prefix=a/")
        visible = request_as(server, "read a/", "GET", "/v1/history/kv?prefix=").json()["versions"]
        assert [item["key"] for item in visible] == ["a/1"] * 3
        assert len({item["account"] for item in visible} - {None}) == 1
        assert all(item["account"] for item in visible)
        assert [
            item["prefix"] for item in request_as(server, "read a/", "GET", "/v1/history").json()["policies"]
        ] == ["a/"]
        for permissions, method, target in (
            ("read a/", "GET", "/v1/history/kv/b/1"),
            ("operate", "GET", "/v1/history/kv/a/1"),
            ("read", "POST", "/v1/revert/kv/a/1?to=1s&dry-run"),
            ("write a/", "POST", "/v1/revert/kv?prefix=&to=1s"),
            ("write", "DELETE", "/v1/history/kv/a/1"),
        ):
            assert request_as(server, permissions, method, target).problem == "missing-right"
        assert (
            request_as(server, "write a/", "POST", f"/v1/revert/kv/a/1?to={visible[1]['version']}").status
            == 200
        )
    assert log.getvalue().count("keys-reverted") == 1


def test_writes_on_the_redis_port_are_recorded():
    with redis_port() as port:
        port.http.put("/v1/history/kv?prefix=&keep=1h", b"")
        commands = (
            "set a 1",
            "mset a 2 b 2",
            "multi",
            "append a x",
            "getdel a",
            "exec",
            "rename b a",
            "del a",
        )
        port.connect().pipeline(*commands)
        assert [item.get("value") for item in versions(port.http, "kv/a")] == [
            None,
            "2",
            None,
            "2x",
            "2",
            "1",
        ]


@pytest.mark.slow
def test_revert_first_syncs_with_reachable_members(monkeypatch):
    with serving(memory_node("n1", tuning=QUICK)) as n1, joined(n1) as n2:
        n1.put("/v1/history/kv?prefix=&keep=1h", b"")
        until(lambda: n2.node.replica.policy_table.policies.prefixes != Policies().prefixes)
        monkeypatch.setattr(
            "kvgossip.replica.gossip.disseminator.Disseminator.handle_written", lambda *_: None
        )
        n2.put("/v1/kv/a", b"1")
        to = time_between_writes(n2)
        n2.call("DELETE", "/v1/kv/a")
        page = post(n1, f"kv?prefix=&to={to}").json()
        assert (page["unsynchronized"], [item["action"] for item in page["keys"]]) == ([], ["restore"])


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("90s", 10_000),
        ("9999d", 0),
        ("1970-01-01T00:00:01.5Z", 1_500),
        ("1970-01-01 01:00:02+01:00", 2_000),
        ("1970-01-01T01:00:02 01:00", 2_000),
        ("1970-01-01T00:00:01", None),
        ("1970-13-01T00:00:01Z", None),
        ("0001-01-01T00:00:00+23:00", 0),
        ("9999-12-31T23:59:59-01:00", TIMESTAMP_MS_MAX),
        ("", None),
    ],
)
def test_parse_time(text, expected):
    assert parse_time_ms(text, 100_000) == expected
