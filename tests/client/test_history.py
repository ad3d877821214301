"""``kv.history``: the same results from both clients and from an embedded node."""

import asyncio
from datetime import datetime, timedelta
from uuid import uuid4

import pytest

from kvgossip import AsyncClient, Client, Conflict, InvalidArgument, Node, RejectedError, RevertedKey
from kvgossip.client import listings
from kvgossip.client.history import calls
from kvgossip.client.http.async_pool import AsyncConnection
from kvgossip.client.http.connection import Connection
from kvgossip.errors import EncodingError
from kvgossip.replica.history.recorder import HistoryRecorder
from kvgossip.service.history import revert, versions
from tests.client.blocking_adapter import BlockingAdapter
from tests.client.timestamps import moment
from tests.waiting import DEADLINE_S

LARGE = bytes(range(256)) * 40


@pytest.fixture(scope="module")
def embedded(loop):
    node = BlockingAdapter(Node(node="n1", peer_listen="127.0.0.1:0"), loop)
    with node:
        yield node


@pytest.fixture(params=["Client", "AsyncClient", "Node"])
def kv(request, server, loop):
    if request.param == "Node":
        yield request.getfixturevalue("embedded")
        return
    url = f"http://127.0.0.1:{server.port}"
    client = Client(url) if request.param == "Client" else BlockingAdapter(AsyncClient(url), loop)
    with client:
        yield client


@pytest.fixture
def p(kv):
    """A unique prefix for this test, with history enabled."""
    prefix = f"{uuid4().hex} ü+/"
    kv.history.enable(prefix, keep=timedelta(days=1))
    return prefix


def test_policies_are_set_listed_and_removed(kv, p):
    def matching_policies(history):
        return [(item.prefix, item.keep_ms, item.versions) for item in history.policies() if p in item.prefix]

    kv.history.enable(p, keep="2h", versions=5)
    kv.history.disable(p + "secrets/")
    kv.mv.history.enable(p, keep=60)
    assert matching_policies(kv.history) == [(p, 7_200_000, 5), (p + "secrets/", 0, 100)]
    assert matching_policies(kv.mv.history) == [(p, 60_000, 100)]
    kv.mv.history.disable(p)
    assert matching_policies(kv.mv.history) == []


def test_versions_have_their_values_whatever_the_size(kv, p):
    key = p + "a"
    kv.set(key, {"n": 1}, ttl=3_600)
    expires_ms, between = kv.get_entry(key).expires_ms, moment()
    kv.set(key, LARGE)
    kv.delete(key)
    deleted, large, first = found = kv.history.versions(key)
    assert [item.value for item in found] == [None, LARGE, {"n": 1}]
    assert [item.state for item in found] == ["current", "replaced", "replaced"]
    assert (deleted.is_deleted, deleted.parents, large.size) == (True, (large.id,), len(LARGE))
    assert (first.node, first.account, first.source, first.expires_ms) == ("n1", None, "write", expires_ms)
    assert first.time < between < large.time
    assert kv.history.versions(key, since=between) == [deleted, large]
    assert kv.history.versions(key, conflicts=True) == []
    assert [item.body for item in kv.history.versions(key, values=False)] == [None] * 3
    assert kv.history.get(key, first.id).value == {"n": 1}
    with pytest.raises(Conflict, match="is a delete"):
        kv.history.get(key, deleted)
    with pytest.raises(RejectedError, match="no version") as rejection:
        kv.history.get(key, "abcd-999999")
    assert (rejection.value.status, rejection.value.problem) == (404, "unknown-version")


def test_a_value_that_is_purged_during_a_listing_is_shown_as_purged(kv, p):
    for _ in range(2):
        kv.set(p + "a", LARGE)
    listing = kv.history.scan(p)
    assert next(listing).body == LARGE
    kv.history.purge(p + "a")
    assert [(item.is_purged, item.body) for item in listing] == [(True, None)]
    assert [item.is_purged for item in kv.history.versions(p + "a")] == [True, True]
    assert kv.get(p + "a") == LARGE


def test_later_pages_use_the_absolute_time_of_the_first(kv, p, monkeypatch):
    parsed_times = []

    def spy(text, wall_ms, parse=versions.parse_time_ms):
        parsed_times.append(text)
        return parse(text, wall_ms)

    for module in (versions, revert):
        monkeypatch.setattr(module, "parse_time_ms", spy)
    for module in (versions, revert):
        monkeypatch.setattr(module, "PAGE_TIME_LIMIT_S", 0)
    monkeypatch.setattr(listings, "PAGE_MAX", 1)
    for name in "abc":
        kv.set(p + name, name)
    moment()
    assert [item.value for item in kv.history.scan(p, since="1h")] == ["a", "b", "c"]
    assert (parsed_times[0], len(set(parsed_times[1:]))) == ("1h", 1)
    assert datetime.fromisoformat(parsed_times[1])
    parsed_times.clear()
    result = kv.history.revert_prefix(p, 0)
    assert (parsed_times[0], {datetime.fromisoformat(text) for text in parsed_times[1:]}) == (
        "0",
        {result.to},
    )


def test_a_key_is_reverted_to_a_version_or_a_time(kv, p):
    key = p + "a"
    kv.set(key, "<p>", type="text/html")
    before = moment()
    kv.set(key, "new")
    new, old = kv.history.versions(key)
    assert kv.history.revert(key, old, dry_run=True).keys == (RevertedKey(key, "restore", (old.id,)),)
    assert kv.get(key) == "new"
    assert kv.history.revert(key, before).to == before
    assert (kv.get(key), kv.get_entry(key).type) == ("<p>", "text/html")
    assert kv.history.revert(key, new.id, ttl=timedelta(hours=1)).is_complete
    assert (kv.get(key), bool(kv.get_entry(key).expires_ms)) == ("new", True)


def test_the_revert_of_a_prefix_reports_all_its_pages(kv, p, monkeypatch):
    monkeypatch.setattr(revert, "PAGE_TIME_LIMIT_S", 0)
    for name in ("deleted", "purged", "same"):
        kv.set(p + name, name)
    members = getattr(kv, "inner", kv).sets[p + "set"]
    if isinstance(kv, BlockingAdapter):
        kv._wait(members.add("x"))
    else:
        members.add("x")
    before = moment()
    kv.delete(p + "deleted")
    kv.set(p + "created", 1)
    kv.set(p + "purged", 2)
    kv.history.purge(p + "purged")
    result = kv.history.revert_prefix(p, before)
    assert {item.key: item.action for item in result.written} == {
        p + "created": "delete",
        p + "deleted": "restore",
    }
    assert [(item.key, item.action) for item in result.failed] == [(p + "purged", "purged")]
    assert (result.is_complete, result.not_covered) == (False, (("set", p + "set"),))
    assert dict(kv.items(p)) == {p + "deleted": "deleted", p + "purged": 2, p + "same": "same"}
    with pytest.raises(Conflict, match="earliest allowed time"):
        kv.history.revert_prefix(p, timedelta(hours=1))


def test_a_revert_removes_a_mistaken_ttl_and_names_other_types_from_later_pages(kv, p, monkeypatch):
    monkeypatch.setattr(revert, "PAGE_TIME_LIMIT_S", 0)
    kv.set(p + "db", "production")
    kv.mv.set(p + "doc", 1)
    before = moment()
    kv.touch(p + "db", ttl=3_600)
    kv.mv.delete(p + "doc")
    result = kv.history.revert_prefix(p, before)
    assert (result.is_complete, result.failed, result.not_reverted) == (False, (), (("mv", p + "doc"),))
    assert kv.get_entry(p + "db").expires_ms is None


def test_siblings_are_reverted_together(kv, p):
    kv.mv.history.enable(p, keep="1d")
    for value in ("milk", "eggs"):
        kv.mv.set(p + "cart", value)
    before = moment()
    kv.mv.delete(p + "cart")
    assert len(kv.mv.history.versions(p + "cart")[0].parents) == 2
    kv.mv.history.revert(p + "cart", before)
    assert sorted(kv.mv.get(p + "cart").values) == ["eggs", "milk"]
    with pytest.raises(InvalidArgument, match="siblings"):
        kv.mv.history.versions(p + "cart", conflicts=True)


def test_an_unrecorded_write_is_reported(kv, p, monkeypatch, caplog):
    def fail(*_, **__):
        raise EncodingError("a damaged record")

    for name in "abc":
        assert not kv.set(p + name, 1).is_unrecorded
    monkeypatch.setattr(HistoryRecorder, "_record_write", fail)
    assert kv.set(p + "d", 1).is_unrecorded
    assert kv.batch().delete(p + "a").run()[0].is_unrecorded
    kv.delete(p + "b")
    assert kv.delete_prefix(p) == 2
    assert [item.args for item in caplog.records if item.name == "kvgossip.client"] == [(1,), (2,)]


def test_arguments_that_would_widen_or_shift_a_revert_are_rejected():
    with pytest.raises(TypeError, match="prefix"):
        next(calls.revert_pages("kv", None, "10m", dry_run=False))
    with pytest.raises(TypeError, match=r"to .* datetime"):
        calls.revert("kv", "a", None, None, dry_run=False)
    with pytest.raises(ValueError, match="time zone"):
        calls.revert("kv", "a", datetime.fromisoformat("2026-12-26T10:04:11"), None, dry_run=False)


@pytest.mark.slow
def test_a_revert_may_synchronize_for_longer_than_the_timeout(connect, server, monkeypatch):
    timeout_s = 0.1

    async def synchronize(_):
        await asyncio.sleep(5 * timeout_s)  # a busy host can only make this longer
        return ["n2"]

    def without_timeout(open_connection):
        return lambda self, _, **options: open_connection(self, DEADLINE_S, **options)

    assert calls.REVERT_WAIT_S > revert.SYNC_TIMEOUT_S
    # Neither connecting nor the extended wait can expire, so only a revert that gets no extension times out.
    monkeypatch.setattr(calls, "REVERT_WAIT_S", DEADLINE_S)
    for connection in (Connection, AsyncConnection):
        monkeypatch.setattr(connection, "_connect", without_timeout(connection._connect))

    url = f"http://127.0.0.1:{server.port}"
    connect(url).history.enable("slow/", keep="1d")
    monkeypatch.setattr(revert, "synchronize", synchronize)
    assert connect(url, timeout=timeout_s).history.revert_prefix("slow/", moment()).unsynchronized == ("n2",)
