"""``Kv-Session``: own writes, and nothing older than was read, on every node."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from http.cookiejar import CookieJar
from json import loads
from urllib.request import HTTPCookieProcessor, Request, build_opener

import pytest

from kvgossip.model.causality.dot import parse_dot
from kvgossip.model.gc.horizon import FIRST
from kvgossip.model.tokens.session_token import decode_session
from kvgossip.node.gc import coordinator as retirement
from tests.api.server import memory_node, serving
from tests.faults.calls import until


def session_of(answer):
    return answer.headers["kv-session"]


@pytest.fixture(scope="module")
def pair(short_or_long):
    """Two nodes that know each other."""
    with serving(memory_node("a")) as one:
        peer = one.node.replica.members(one.node.now())[0].member.peer
        with serving(memory_node("b", seeds=(peer,))) as other:
            until(lambda: len(other.node.replica.members(other.node.now())) == 2, "they know each other")
            yield one, other


@pytest.mark.long
def test_each_read_finds_the_write_before_it_whichever_node_is_asked(pair):
    session = "new"
    for number in range(100):
        writer, reader = pair if number % 2 else pair[::-1]
        written = writer.put("/v1/kv/turns", b"%d" % number, Kv_Session=session)
        assert written.status in (201, 204)
        read = reader.call("GET", "/v1/kv/turns", headers={"Kv-Session": session_of(written)})
        assert (read.status, read.body) == (200, b"%d" % number)
        session = session_of(read)
        assert len(session) <= 2_048


def test_the_tokens_of_requests_that_overlapped_are_sent_together(pair):
    """Each answer knows only what its own request knew."""
    one, other = pair
    tokens = [session_of(one.put(f"/v1/kv/together/{name}", b"1", Kv_Session="new")) for name in "ab"]
    read = other.call("GET", "/v1/kv/together/a", headers={"Kv-Session": ", ".join(tokens)})
    assert read.body == b"1"
    found = [decode_session(one.node.secret, token).shown for token in (*tokens, session_of(read))]
    assert found[2].includes(found[0].join(found[1]))
    refused = other.call("GET", "/v1/kv/together/a", headers={"Kv-Session": f"{tokens[0]}, x"})
    assert refused.problem == "bad-token"


def test_siblings_and_deletes_count_too(pair):
    one, other = pair
    written = one.put("/v1/mv/m", b"1", Kv_Session="new")
    read = other.call("GET", "/v1/mv/m", headers={"Kv-Session": session_of(written)})
    assert read.body == b"1"
    context = {"Kv-Session": session_of(read), "Kv-Context": read.headers["kv-context"]}
    deleted = other.call("DELETE", "/v1/mv/m", headers=context)
    assert one.call("GET", "/v1/mv/m", headers={"Kv-Session": session_of(deleted)}).status == 404


def test_a_node_that_does_not_catch_up_says_so(served):
    with serving(memory_node("alone")) as other:
        written = other.put("/v1/kv/a", b"1", Kv_Session="new")
        headers = {"Kv-Session": session_of(written)}
        began_s = time.monotonic()
        refused = served.call("GET", "/v1/kv/a?max-wait=0.2", headers=headers)
        assert 0.2 <= time.monotonic() - began_s < 5
        assert (refused.status, refused.problem) == (503, "behind")
        assert "missing 1 of the writes" in str(refused.json()["detail"])
        assert served.get("/v1/kv/a").status in (200, 404), "without a session nothing changes"


def test_browsers_keep_a_session_as_a_cookie(served):
    opener = build_opener(HTTPCookieProcessor(jar := CookieJar()))
    url = f"http://127.0.0.1:{served.port}/v1/kv/cookie"
    first = Request(url, b"1", {"Cookie": "theme=dark; kv-session=new"}, method="PUT")
    assert "HttpOnly" in opener.open(first).headers["Set-Cookie"]
    assert [cookie.name for cookie in jar] == ["kv-session"]
    answer = opener.open(url)
    assert (answer.read(), "Kv-Session" in answer.headers) == (b"1", False)


@pytest.mark.parametrize(
    ("target", "session", "problem"),
    [("/v1/kv/a", "abc", "bad-token"), ("/v1/kv/a?max-wait=100", "new", "bad-parameter")],
)
def test_what_makes_no_sense_is_refused(served, target, session, problem):
    answer = served.call("GET", target, headers={"Kv-Session": session})
    assert (answer.status, answer.problem) == (400, problem)


def test_a_read_of_what_was_seen_before_leaves_the_session_as_it_is(pair):
    one, other = pair
    session = session_of(one.put("/v1/kv/same", b"1", Kv_Session="new"))
    for served in (one, other, one):
        read = served.call("GET", "/v1/kv/same", headers={"Kv-Session": session})
        assert session_of(read) == session
    changed = session_of(one.put("/v1/kv/same", b"2", Kv_Session=session))
    assert changed != session


@pytest.mark.parametrize("accept", ["*/*", "application/json", "multipart/mixed"])
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_siblings_are_named_by_the_session_in_whatever_form_they_are_shown(served, accept, method):
    key = f"/v1/mv/forms-{method}-{accept[:5]}"
    dots = {served.put(key, body).headers["kv-dot"] for body in (b"1", b"2")}
    read = served.call(method, key, headers={"Kv-Session": "new", "Accept": accept})
    assert read.status == 300
    session = decode_session(served.node.secret, session_of(read))
    assert session.shown.covers_all(map(parse_dot, dots))


def test_a_refused_write_that_tells_the_version_names_it(served):
    there = served.put("/v1/kv/there", b"1").headers["kv-dot"]
    refused = served.put("/v1/kv/there", b"2", If_None_Match="*", Kv_Session="new")
    assert refused.status == 412
    assert decode_session(served.node.secret, session_of(refused)).shown.covers(parse_dot(there))


def test_a_cookie_of_another_cluster_begins_a_new_session(served):
    answer = served.call("GET", "/v1/kv/a", headers={"Cookie": "kv-session=AAAA"})
    assert answer.status in (200, 404)
    assert answer.headers["set-cookie"].startswith("kv-session=")


def test_who_waits_for_a_session_is_answered_when_the_node_stops():
    with serving(memory_node("other")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    with ThreadPoolExecutor() as pool:
        with serving(memory_node("stopping")) as served:
            asked = [
                pool.submit(served.call, "GET", f"/v1/kv/a?max-wait=30&{more}", None, {"Kv-Session": session})
                for more in ("", "max-staleness=1")
            ]
            until(lambda: served.node.key_feed.count == 2, "both wait")
            began_s = time.monotonic()
        assert [answer.result().problem for answer in asked] == ["not-ready"] * 2
        assert time.monotonic() - began_s < 8


def last_line(answer):
    """The session at the end of JSON lines."""
    return loads(answer.body.splitlines()[-1])["session"]


@pytest.mark.long
def test_who_lists_keys_finds_its_own_write_on_any_node(pair):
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
def test_a_list_adds_what_it_shows(served, accept):
    dots = [served.put(f"/v1/kv/shown/{number}", b"1").headers["kv-dot"] for number in range(3)]
    dots.append(served.call("DELETE", "/v1/kv/shown/1").headers["kv-dot"])
    headers = {"Kv-Session": "new", "Accept": accept}
    listed = served.call("GET", "/v1/kv?prefix=shown/", headers=headers)
    token = session_of(listed) if accept == "application/json" else last_line(listed)
    shown = decode_session(served.node.secret, token).shown
    assert [shown.covers(parse_dot(dot)) for dot in dots] == [True, False, True, True]


def test_a_batch_ends_with_the_session(pair):
    one, other = pair
    puts = b"".join(b'{"op": "put", "key": "batch/%d", "value": "1"}\n' % number for number in range(300))
    written = one.call("POST", "/v1/batch", puts, {"Kv-Session": "new"})
    assert len(written.body.splitlines()) == 301
    gets = b"".join(b'{"op": "get", "key": "batch/%d"}\n' % number for number in range(300))
    read = other.call("POST", "/v1/batch?max-wait=5", gets, {"Kv-Session": last_line(written)})
    assert [loads(line).get("status") for line in read.body.splitlines()] == [200] * 300 + [None]
    assert last_line(read) == last_line(written)


@pytest.fixture(scope="module")
def collected(short_or_long):
    """A node that has advanced its frontier once. It will not do so again for two minutes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(retirement, "LOOKS", 1_000)  # the first round begins sooner
        with serving(memory_node()) as served:
            served.put("/v1/kv/forgotten", b"1")
            served.call("DELETE", "/v1/kv/forgotten")
            until(lambda: served.node.replica.frontier != FIRST, "it forgets")
            patch.undo()
            yield served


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
def test_an_answer_that_shows_nothing_names_the_frontier_of_its_node(collected, method, target, accept, body):
    """The key may have been deleted and forgotten. A node with an earlier frontier may still have it."""
    served = collected
    served.put("/v1/kv/forgotten", b"1")
    served.call("DELETE", "/v1/kv/forgotten")
    answer = served.call(method, target, body, {"Kv-Session": "new", "Accept": accept or "*/*"})
    token = last_line(answer) if accept or body else session_of(answer)
    session = decode_session(served.node.secret, token)
    assert session.frontier == served.node.replica.frontier.name
    assert not session.is_held(served.node.replica.clock, FIRST)


def test_a_delete_by_prefix_belongs_to_the_session(pair):
    one, other = pair
    session = "new"
    for number in range(5):
        session = session_of(one.put(f"/v1/mv/gone/{number}", b"1", Kv_Session=session))
    deleted = other.call("DELETE", "/v1/mv?prefix=gone/", headers={"Kv-Session": session})
    assert deleted.json() == {"deleted": 5, "kept": 0}
    listed = one.call("GET", "/v1/mv?prefix=gone/&count", headers={"Kv-Session": session_of(deleted)})
    assert listed.json() == {"count": 0}


@pytest.mark.parametrize("target", ["/v1/kv", "/v1/kv?count", "/v1/batch"])
def test_many_keys_are_refused_too_on_a_node_that_lacks_a_write(served, target):
    with serving(memory_node("alone")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    more = "&" if "?" in target else "?"
    method, body = ("POST", b'{"op": "put", "key": "never"}') if "batch" in target else ("GET", None)
    answer = served.call(method, f"{target}{more}max-wait=0.1", body, {"Kv-Session": session})
    assert (answer.status, answer.problem) == (503, "behind")


def test_a_watch_needs_no_session(served):
    with serving(memory_node("alone")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    for target in ("/v1/kv?watch&wait=0", "/v1/kv/a?watch&wait=0"):
        assert served.call("GET", target, headers={"Kv-Session": session}).status == 200


def cookie_of(answer):
    return answer.headers["set-cookie"].removeprefix("kv-session=").partition(";")[0]


def test_a_short_stream_has_the_session_in_its_headers_too(served):
    lines = {"Accept": "application/x-ndjson"}
    batch = b"".join(b'{"op": "put", "key": "lines/%d", "value": "1"}\n' % number for number in range(100))
    written = served.call("POST", "/v1/batch", batch, {"Cookie": "kv-session=new"})
    assert len(written.body.splitlines()) == 100, "only headers can set a cookie"
    dots = [parse_dot(loads(line)["dot"]) for line in written.body.splitlines()]
    assert decode_session(served.node.secret, cookie_of(written)).shown.covers_all(dots)
    listed = served.call("GET", "/v1/kv?prefix=lines/", headers={"Kv-Session": "new"} | lines)
    assert session_of(listed) == last_line(listed)
    assert decode_session(served.node.secret, session_of(listed)).shown.covers_all(dots)


def test_a_batch_that_waits_for_its_answers_gets_them(served):
    """The client sends the second line when it has the first answer."""
    with socket.create_connection(("127.0.0.1", served.port), timeout=10) as client:
        head = "POST /v1/batch HTTP/1.1\r\nHost: a\r\nKv-Session: new\r\nTransfer-Encoding: chunked\r\n\r\n"
        line = b'{"op": "put", "key": "slow", "value": "1"}\n'
        client.sendall(head.encode())
        for _ in range(2):
            client.sendall(b"%x\r\n%b\r\n" % (len(line), line))
            answer = b""
            while b'"status":201' not in answer and b'"status":204' not in answer:
                answer += client.recv(65_536)
        client.sendall(b"0\r\n\r\n")
        while b'{"session"' not in answer:
            answer += client.recv(65_536)


def test_what_was_listed_in_a_session_can_be_sent_back(served):
    served.put("/v1/kv/back/1", b"1")
    headers = {"Kv-Session": "new", "Accept": "application/x-ndjson"}
    listed = served.call("GET", "/v1/kv?prefix=back/&values", headers=headers)
    stored = served.call("POST", "/v1/batch", listed.body)
    assert [loads(line)["status"] for line in stored.body.splitlines()] == [204]


def test_a_browser_whose_session_cannot_be_served_begins_a_new_one(served):
    with serving(memory_node("alone")) as other:
        lost = other.put("/v1/kv/a", b"1", Kv_Session="new")
    cookie = {"Cookie": f"kv-session={session_of(lost)}"}
    refused = served.call("GET", "/v1/kv/a?max-wait=0.1", headers=cookie)
    assert (refused.status, cookie_of(refused)) == (503, "new")
    anew = served.call("GET", "/v1/kv/a", headers=cookie | {"Kv-Session": "new"})
    assert anew.status in (200, 404)
    assert cookie_of(anew) == session_of(anew) != session_of(lost)


@pytest.mark.long
def test_the_time_to_wait_is_kept_while_others_write(served):
    with serving(memory_node("alone")) as other:
        session = session_of(other.put("/v1/kv/a", b"1", Kv_Session="new"))
    with ThreadPoolExecutor() as pool:
        headers = {"Kv-Session": session}
        asked = pool.submit(served.call, "GET", "/v1/kv/a?max-wait=0.3", None, headers)
        polled = pool.submit(served.call, "GET", "/v1/kv/none?watch&wait=0.3")
        writes = 0
        while not (asked.done() and polled.done()):
            served.put(f"/v1/kv/other/{writes % 10}", b"1")
            writes += 1
            assert writes < 20_000
        assert (asked.result().status, polled.result().status) == (503, 200)
