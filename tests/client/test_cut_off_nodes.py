"""A follower leaves a node that is cut off from the majority, and reads on while it searches."""

import json
import socket
import time
from contextlib import closing
from dataclasses import replace
from urllib.request import urlopen

import pytest

from kvgossip import Client
from kvgossip.client.entry import Entry
from kvgossip.client.following import node_health, node_search
from kvgossip.client.following.change_tracker import ChangeTracker
from kvgossip.client.following.live_mapping import LiveMapping
from kvgossip.client.following.node_health import TOKEN_UNKNOWN
from kvgossip.client.following.node_search import NodeSearch
from kvgossip.client.following.subscription import ReconnectPolicy, StreamSource
from kvgossip.client.http.failover import NodeOrder
from kvgossip.model.health import Finding, HealthProblem
from kvgossip.replica.membership.swim.membership import Membership
from kvgossip.replica.watches.resume import RESET_TOKEN_UNKNOWN
from kvgossip.tools.remote.client import Client as CommandClient
from kvgossip.tools.watch.event_stream import follow
from tests.api.server import url_of
from tests.client.blocking_adapter import values_of
from tests.client.probe_responses import (
    BEHIND,
    CONNECTED,
    CURRENT,
    HEALTHY,
    UNKNOWN,
    URLS,
    members,
    reply,
    run,
)
from tests.lab.partition.nodes import running_cluster
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.usefixtures("findings")
ISOLATED = Finding(HealthProblem.ISOLATED, "")
WARNING = "is cut off from the majority (isolated)"


@pytest.fixture
def partition():
    """A client of a node with ``web/a``, a client of the majority, and a function that cuts the first off."""
    with running_cluster(3, allow_faults=True) as cluster:
        minority, majority, _ = cluster.nodes
        until(lambda: minority.call("PUT", "/v1/kv/web/a?ttl=1h&copies=3", b"1").status in (201, 204))

        def cut():
            assert minority.call("POST", "/v1/faults", b'{"block": ["n2", "n3"]}').status < 300

        with closing(Client(url_of(minority))) as here, closing(Client(url_of(majority))) as there:
            yield minority, majority, here, there, cut
        minority.call("DELETE", "/v1/faults")  # or the nodes wait to hand over their writes


def tracker_of(mapping):
    return getattr(mapping, "inner", mapping)._tracker


def test_a_silent_node_stays_ready_and_says_that_it_is_cut_off(server, monkeypatch):
    assert "kv-cut-off" not in server.get("/readyz").headers
    monkeypatch.setattr(Membership, "hears_no_peer", lambda *_: True)
    response = server.get("/readyz")
    assert (response.status, response.body, response.headers["kv-cut-off"]) == (200, b"ok\n", "isolated")


def test_a_stream_reports_a_partition_once_and_not_where_released_clients_look(server, findings):
    with urlopen(f"{url_of(server)}/v1/kv?watch&prefix=once/", timeout=DEADLINE_S) as lines:
        events = map(json.loads, lines)
        assert "cut_off" not in next(events)
        findings[server] = ISOLATED
        mark = next(events)
        assert (mark["cut_off"], mark.get("health")) == (["isolated"], None)
        headers = server.get("/v1/kv?watch&wait=0").headers
        assert (headers["kv-health"], headers["kv-cut-off"]) == ("ok", "isolated")
        assert server.node.key_feed.health._report_due_s == float("inf")
        findings[server] = None
        assert "cut_off" not in next(events)


@pytest.mark.slow
def test_a_follower_warns_once_while_all_nodes_are_cut_off_and_then_moves(connect, pair, findings, caplog):
    first, second = pair
    with connect(f"{url_of(first)},{url_of(second)}").follow("both/") as flags:
        findings[second] = ISOLATED
        findings[first] = ISOLATED
        until(lambda: WARNING in caplog.text)
        assert tracker_of(flags).source.url == url_of(first)
        findings[second] = None
        until(lambda: tracker_of(flags).source.url == url_of(second) and not first.node.key_feed.count)
    assert caplog.text.count(WARNING) == 1


def test_a_follower_of_one_node_warns(connect, server, findings, caplog):
    with connect(url_of(server)).follow("none/"):
        findings[server] = ISOLATED
        until(lambda: WARNING in caplog.text)


def test_events_arrive_while_a_probe_is_unanswered(connect, server, findings):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(DEADLINE_S)
        kv = connect(f"{url_of(server)},http://127.0.0.1:{silent.getsockname()[1]}", timeout=3_600)
        with kv.follow("silent/") as flags:
            findings[server] = ISOLATED
            with silent.accept()[0] as probe:
                assert probe.recv(4_096).startswith(b"GET /v1/kv?")
                server.call("PUT", f"/v1/kv/silent/{id(kv)}", b"1")
                until(lambda: str(id(kv)) in values_of(flags))
                probe.setblocking(False)
                with pytest.raises(BlockingIOError):  # the client is still waiting
                    probe.recv(1)


def test_a_command_loads_no_keys_from_a_cut_off_node_if_another_responds(pair, findings, monkeypatch):
    monkeypatch.setattr(node_search, "HEAD_START_S", DEADLINE_S)
    first, second = pair
    findings[first] = ISOLATED
    client = CommandClient(f"{url_of(first)},{url_of(second)}")
    with closing(follow(client, "/v1/kv?watch", is_copied=True)) as events:
        assert next(events)["url"].redacted == url_of(second)


@pytest.mark.slow
def test_renewals_and_expiries_behind_the_partition_do_not_hold_a_follower(connect, partition, findings):
    minority, majority, here, there, cut = partition
    assert minority.call("PUT", "/v1/kv/web/b?ttl=1h&copies=3", b"1").status < 300
    with connect(f"{url_of(minority)},{url_of(majority)}").follow("web/") as services:
        cut()
        here.touch("web/a", 7_200)
        here.set("other", "1")
        here.touch("web/b", 0.05)
        until(lambda: "b" not in values_of(services), "it expires behind the partition")
        there.touch("web/b", 7_200)
        there.set("web/c", "1")
        findings[minority] = ISOLATED
        until(lambda: sorted(values_of(services)) == ["a", "b", "c"])


@pytest.mark.slow
def test_a_follower_that_started_behind_the_partition_moves_to_the_same_keys(connect, partition, findings):
    minority, majority, here, there, cut = partition
    cut()
    here.set("other", "1")
    there.touch("web/a", 7_200)
    with connect(f"{url_of(minority)},{url_of(majority)}").follow("web/") as services:
        here.touch("web/a", 0.05)
        until(lambda: not values_of(services), "it expires behind the partition")
        findings[minority] = ISOLATED
        until(lambda: services.get("a"))
        there.set("web/b", "1")
        until(lambda: sorted(values_of(services)) == ["a", "b"])


@pytest.mark.slow
def test_a_command_that_started_behind_the_partition_moves_too(partition, findings):
    minority, majority, here, there, cut = partition
    cut()
    here.set("other", "1")
    client = CommandClient(f"{url_of(minority)},{url_of(majority)}")
    with closing(follow(client, "/v1/kv?watch&prefix=web/")) as stream:
        events = ((event["event"], event.get("key")) for event in stream if event["event"] != "mark")
        assert [next(events), next(events)] == [("put", "web/a"), ("present", None)]
        here.touch("web/a", 0.05)
        assert next(events) == ("expire", "web/a")
        findings[minority] = ISOLATED
        assert next(events) == ("put", "web/a")
        there.set("web/b", "1")
        assert ("put", "web/b") in events


@pytest.mark.slow
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_a_first_list_with_a_write_that_the_majority_lacks_holds_a_follower(
    partition, findings, caplog, method
):
    minority, majority, _, _, cut = partition
    cut()
    assert minority.call(method, "/v1/kv/web/a", b"").status == 204
    with Client(f"{url_of(minority)},{url_of(majority)}") as kv, kv.follow("web/") as services:
        findings[minority] = ISOLATED
        until(lambda: WARNING in caplog.text)
        assert tracker_of(services).source.url == url_of(minority)
        assert not services.get("a")


@pytest.mark.slow
def test_the_member_list_of_a_real_node_shows_whether_it_is_cut_off(partition):
    _, _, here, there, cut = partition

    def seems_cut_off(client):
        order = client._pool.node_order
        return client._pool.run_attempts(node_health._seems_cut_off(order, order.first, DEADLINE_S))

    cut()
    until(lambda: seems_cut_off(here) and not seems_cut_off(there))


# -- renewals, of which a follower hears nothing


def test_a_renewed_key_survives_a_reconnect_and_a_restart(kv, server, tmp_path):
    saved = tmp_path / "services.json"
    kv.set("renewed/a", "1", ttl=3_600)
    kv.touch("renewed/a", 7_200)
    changes = []
    with kv.follow("renewed/", cache_file=saved, on_change=lambda *change: changes.append(change)) as keys:
        mapping = getattr(keys, "inner", keys)
        mapping._entries["a"] = replace(
            mapping._entries["a"], expires_ms=time.time() * 1_000 - 1
        )  # as it was sent
        policy = ReconnectPolicy(NodeOrder(URLS))
        policy.on_connected()
        mapping._on_interrupted(policy, None)
        assert changes == [("a", "1")]
        mapping._remove_expired()  # as after a failure to reconnect
        assert changes == [("a", "1"), ("a", None)]
        mapping._has_unsaved = True
    with kv.follow("renewed/", cache_file=saved) as keys:
        until(lambda: values_of(keys) == {"a": "1"}, "the key that expired by the local clock is back")


def test_a_key_that_has_outlived_its_ttl_stays_during_an_outage():
    mapping, now_ms = LiveMapping("", json=False, on_change=None, cache_file=None), int(time.time() * 1_000)
    for key, expires_ms in (("renewed", now_ms - 3_600_000), ("expired", now_ms - 1), ("live", 2 * now_ms)):
        item = {"value": "v", "type": "text/plain", "etag": "1", "expires_ms": expires_ms}
        mapping._apply_change(key, Entry.of_json(key, item))
    mapping._confirmed_at_wall_s = now_ms / 1_000 - 10
    mapping._remove_expired()
    assert set(mapping) == {"renewed", "live"}


# -- which node is better


def listing(*events, is_complete=True):
    return reply({"events": events, "present": is_complete, "token": "theirs"})


A = {"event": "put", "key": "a", "etag": "1", "value": ""}
CANDIDATES = {
    "connected": ("mark", HEALTHY, CONNECTED),
    "hides-its-members": ("mark", HEALTHY, reply("", 403)),
    "cut-off": (None, reply(CURRENT, Kv_Health="ok", Kv_Cut_Off="no-majority")),
    "old-silent": (None, HEALTHY, members(("suspect", 3_500))),
    "about-to-notice": (None, HEALTHY, members(("alive", 3_200))),
    "probes-rarely": ("mark", HEALTHY, members(("alive", 4_500), ("suspect", 20_000), phi=0.4)),
    "old-minority": (None, HEALTHY, members(("alive", 1), ("down", None), ("down", None))),
    "lacks-renewals": ("change", BEHIND, HEALTHY, CONNECTED),
    "has-the-same-list": ("theirs", BEHIND, BEHIND, HEALTHY, CONNECTED, listing(A)),
    "has-another-version": (None, BEHIND, BEHIND, HEALTHY, CONNECTED, listing(A | {"etag": "0"})),
    "lacks-a-key": (None, BEHIND, BEHIND, HEALTHY, CONNECTED, listing()),
    "has-a-further-key": (None, BEHIND, BEHIND, HEALTHY, CONNECTED, listing(A, A | {"key": "b"})),
    "has-further-pages": (None, BEHIND, BEHIND, HEALTHY, CONNECTED, listing(A, is_complete=False)),
    "cannot-tell": (None, UNKNOWN, CONNECTED, reply("ok\n")),
    "has-passed-the-change": ("change", BEHIND, UNKNOWN, CONNECTED, reply("ok\n")),
}


def cut_off_tracker():
    tracker = ChangeTracker("")
    tracker.request()
    tracker.source = StreamSource("n1")
    tracker.handle_line(A)
    tracker.handle_line({"event": "present", "token": "change"})
    tracker.handle_line({"event": "mark", "token": "mark", "cut_off": ["isolated"]})
    return tracker


@pytest.mark.parametrize("candidate", CANDIDATES)
def test_only_a_connected_node_with_the_delivered_changes_is_better(candidate):
    assert TOKEN_UNKNOWN == RESET_TOKEN_UNKNOWN
    token, *responses = CANDIDATES[candidate]
    move = run(NodeSearch(cut_off_tracker(), NodeOrder(URLS))._find_move(URLS[1], 1), *responses)
    assert (move and move.token) == token


def test_a_delivered_write_holds_a_follower_but_a_repeated_one_does_not():
    tracker = cut_off_tracker()
    search = NodeSearch(tracker, NodeOrder(URLS))
    tracker.handle_line(A | {"token": "repeat"})
    assert run(search._find_move(URLS[1], 1), BEHIND, HEALTHY, CONNECTED).token == "change"
    tracker.handle_line(A | {"token": "write", "etag": "2"})
    assert run(search._find_move(URLS[1], 1), BEHIND) is None


def test_a_change_that_overtakes_a_probe_cancels_the_move():
    tracker, order = cut_off_tracker(), NodeOrder(URLS)
    search = NodeSearch(tracker, order)
    search.move = run(search._find_move(URLS[1], 1), HEALTHY, CONNECTED)
    tracker.handle_line({"event": "delete", "key": "a", "token": "later"})
    assert search.finish()
    assert (order.first, tracker.token) == (URLS[0], "later")
