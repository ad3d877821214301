"""``Kv-Session``: read-your-writes and monotonic reads across nodes."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from http.cookiejar import CookieJar
from itertools import count
from json import loads
from urllib.request import HTTPCookieProcessor, Request, build_opener

import pytest

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import parse_dot
from kvgossip.model.gc.horizon import INITIAL_HORIZON
from kvgossip.model.tokens.session_token import decode_session
from kvgossip.replica.gc import coordinator
from tests.api.server import memory_node, serving, serving_cluster
from tests.waiting import DEADLINE_S, until


def session_of(response):
    return response.headers["kv-session"]


@pytest.fixture(scope="module")
def pair(request_path_mode):
    """Two nodes that know each other. They run no GC round, which would change the tokens."""
    with serving_cluster("ab", tuning=Tuning(frontier_interval_ms=3_600_000)) as nodes:
        yield nodes


@pytest.mark.slow
def test_read_your_writes_holds_across_nodes(pair):
    session = "new"
    for number in range(100):
        writer, reader = pair if number % 2 else pair[::-1]
        written = writer.put("/v1/kv/turns", b"%d" % number, Kv_Session=session)
        assert written.status in (201, 204)
        read = reader.call("GET", "/v1/kv/turns", headers={"Kv-Session": session_of(written)})
        assert (read.status, read.body) == (200, b"%d" % number)
        session = session_of(read)
        assert len(session) <= 2_048


def test_tokens_of_concurrent_requests_are_merged(pair):
    """Each token covers only its own request."""
    node_a, other = pair
    tokens = [session_of(node_a.put(f"/v1/kv/together/{name}", b"1", Kv_Session="new")) for name in "ab"]
    read = other.call("GET", "/v1/kv/together/a", headers={"Kv-Session": ", ".join(tokens)})
    assert read.body == b"1"
    clocks = [decode_session(node_a.node.secret, token).observed for token in (*tokens, session_of(read))]
    assert clocks[2].includes(clocks[0].join(clocks[1]))
    rejected = other.call("GET", "/v1/kv/together/a", headers={"Kv-Session": f"{tokens[0]}, x"})
    assert rejected.problem == "bad-token"


def test_session_covers_mv_writes_and_deletes(pair):
    node_a, other = pair
    written = node_a.put("/v1/mv/m", b"1", Kv_Session="new")
    read = other.call("GET", "/v1/mv/m", headers={"Kv-Session": session_of(written)})
    assert read.body == b"1"
    context = {"Kv-Session": session_of(read), "Kv-Context": read.headers["kv-context"]}
    deleted = other.call("DELETE", "/v1/mv/m", headers=context)
    assert node_a.call("GET", "/v1/mv/m", headers={"Kv-Session": session_of(deleted)}).status == 404


def test_node_behind_session_returns_503_after_max_wait(server, monkeypatch):
    monkeypatch.setattr("kvgossip.api.http.query.DEFAULT_WAIT_S", 3_600.0)
    with serving(memory_node("alone")) as other:
        written = other.put("/v1/kv/a", b"1", Kv_Session="new")
        headers = {"Kv-Session": session_of(written)}
        started_s = time.monotonic()
        rejected = server.call("GET", "/v1/kv/a?max-wait=0.2", headers=headers)
        assert time.monotonic() - started_s >= 0.2
        assert (rejected.status, rejected.problem) == (503, "behind")
        assert "missing 1 of the writes" in str(rejected.json()["detail"])
        assert server.get("/v1/kv/a").status in (200, 404), "without a session nothing changes"


def test_browsers_keep_a_session_as_a_cookie(server):
    opener = build_opener(HTTPCookieProcessor(jar := CookieJar()))
    url = f"http://127.0.0.1:{server.port}/v1/kv/cookie"
    first = Request(url, b"1", {"Cookie": "theme=dark; kv-session=new"}, method="PUT")
    assert "HttpOnly" in opener.open(first).headers["Set-Cookie"]
    assert [cookie.name for cookie in jar] == ["kv-session"]
    response = opener.open(url)
    assert (response.read(), "Kv-Session" in response.headers) == (b"1", False)


@pytest.mark.parametrize(
    ("target", "session", "problem"),
    [("/v1/kv/a", "abc", "bad-token"), ("/v1/kv/a?max-wait=100", "new", "bad-parameter")],
)
def test_invalid_token_or_max_wait_is_400(server, target, session, problem):
    response = server.call("GET", target, headers={"Kv-Session": session})
    assert (response.status, response.problem) == (400, problem)


def test_rereading_known_write_leaves_token_unchanged(pair):
    node_a, other = pair
    session = session_of(node_a.put("/v1/kv/same", b"1", Kv_Session="new"))
    for server in (node_a, other, node_a):
        read = server.call("GET", "/v1/kv/same", headers={"Kv-Session": session})
        assert session_of(read) == session
    changed = session_of(node_a.put("/v1/kv/same", b"2", Kv_Session=session))
    assert changed != session


@pytest.mark.parametrize("accept", ["*/*", "application/json", "multipart/mixed"])
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_session_covers_siblings_in_every_format(server, accept, method):
    key = f"/v1/mv/forms-{method}-{accept[:5]}"
    dots = {server.put(key, body).headers["kv-dot"] for body in (b"1", b"2")}
    read = server.call(method, key, headers={"Kv-Session": "new", "Accept": accept})
    assert read.status == 300
    session = decode_session(server.node.secret, session_of(read))
    assert session.observed.covers_all(map(parse_dot, dots))


def test_failed_precondition_adds_revealed_version_to_session(server):
    existing_dot = server.put("/v1/kv/there", b"1").headers["kv-dot"]
    rejected = server.put("/v1/kv/there", b"2", If_None_Match="*", Kv_Session="new")
    assert rejected.status == 412
    assert decode_session(server.node.secret, session_of(rejected)).observed.covers(parse_dot(existing_dot))


def test_a_cookie_of_another_cluster_begins_a_new_session(server):
    response = server.call("GET", "/v1/kv/a", headers={"Cookie": "kv-session=AAAA"})
    assert response.status in (200, 404)
    assert response.headers["set-cookie"].startswith("kv-session=")


def test_request_waiting_for_session_fails_on_shutdown(monkeypatch):
    monkeypatch.setattr("kvgossip.api.http.query.MAX_WAIT_S_MAX", 3_600.0)
    with serving(memory_node("other")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    with ThreadPoolExecutor() as pool:
        with serving(memory_node("stopping")) as server:
            pending = [
                pool.submit(
                    server.call, "GET", f"/v1/kv/a?max-wait=3600&{more}", None, {"Kv-Session": session}
                )
                for more in ("", "max-staleness=1")
            ]
            until(lambda: server.node.key_feed.count == 2, "both wait")
        assert [response.result().problem for response in pending] == ["not-ready"] * 2


def trailing_token(response):
    """Return the session token from the last line of a JSON Lines response."""
    return loads(response.body.splitlines()[-1])["session"]


@pytest.mark.slow
def test_listing_reads_your_writes_on_any_node(pair):
    session = "new"
    for number in range(50):
        writer, reader = pair if number % 2 else pair[::-1]
        session = session_of(writer.put(f"/v1/kv/list/{number:02}", b"1", Kv_Session=session))
        headers = {"Kv-Session": session}
        listed = reader.call("GET", "/v1/kv?prefix=list/&keys", headers=headers)
        assert len(listed.json()["keys"]) == number + 1
        assert reader.call("GET", "/v1/kv?prefix=list/&count", headers=headers).json() == {
            "count": number + 1
        }
        session = session_of(listed)


@pytest.mark.parametrize("accept", ["application/json", "application/x-ndjson"])
def test_listing_adds_values_and_tombstones_to_session(server, accept):
    dots = [server.put(f"/v1/kv/shown/{number}", b"1").headers["kv-dot"] for number in range(3)]
    dots.append(server.call("DELETE", "/v1/kv/shown/1").headers["kv-dot"])
    headers = {"Kv-Session": "new", "Accept": accept}
    listed = server.call("GET", "/v1/kv?prefix=shown/", headers=headers)
    token = session_of(listed) if accept == "application/json" else trailing_token(listed)
    observed = decode_session(server.node.secret, token).observed
    assert [observed.covers(parse_dot(dot)) for dot in dots] == [True, False, True, True]


def test_a_batch_ends_with_the_session(pair):
    node_a, other = pair
    puts = b"".join(b'{"op": "put", "key": "batch/%d", "value": "1"}\n' % number for number in range(300))
    written = node_a.call("POST", "/v1/batch", puts, {"Kv-Session": "new"})
    assert len(written.body.splitlines()) == 301
    gets = b"".join(b'{"op": "get", "key": "batch/%d"}\n' % number for number in range(300))
    read = other.call("POST", "/v1/batch?max-wait=60", gets, {"Kv-Session": trailing_token(written)})
    assert [loads(line).get("status") for line in read.body.splitlines()] == [200] * 300 + [None]
    assert trailing_token(read) == trailing_token(written)


@pytest.fixture(scope="module")
def server_after_gc(request_path_mode):
    """A node that has advanced its GC horizon once, and will not do so again for two minutes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(coordinator, "POLLS_PER_INTERVAL", 1_000)  # the first round begins sooner
        with serving(memory_node()) as server:
            server.put("/v1/kv/forgotten", b"1")
            server.call("DELETE", "/v1/kv/forgotten")
            until(lambda: server.node.replica.horizon_state.effective != INITIAL_HORIZON, "it forgets")
            patch.undo()
            yield server


@pytest.mark.parametrize(
    ("method", "target", "accept", "body"),
    [
        ("GET", "/v1/kv/never", "", None),
        ("HEAD", "/v1/kv/never", "", None),
        ("GET", "/v1/mv/never", "", None),
        ("GET", "/v1/kv?prefix=never", "", None),
        ("GET", "/v1/mv?prefix=never&count", "", None),
        ("GET", "/v1/kv?prefix=never", "application/x-ndjson", None),
        ("DELETE", "/v1/kv?prefix=never", "", None),
        ("POST", "/v1/batch", "", b'{"op": "get", "key": "never"}\n'),
    ],
)
def test_empty_result_records_gc_horizon_in_session(server_after_gc, method, target, accept, body):
    """The key's tombstone may have been collected, while a node at an earlier horizon still has the value."""
    server = server_after_gc
    server.put("/v1/kv/forgotten", b"1")
    server.call("DELETE", "/v1/kv/forgotten")
    response = server.call(method, target, body, {"Kv-Session": "new", "Accept": accept or "*/*"})
    token = trailing_token(response) if accept or body else session_of(response)
    session = decode_session(server.node.secret, token)
    assert session.gc_horizon_id == server.node.replica.horizon_state.effective.id
    assert not session.is_satisfied_by(server.node.replica.group_commit.committed_clock, INITIAL_HORIZON)


def test_a_delete_by_prefix_belongs_to_the_session(pair):
    node_a, other = pair
    session = "new"
    for number in range(5):
        session = session_of(node_a.put(f"/v1/mv/gone/{number}", b"1", Kv_Session=session))
    deleted = other.call("DELETE", "/v1/mv?prefix=gone/", headers={"Kv-Session": session})
    assert deleted.json() == {"deleted": 5, "kept": 0}
    listed = node_a.call("GET", "/v1/mv?prefix=gone/&count", headers={"Kv-Session": session_of(deleted)})
    assert listed.json() == {"count": 0}


@pytest.mark.parametrize("target", ["/v1/kv", "/v1/kv?count", "/v1/batch"])
def test_listings_and_batches_are_rejected_on_node_behind_session(server, target):
    with serving(memory_node("alone")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    more = "&" if "?" in target else "?"
    method, body = ("POST", b'{"op": "put", "key": "never"}') if "batch" in target else ("GET", None)
    response = server.call(method, f"{target}{more}max-wait=0.1", body, {"Kv-Session": session})
    assert (response.status, response.problem) == (503, "behind")


def test_a_watch_needs_no_session(server):
    with serving(memory_node("alone")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    for target in ("/v1/kv?watch&wait=0", "/v1/kv/a?watch&wait=0"):
        assert server.call("GET", target, headers={"Kv-Session": session}).status == 200


def cookie_of(response):
    return response.headers["set-cookie"].removeprefix("kv-session=").partition(";")[0]


def test_a_short_stream_has_the_session_in_its_headers_too(server, monkeypatch):
    for module in ("batches.handler", "keys.items"):  # a busy host must not make the stream count as slow
        monkeypatch.setattr(f"kvgossip.api.{module}.HEADER_DELAY_S", 2 * DEADLINE_S)
    lines = {"Accept": "application/x-ndjson"}
    batch = b"".join(b'{"op": "put", "key": "lines/%d", "value": "1"}\n' % number for number in range(100))
    written = server.call("POST", "/v1/batch", batch, {"Cookie": "kv-session=new"})
    assert len(written.body.splitlines()) == 100, "only headers can set a cookie"
    dots = [parse_dot(loads(line)["dot"]) for line in written.body.splitlines()]
    assert decode_session(server.node.secret, cookie_of(written)).observed.covers_all(dots)
    listed = server.call("GET", "/v1/kv?prefix=lines/", headers={"Kv-Session": "new"} | lines)
    assert session_of(listed) == trailing_token(listed)
    assert decode_session(server.node.secret, session_of(listed)).observed.covers_all(dots)


def test_interactive_batch_with_session_does_not_deadlock(server):
    """The client sends the second line only after it has received the first result."""
    with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as client:
        head = "POST /v1/batch HTTP/1.1\r\nHost: a\r\nKv-Session: new\r\nTransfer-Encoding: chunked\r\n\r\n"
        line = b'{"op": "put", "key": "slow", "value": "1"}\n'
        client.sendall(head.encode())
        for _ in range(2):
            client.sendall(b"%x\r\n%b\r\n" % (len(line), line))
            response = b""
            while b'"status":201' not in response and b'"status":204' not in response:
                response += client.recv(65_536)
        client.sendall(b"0\r\n\r\n")
        while b'{"session"' not in response:
            response += client.recv(65_536)


def test_listing_with_session_line_can_be_resubmitted(server):
    server.put("/v1/kv/back/1", b"1")
    headers = {"Kv-Session": "new", "Accept": "application/x-ndjson"}
    listed = server.call("GET", "/v1/kv?prefix=back/&values", headers=headers)
    stored = server.call("POST", "/v1/batch", listed.body)
    assert [loads(line)["status"] for line in stored.body.splitlines()] == [204]


def test_unsatisfiable_cookie_session_is_reset(server):
    with serving(memory_node("alone")) as other:
        lost = other.put("/v1/kv/a", b"1", Kv_Session="new")
    cookie = {"Cookie": f"kv-session={session_of(lost)}"}
    rejected = server.call("GET", "/v1/kv/a?max-wait=0.1", headers=cookie)
    assert (rejected.status, cookie_of(rejected)) == (503, "new")
    restarted = server.call("GET", "/v1/kv/a", headers=cookie | {"Kv-Session": "new"})
    assert restarted.status in (200, 404)
    assert cookie_of(restarted) == session_of(restarted) != session_of(lost)


@pytest.mark.slow
def test_wait_timeouts_hold_under_concurrent_writes(server):
    with serving(memory_node("alone")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    with ThreadPoolExecutor() as pool:
        headers = {"Kv-Session": session}
        pending = pool.submit(server.call, "GET", "/v1/kv/a?max-wait=0.3", None, headers)
        polled = pool.submit(server.call, "GET", "/v1/kv/none?watch&wait=0.3")
        writes = (server.put(f"/v1/kv/other/{number % 10}", b"1") for number in count())
        until(lambda: next(writes) and pending.done() and polled.done(), "both time out", pause_s=0)
        assert (pending.result().status, polled.result().status) == (503, 200)
