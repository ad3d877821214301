"""The history over HTTP: policies, versions, purges and reverts."""

import json
from base64 import b64decode
from io import StringIO
from itertools import count

import pytest

from kvgossip.config import STAMP_MS_MAX
from kvgossip.model.history.policy import Policies
from kvgossip.service.history import policies, revert
from kvgossip.service.history.parsing import format_time, parse_time_ms
from tests.api.admin.test_members import QUICK, joined, until
from tests.api.fake_authenticator import ask, trusting_node
from tests.api.server import memory_node, serving
from tests.faults.calls import until as wait_until
from tests.resp.port import redis_port

NUMBERS = count()


@pytest.fixture
def prefix(served):
    """A new prefix with history, for kv and mv keys."""
    name = f"p{next(NUMBERS)}/"
    for kind in ("kv", "mv"):
        assert served.put(f"/v1/history/{kind}?prefix={name}&keep=1h", b"").status == 200
    return name


def mark(served):
    """A time after all writes so far, and before all that follow."""
    node = served.node
    at_ms = node.replica.wall_ms(node.now())
    wait_until(lambda: node.replica.wall_ms(node.now()) > at_ms, "the clock moves")
    return format_time(at_ms)


def versions(served, target):
    return served.get(f"/v1/history/{target}").json()["versions"]


def post(served, target):
    return served.call("POST", f"/v1/revert/{target}")


def revert_all(served, target):
    """The action for each key, over all pages."""
    actions, cursor = {}, ""
    while cursor is not None:
        page = post(served, f"{target}&cursor={cursor}").json()
        assert actions.keys().isdisjoint(item["key"] for item in page["keys"])
        actions |= {item["key"].partition("/")[2]: item["action"] for item in page["keys"]}
        cursor = page["cursor"]
    return actions


def test_policies_are_listed_changed_and_removed():
    with serving(memory_node()) as served:
        assert served.get("/v1/history").json() == {"policies": []}
        first = served.put("/v1/history/kv?prefix=a/&keep=30d&versions=7", b"").json()["policy"]
        assert first | {"since_ms": 0} == {
            "kind": "kv",
            "prefix": "a/",
            "keep_ms": 30 * 86_400_000,
            "versions": 7,
            "since_ms": 0,
        }
        assert served.put("/v1/history/kv?prefix=a/&keep=1s", b"").json()["policy"] == first | {
            "keep_ms": 1_000
        }
        assert served.put("/v1/history/kv?prefix=a/&keep=off", b"").json() == {"policy": None}
        assert served.get("/v1/history").json() == {"policies": []}


@pytest.mark.parametrize(
    "query",
    ["keep=1h", "prefix=a", "prefix=a&keep=0", "prefix=a&keep=9999d", "prefix=a&keep=1h&versions=10001"],
)
def test_a_bad_policy_is_refused(served, query):
    assert served.put(f"/v1/history/kv?{query}", b"").problem == "bad-parameter"


def test_the_number_of_policies_is_limited(served, prefix, monkeypatch):
    monkeypatch.setattr(policies, "POLICIES_MAX", 1)
    assert served.put("/v1/history/kv?prefix=new&keep=1h", b"").json()["limit"] == "history_policies_max"
    assert served.put(f"/v1/history/kv?prefix={prefix}&keep=2h", b"").status == 200


def test_versions_have_their_values_and_large_ones_are_fetched_by_version(served, prefix):
    large = bytes(range(256)) * 100
    dots = [
        served.put(f"/v1/kv/{prefix}a", body, Content_Type="a/b").headers["kv-dot"]
        for body in (b"\xff", large, b"x")
    ]
    current, big, binary = versions(served, f"kv/{prefix}a")
    assert (current["value"], current["state"], current["parents"]) == ("x", "current", [dots[1]])
    assert (big["size"], big.keys() & {"value", "value_base64"}) == (len(large), set())
    assert b64decode(binary["value_base64"]) == b"\xff"
    for name in (dots[1], dots[1][:4] + dots[1][16:], f"{dots[1][:4]}%E2%80%A6{dots[1][16:]}"):
        answer = served.get(f"/v1/history/kv/{prefix}a?version={name}")
        assert (answer.body, answer.headers["content-type"]) == (large, "a/b")


def test_a_prefix_is_listed_in_pages_of_whole_keys_and_since_a_time(served, prefix):
    for name in "aabbb":
        served.put(f"/v1/kv/{prefix}{name}", b"1")
    since = mark(served)
    served.put(f"/v1/kv/{prefix}c", b"1")
    first = served.get(f"/v1/history/kv?prefix={prefix}&limit=3").json()
    assert [one["key"][-1] for one in first["versions"]] == [*"aabbb"]
    assert [one["key"][-1] for one in versions(served, f"kv?prefix={prefix}&cursor={first['cursor']}")] == [
        "c"
    ]
    after = format_time(parse_time_ms(since, 0) + 1)
    assert [one["key"][-1] for one in versions(served, f"kv?prefix={prefix}&since={after}")] == ["c"]
    assert served.get(f"/v1/history/kv?prefix=other&cursor={first['cursor']}").problem == "bad-cursor"


def test_records_are_in_no_listing_watch_or_count():
    with serving(memory_node()) as served:
        served.put("/v1/history/kv?prefix=&keep=1h", b"")
        for body in (b"1", b"2"):
            served.put("/v1/kv/a", body)
        served.call("DELETE", "/v1/history/kv/a")
        assert served.get("/v1/kv?keys").json()["keys"] == ["a"]
        assert served.get("/v1/kv?count").json() == {"count": 1}
        assert [item["key"] for item in served.get("/v1/keys").json()["items"]] == ["a"]
        assert served.get("/v1/kv?watch&wait=1").body.count(b'"key"') == 1


def test_a_revert_undoes_the_first_prefix_delete_and_what_followed(served, monkeypatch):
    monkeypatch.setattr(revert, "PAGE_KEYS_MAX", 2)
    monkeypatch.setattr(revert, "KEYS_TOGETHER", 2)
    for number in range(5):
        served.put(f"/v1/kv/first/{number}?ttl=1h", bytes([number, 255]) * 3_000, Content_Type=f"a/{number}")
    before = [served.get(f"/v1/kv/first/{number}") for number in range(5)]
    served.put("/v1/history/kv?prefix=first/&keep=1h", b"")
    served.call("POST", "/v1/set/first/set", b'{"add": ["a"]}')
    to = mark(served)
    served.call("DELETE", "/v1/kv?prefix=first/")
    served.put("/v1/kv/first/new", b"1")
    served.put("/v1/kv/first/0", b"other")
    plan = {str(number): "restore" for number in range(5)} | {"new": "delete"}
    assert revert_all(served, f"kv?prefix=first/&to={to}&dry-run") == plan
    assert served.get("/v1/kv/first/1").status == 404
    assert revert_all(served, f"kv?prefix=first/&to={to}") == plan
    for number, old in enumerate(before):
        new = served.get(f"/v1/kv/first/{number}")
        assert new.body == old.body
        assert all(new.headers[name] == old.headers[name] for name in ("content-type", "kv-expires"))
    assert served.get("/v1/kv/first/new").status == 404
    again = post(served, f"kv?prefix=first/&to={to}").json()
    assert (again["keys"], again["not_covered"]) == ([], [{"kind": "set", "key": "first/set"}])
    assert [one["deleted"] for one in versions(served, "kv/first/1")] == [False, True, False]


def test_a_revert_leaves_alone_and_lists_what_the_history_does_not_prove(served, prefix):
    served.put(f"/v1/history/kv?prefix={prefix}short&keep=1h&versions=2", b"")
    served.put(f"/v1/history/kv?prefix={prefix}off&keep=off", b"")
    for name in ("short", "off", "purged", "counter", "touched", "same", "old"):
        served.put(f"/v1/kv/{prefix}{name}", b"1")
    to = mark(served)
    for name in ("short", "short", "short", "off", "purged"):
        served.put(f"/v1/kv/{prefix}{name}", b"2")
    served.put(f"/v1/kv/{prefix}same", b"1")
    served.call("DELETE", f"/v1/history/kv/{prefix}purged")
    served.call("POST", f"/v1/kv/{prefix}counter?add=1")
    served.call("POST", f"/v1/kv/{prefix}fresh?add=1")
    expires = served.call("POST", f"/v1/kv/{prefix}touched?ttl=1h").headers["kv-expires"]
    served.call("DELETE", f"/v1/kv/{prefix}touched")
    assert revert_all(served, f"kv?prefix={prefix}&to={to}") == {
        **dict.fromkeys(("short", "off"), "not-reached"),
        **dict.fromkeys(("counter", "fresh"), "incremented"),
        "purged": "purged",
        "touched": "restore",
    }
    assert {served.get(f"/v1/kv/{prefix}{name}").body for name in ("short", "off", "purged", "counter")} == {
        b"2"
    }
    assert post(served, f"kv?prefix={prefix}&to={to}").json()["is_partly_covered"]
    assert not post(served, f"kv?prefix={prefix}s&to={to}").json()["is_partly_covered"]
    assert served.get(f"/v1/kv/{prefix}touched").headers["kv-expires"] == expires


def test_a_time_before_the_policy_is_refused_with_the_earliest_one(served, prefix):
    refused = post(served, f"kv?prefix={prefix}&to=1d")
    earliest = refused.json()["detail"].rpartition(" ")[2]
    assert refused.problem == "no-history"
    assert post(served, f"kv?prefix={prefix}&to={earliest}").status == 200


def test_a_key_without_a_row_or_a_version_cannot_be_reverted(served, prefix):
    assert post(served, f"kv/{prefix}a?to={mark(served)}").problem == "unknown-version"


def test_an_expired_version_is_skipped_and_needs_a_ttl(served, prefix, monkeypatch):
    dot = served.put(f"/v1/kv/{prefix}a?ttl=1m", b"1").headers["kv-dot"]
    to = mark(served)
    served.put(f"/v1/kv/{prefix}a", b"2")
    later_ms = served.node.now().wall_ms + 120_000
    monkeypatch.setattr("kvgossip.service.caller.Caller.wall_ms", lambda _: later_ms)
    assert revert_all(served, f"kv?prefix={prefix}&to={to}") == {"a": "expired"}
    assert post(served, f"kv/{prefix}a?to={dot}").problem == "version-expired"
    assert post(served, f"kv/{prefix}a?to={dot}&ttl=1h").json()["keys"][0]["action"] == "restore"
    assert served.get(f"/v1/kv/{prefix}a").headers["kv-expires"] == str(later_ms + 3_600_000)


def test_an_mv_key_gets_all_its_siblings_back(served, prefix):
    for body in (b"1", b"2"):
        served.put(f"/v1/mv/{prefix}a", body)
    to = mark(served)
    served.put(f"/v1/mv/{prefix}a", b"3", Kv_Context=served.get(f"/v1/mv/{prefix}a").headers["kv-context"])
    served.put(f"/v1/mv/{prefix}b", b"4")
    assert revert_all(served, f"mv?prefix={prefix}&to={to}") == {"a": "restore", "b": "delete"}
    assert sorted(b64decode(one["value"]) for one in served.get(f"/v1/mv/{prefix}a").json()) == [b"1", b"2"]


def test_a_write_during_a_revert_stays(served, prefix, monkeypatch):
    served.put(f"/v1/kv/{prefix}a", b"1")
    to = mark(served)
    served.put(f"/v1/kv/{prefix}a", b"2")
    write_each = revert.operations.write_each

    async def racing(caller, writes):
        await caller.node.delete(writes[0].key)
        return await write_each(caller, writes)

    monkeypatch.setattr(revert.operations, "write_each", racing)
    assert revert_all(served, f"kv?prefix={prefix}&to={to}") == {"a": "changed"}


def test_on_a_full_disk_each_kind_of_delete_says_that_it_is_unrecorded(served, prefix, monkeypatch):
    for name in "abc":
        served.put(f"/v1/kv/{prefix}{name}", b"1")
    monkeypatch.setattr(served.node.replica._machines.store, "why_full", "no room")
    assert served.call("DELETE", f"/v1/kv/{prefix}a").headers["kv-unrecorded"] == "true"
    line = json.dumps({"op": "delete", "key": f"{prefix}b"}).encode()
    assert served.call("POST", "/v1/batch", line).json()["unrecorded"] is True
    assert served.call("DELETE", f"/v1/kv?prefix={prefix}").json() == {
        "deleted": 1,
        "kept": 0,
        "unrecorded": 1,
    }


def test_history_has_the_permissions_of_its_keys_and_names_accounts():
    log = StringIO()
    with serving(trusting_node(log_to=log)) as served:
        for name in "ab":
            ask(served, "operate", "PUT", f"/v1/history/kv?prefix={name}/&keep=1h")
            ask(served, "write", "PUT", f"/v1/kv/{name}/1", b"secret")
        ask(served, "write", "POST", "/v1/batch", b'{"key": "a/1", "value": "2"}')
        ask(served, "write", "DELETE", "/v1/kv?prefix=a/")
        shown = ask(served, "read a/", "GET", "/v1/history/kv?prefix=").json()["versions"]
        assert [one["key"] for one in shown] == ["a/1"] * 3
        assert len({one["account"] for one in shown} - {None}) == 1
        assert all(one["account"] for one in shown)
        assert [one["prefix"] for one in ask(served, "read a/", "GET", "/v1/history").json()["policies"]] == [
            "a/"
        ]
        for rights, method, target in (
            ("read a/", "GET", "/v1/history/kv/b/1"),
            ("operate", "GET", "/v1/history/kv/a/1"),
            ("read", "POST", "/v1/revert/kv/a/1?to=1s&dry-run"),
            ("write a/", "POST", "/v1/revert/kv?prefix=&to=1s"),
            ("write", "DELETE", "/v1/history/kv/a/1"),
        ):
            assert ask(served, rights, method, target).problem == "missing-right"
        assert ask(served, "write a/", "POST", f"/v1/revert/kv/a/1?to={shown[1]['version']}").status == 200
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
        assert [one.get("value") for one in versions(port.http, "kv/a")] == [None, "2", None, "2x", "2", "1"]


@pytest.mark.long
def test_a_revert_first_fetches_what_a_reachable_member_has(monkeypatch):
    with serving(memory_node("n1", tuning=QUICK)) as one, joined(one) as two:
        one.put("/v1/history/kv?prefix=&keep=1h", b"")
        until(lambda: two.node.replica.history_policies.prefixes != Policies().prefixes)
        monkeypatch.setattr(
            "kvgossip.node.replication.disseminator.Spreading.handle_written", lambda *_: None
        )
        two.put("/v1/kv/a", b"1")
        to = mark(two)
        two.call("DELETE", "/v1/kv/a")
        page = post(one, f"kv?prefix=&to={to}").json()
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
        ("9999-12-31T23:59:59-01:00", STAMP_MS_MAX),
        ("", None),
    ],
)
def test_times(text, expected):
    assert parse_time_ms(text, 100_000) == expected
