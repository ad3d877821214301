"""``watch`` over HTTP: server-sent events, JSON lines, and a client that waits."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from urllib.parse import quote

import pytest

from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.ids import Kind, ReplicaId, make_key
from kvgossip.model.tokens.watch_token import WatchToken, encode_token
from kvgossip.node.watches.cursor import Target
from kvgossip.runtime import watch_feed as key_feed
from tests.api.server import TIMEOUT_S, Served, memory_node, serving
from tests.faults.calls import until


class Events:
    """The events of one stream, as they come."""

    def __init__(self, answer):
        self.answer, self.token = answer, None

    def next(self):
        while line := self.answer.readline():
            if line.startswith(b"id:"):
                self.token = line[3:].strip().decode()
            elif line.startswith((b"data: ", b"{")):
                event = json.loads(line.removeprefix(b"data: "))
                self.token = event.get("token", self.token)
                return event
        return None

    def until(self, kind):
        """All events up to the first one of a kind."""
        found = [self.next()]
        while found[-1]["event"] != kind:
            found.append(self.next())
        return found


@contextmanager
def following(served: Served, target: str, **headers: str) -> Iterator[Events]:
    connection = HTTPConnection("127.0.0.1", served.port, timeout=TIMEOUT_S)
    try:
        connection.request("GET", target, headers={name.replace("_", "-"): headers[name] for name in headers})
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        yield Events(answer)
        answer.close()
    finally:
        connection.close()


def names(events):
    return [(event["event"], event.get("key")) for event in events]


@pytest.mark.parametrize("accept", ["*/*", "text/event-stream"])
def test_a_stream_shows_what_is_there_and_then_each_change(served, accept):
    folder = f"{accept[:4]}/"
    path = f"/v1/kv/{quote(folder)}"
    served.put(f"{path}a", b"1")
    served.put(f"{path}b", b"\xff")
    with following(served, f"/v1/kv?watch&prefix={quote(folder)}", Accept=accept) as events:
        before = events.until("present")
        assert names(before) == [("put", f"{folder}a"), ("put", f"{folder}b"), ("present", None)]
        assert (before[0]["value"], before[1]["value_base64"]) == ("1", "/w==")
        written = served.put(f"{path}a", b"2")
        change = events.next()
        assert (change["value"], change["etag"]) == ("2", written.headers["etag"])
        assert change["stamp"] == written.headers["kv-stamp"]
        served.call("DELETE", f"{path}b")
        assert names([events.next()]) == [("delete", f"{folder}b")]
        token = events.token
    served.put(f"{path}c", b"3")
    assert token
    with following(
        served, f"/v1/kv?watch&prefix={quote(folder)}", Accept=accept, Last_Event_ID=token
    ) as events:
        assert names(events.until("present")) == [("put", f"{folder}c"), ("present", None)]


def test_names_alone_and_one_key(served):
    served.put("/v1/kv/one", b"1")
    served.put("/v1/kv/one/more", b"1")
    with following(served, "/v1/kv/one?watch&keys") as events:
        shown, _ = events.until("present")
        assert shown.keys() == {"event", "key", "etag", "stamp", "token"}
        served.put("/v1/kv/one/more", b"2")
        served.put("/v1/kv/one", b"2")
        assert names([events.next()]) == [("put", "one")]


def test_siblings_are_a_conflict(served):
    served.put("/v1/mv/m", b"1")
    with following(served, "/v1/mv/m?watch") as events:
        events.until("present")
        served.put("/v1/mv/m", b"2")
        conflict = events.next()
        assert (conflict["event"], [value["value"] for value in conflict["values"]]) == (
            "conflict",
            ["1", "2"],
        )
        served.call("DELETE", "/v1/mv/m", headers={"Kv-Context": conflict["context"]})
        assert events.next()["event"] == "delete"


def test_a_value_that_expires_is_told(served):
    with following(served, "/v1/kv/session?watch") as events:
        events.until("present")
        served.put("/v1/kv/session?ttl=0.2", b"1")
        assert names([events.next(), events.next()]) == [("put", "session"), ("expire", "session")]


def test_a_client_that_waits_gets_one_document(served):
    served.put("/v1/kv/wait/a", b"1")
    first = served.get("/v1/kv?watch&prefix=wait/&wait=5").json()
    assert names(first["events"]) == [("put", "wait/a")]
    assert first["present"]
    token = quote(first["token"])
    nothing = served.get(f"/v1/kv?watch&prefix=wait/&wait=0&token={token}").json()
    assert (nothing["events"], nothing["present"]) == ([], True)
    served.put("/v1/kv/wait/b", b"1")
    new = served.get(f"/v1/kv?watch&prefix=wait/&wait=5&token={token}").json()
    assert names(new["events"]) == [("put", "wait/b")]


def test_only_what_is_new_is_shown_if_that_is_asked_for(served):
    for name, query in {"a": "", "b": "", "c": "?ttl=0.1"}.items():
        served.put(f"/v1/kv/new/{name}{query}", b"1")
    until(lambda: served.get("/v1/kv/new/c").status == 404, "one has expired")
    with following(served, "/v1/kv?watch&prefix=new/&only-new") as events:
        assert names([events.next()]) == [("present", None)]
        token = events.token
        served.put("/v1/kv/new/a", b"2")
        served.call("DELETE", "/v1/kv/new/b")
        assert names([events.next(), events.next()]) == [("put", "new/a"), ("delete", "new/b")]
    with following(served, f"/v1/kv?watch&prefix=new/&only-new&token={quote(token)}") as events:
        shown = names(events.until("present"))
        assert {*shown} >= {("put", "new/a"), ("delete", "new/b")}, "with a token, nothing is left out"


def test_a_client_that_waits_can_leave_out_what_is_there(served):
    served.put("/v1/kv/later/a", b"1")
    target = "/v1/kv?watch&prefix=later/&only-new"
    now = served.get(f"{target}&wait=0").json()
    assert (now["events"], now["present"]) == ([], True)
    served.put("/v1/kv/later/b", b"1")
    new = served.get(f"{target}&wait=5&token={quote(now['token'])}").json()
    assert names(new["events"]) == [("put", "later/b")]


def test_a_client_that_waits_for_moments_begins_anew_when_a_write_is_lost(served, monkeypatch):
    monkeypatch.setattr(key_feed, "CATCH_UP_S_MAX", 0.5)
    served.put("/v1/kv/lost/a", b"1")
    lost = NodeClock({ReplicaId(77): ((1, 1),)})  # of a node that nobody reaches any more
    scope = Target((make_key(Kind.KV, b"lost/"),)).scope
    seen = WatchToken(scope, served.node.replica.clock.join(lost), wall_ms=int(time.time() * 1_000))
    token = quote(encode_token(served.node.secret, seen, served.node.replica.frontier))
    target = f"/v1/kv?watch&prefix=lost/&wait=0.1&token={token}"
    first = served.get(target).json()
    assert (first["events"], first["present"]) == ([], False)
    found = []
    until(lambda: found.extend(served.get(target).json()["events"]) or found, "it begins anew")
    assert names(found) == [("reset", None), ("put", "lost/a")]


@pytest.mark.long
def test_a_large_answer_to_a_client_that_waits_comes_in_pieces(served):
    for number in range(10):
        served.put(f"/v1/kv/large/{number}", b"v" * (1 << 20))
    found, token = {}, ""
    while True:
        part = served.get(f"/v1/kv?watch&prefix=large/&wait=0&token={quote(token)}").json()
        found |= {event["key"]: event["size"] for event in part["events"]}
        token = part["token"]
        if part["present"]:
            break
    assert found == {f"large/{number}": 1 << 20 for number in range(10)}


@pytest.mark.parametrize(
    ("target", "problem", "detail"),
    [
        ("/v1/kv?watch&token=abc", "bad-token", "without a token"),
        ("/v1/kv?watch&token=%C3%BC", "bad-token", "back unchanged"),
        ("/v1/kv?watch&wait=1000", "bad-parameter", "from 0 to 300"),
        ("/v1/kv?watch&wait=-1", "bad-parameter", "from 0 to 300"),
        ("/v1/kv?watch&limit=3", "bad-parameter", "limit applies only to listings"),
        ("/v1/kv?wait=3", "bad-parameter", "send watch&wait=3"),
        ("/v1/kv/a?wait=3", "bad-parameter", "send watch&wait=3"),
        ("/v1/kv?only-new", "bad-parameter", "send watch&only-new"),
        ("/v1/kv/a?keys", "unknown-parameter", "queries all keys with that prefix"),
    ],
)
def test_what_makes_no_sense_is_refused(served, target, problem, detail):
    answer = served.get(target)
    assert (answer.status, answer.problem) == (400, problem)
    assert detail in str(answer.json()["detail"])


def test_a_token_of_another_watch_begins_anew_and_says_so(served):
    served.put("/v1/kv/reset/a", b"1")
    token = str(served.get("/v1/kv?watch&prefix=reset/&wait=0").json()["token"])
    with following(served, f"/v1/kv?watch&prefix=reset&token={quote(token)}") as events:
        assert names(events.until("present")) == [("reset", None), ("put", "reset/a"), ("present", None)]


def test_an_event_source_with_a_token_of_another_cluster_begins_anew(served):
    served.put("/v1/kv/foreign/a", b"1")
    headers = {"Last_Event_ID": "abc", "Accept": "text/event-stream"}
    with following(served, "/v1/kv?watch&prefix=foreign/", **headers) as events:
        assert names(events.until("present")) == [("reset", None), ("put", "foreign/a"), ("present", None)]


def test_too_many_watches_are_refused_and_others_go_on(served, monkeypatch):
    connections = served.api._connections
    until(lambda: not connections._watching, "those of other tests are gone")
    monkeypatch.setattr(connections, "watches_max", 1)
    with following(served, "/v1/kv?watch&prefix=many/") as events:
        events.until("present")
        refused = served.get("/v1/kv?watch&prefix=many/")
        assert (refused.status, refused.problem) == (503, "too-many-watches")
        refused = served.call("GET", "/v1/kv?watch", headers={"Accept": "text/event-stream"})
        assert (refused.status, b"/problems/too-many-watches" in refused.body) == (200, True)
        assert served.put("/v1/kv/many/a", b"1").status in (201, 204)
        assert events.next()["key"] == "many/a"


@pytest.mark.parametrize("target", ["/v1/kv?watch", "/v1/kv/a?watch", "/v1/cluster/events"])
def test_an_event_source_comes_back_to_a_node_that_is_not_ready(served, monkeypatch, target):
    monkeypatch.setattr(served.node, "_is_stopping", True)
    assert (served.get(target).status, served.get(target).problem) == (503, "not-ready")
    answer = served.call("GET", target, headers={"Accept": "text/event-stream"})
    assert (answer.status, answer.headers["content-type"]) == (200, "text/event-stream")
    assert answer.headers["connection"] == "close"
    retry, end, rest = answer.body.decode().split("\n\n")
    assert (retry, rest) == ("retry: 1000", "")
    name, data = end.splitlines()
    assert name == "event: end"
    assert json.loads(data.removeprefix("data: "))["problem"]["type"] == "/problems/not-ready"


def test_a_node_that_stops_says_so_and_the_client_goes_on_elsewhere(short_or_long):
    with serving(memory_node()) as served:
        served.put("/v1/kv/a", b"1")
        with following(served, "/v1/kv?watch") as events:
            events.until("present")
            served.loop.call_soon_threadsafe(served.node.key_feed.close)
            end = events.next()
            assert (end["event"], end["reason"], end["token"]) == ("end", "stopping", events.token)
            assert events.next() is None


def test_a_client_that_goes_away_leaves_nothing(served):
    with following(served, "/v1/kv?watch&prefix=gone/") as events:
        events.until("present")
        assert served.node.key_feed.count >= 1
    until(lambda: not served.node.key_feed.count, "the watch has ended")


def test_a_watch_resumes_with_its_token_after_a_thousand_writers():
    with serving(memory_node("n1")) as served:
        staging = served.node.replica._staging
        writers = NodeClock({ReplicaId((1 << 63) + number): ((1, 1),) for number in range(1_000)})
        staging.committed_clock = staging.committed_clock.join(writers)
        token = served.get("/v1/kv?watch&wait=0").json()["token"]
        assert len(token) < 200
        assert served.get(f"/v1/kv?watch&wait=0&token={token}").json()["events"] == []
