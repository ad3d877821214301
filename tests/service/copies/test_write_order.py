"""Of two majority writes in sequence the later wins, even at a node that lags and whose clock is slow."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from kvgossip.api.fast_path import FastPath
from kvgossip.model.causality.hlc import LOGICAL_BITS
from kvgossip.model.ids import Kind, make_collection_key, make_element_key
from kvgossip.wire import messages
from tests.service.copies.cluster import empty_cluster
from tests.suites import cases
from tests.waiting import until

MAJORITY = "copies=majority&max-wait=60"
UPDATES = (messages.RumorPush, messages.RumorIds, messages.ExchangeOpen, messages.ExchangeOpened)
POLLS = (messages.HandoverAsk, messages.RowAsk)
SKEW_MS = 600_000
"""Longer than any test, and than the drift that a node adopts from its peers."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with empty_cluster(tmp_path_factory.mktemp("order")) as started:
        started.start_three()
        yield started


@contextmanager
def missed_by_own(cluster):
    """Let ``a`` stamp its writes ahead of the others, and keep them from ``own`` until the test ends."""
    cluster.inboxes["own"].holds = lambda message: isinstance(message, UPDATES)
    hlc = cluster.inspect("a", lambda node: node.replica.group_commit.hlc)
    correct = type(hlc).next

    def fast(self, now, above=0):
        return correct(self, now, above=above) + ((self is hlc) * SKEW_MS << LOGICAL_BITS)

    try:
        with patch.object(type(hlc), "next", fast):
            yield
    finally:
        cluster.release()


def send(cluster, node, request, headers=None):
    method, target, *body = request.split(" ", 2)
    separator = "&" if "?" in target else "?"
    return cluster.call(node, method, target + separator + MAJORITY, *body, headers=headers)


@cases(
    ("earlier", "later", "read", "expected"),
    [
        (["PUT /v1/kv/fast old"], "PUT /v1/kv/fast new", "/v1/kv/fast", b"new"),
        (["PUT /v1/kv/gone old", "DELETE /v1/kv/gone"], "PUT /v1/kv/gone new", "/v1/kv/gone", b"new"),
        (["POST /v1/kv/counter?add=5"], "PUT /v1/kv/counter 1", "/v1/kv/counter", b"1"),
        (["PUT /v1/map/put?field=f old"], "PUT /v1/map/put?field=f new", "/v1/map/put?field=f", b"new"),
        (
            ["PUT /v1/map/patch?field=f old"],
            'PATCH /v1/map/patch {"f": 1, "g": 2}',
            "/v1/map/patch?field=f",
            b"1",
        ),
        (
            ["PUT /v1/map/mixed?field=f old"],
            'PATCH /v1/map/mixed {"f": 1, "g": null}',
            "/v1/map/mixed?field=f",
            b"1",
        ),
    ],
    ids=["fast-path", "after-delete", "after-increment", "field", "patch", "patch-with-removal"],
    quick=2,
)
def test_the_later_write_wins(cluster, earlier, later, read, expected):
    with missed_by_own(cluster):
        assert all(send(cluster, "a", request).status < 300 for request in earlier)
        written = send(cluster, "own", later)
        assert written.status < 300, written
    stored = send(cluster, "b", f"GET {read}")
    assert stored.body == expected
    assert written.headers.get("etag") in (None, stored.headers["etag"])


def test_the_later_write_wins_without_the_fast_path(cluster):
    with missed_by_own(cluster), patch.object(FastPath, "_begin_write", return_value=False):
        send(cluster, "a", "PUT /v1/kv/routed old")
        written = send(cluster, "own", "PUT /v1/kv/routed new")
    stored = send(cluster, "b", "GET /v1/kv/routed")
    assert (stored.body, stored.headers["etag"]) == (b"new", written.headers["etag"])


def test_the_later_write_of_an_embedded_node_wins(cluster):
    with missed_by_own(cluster):
        send(cluster, "a", "PUT /v1/kv/embedded old")
        cluster.run(cluster.embedded["own"].with_replicas("majority", max_wait=60).set("embedded", "new"))
    assert send(cluster, "b", "GET /v1/kv/embedded").body == b"new"


@pytest.mark.parametrize("target", ["/v1/map/leased?field=f", "/v1/set/leased?member=m"])
def test_an_earlier_element_does_not_outlive_the_ttl_of_the_later_one(cluster, target):
    cluster.inboxes["own"].holds = lambda message: isinstance(message, UPDATES)
    try:
        assert send(cluster, "a", f"PUT {target}").status < 300
        assert send(cluster, "own", f"PUT {target}&ttl=3600").status < 300
    finally:
        cluster.release()
    assert send(cluster, "own", f"GET {target}").status < 300
    kind, name = (Kind.MAP, b"f") if "map" in target else (Kind.SET, b"m")
    key = make_element_key(make_collection_key(kind, b"leased"), name)
    siblings = cluster.inspect("own", lambda node: node.replica.rows.get(key)).siblings
    assert [bool(sibling.value.expires_ms) for sibling in siblings] == [True]


@pytest.mark.parametrize("target", ["/v1/kv/calm", "/v1/map/calm?field=f", "/v1/set/calm?member=m"])
def test_a_put_without_a_conflict_asks_no_peer_for_its_state(cluster, target):
    body = "" if "set" in target else " value"
    assert (
        cluster.call("a", "PUT", f"{target}{'&' if '?' in target else '?'}copies=all&max-wait=60").status
        < 300
    )
    node = cluster.servers["own"].node
    with patch.object(node, "catch_up_with", wraps=node.catch_up_with) as catch_up:
        for _ in range(2):
            assert send(cluster, "own", f"PUT {target}{body}").status < 300
    assert not catch_up.called


def test_a_put_whose_conflict_cannot_be_settled_is_no_success(cluster):
    node = cluster.servers["own"].node
    catch_up = node.catch_up_with

    def without_time(goal, *, wait_ms, keys):
        return catch_up(goal, wait_ms=0, keys=keys)

    with missed_by_own(cluster), patch.object(node, "catch_up_with", without_time):
        send(cluster, "a", "PUT /v1/kv/unsettled old")
        written = send(cluster, "own", "PUT /v1/kv/unsettled new")
    assert (written.status, written.json()["stored"]) == (503, True)
    assert "may still win" in written.json()["detail"]


def test_a_put_is_not_repeated_after_its_caller_has_given_up(cluster):
    with missed_by_own(cluster):
        send(cluster, "a", "PUT /v1/kv/abandoned old")
        for name in ("a", "b"):
            cluster.inboxes[name].holds = lambda message: isinstance(message, POLLS)
        put = cluster.embedded["own"].with_replicas("majority", max_wait=60).set("abandoned", "new")
        call = asyncio.run_coroutine_threadsafe(put, cluster.loop)
        until(lambda: cluster.inboxes["a"].held, "the PUT catches up")
        call.cancel()
    assert send(cluster, "own", "GET /v1/kv/abandoned").body == b"old"
