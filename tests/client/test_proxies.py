"""A misbehaving proxy in front of one node costs no read, gives no wrong value, and ends no watch."""

import gzip
import json
from threading import Event

import pytest

from kvgossip import Client, NotReached
from kvgossip.cli.client.reply import exit_code_of
from kvgossip.cli.main import main
from kvgossip.cli.terminal.exit_code import ExitCode
from kvgossip.client.errors import NoNode
from kvgossip.client.following import reconnect_policy as reconnecting
from kvgossip.client.http import failover as fail_over
from kvgossip.client.http.request import Request
from tests.api.server import memory_node, serving
from tests.cli.test_several_nodes import Handler, hang_up, problem, said, server, url_of
from tests.faults.calls import until
from tests.security.accounts import token, write_accounts

OTHER_PROBLEM = json.dumps({"type": "about:blank", "title": "Not Found", "status": 404}).encode()
MISBEHAVIOURS = {
    **{str(status): said(status, b"<html>") for status in (400, 403, 404, 429, 500, 502, 503)},
    "maintenance-page": said(200, b"<html>\n", Content_Type="text/html"),
    "other-service": said(200, b'{"status": "ok"}\n', Content_Type="application/json"),
    "problem-of-a-gateway": said(404, OTHER_PROBLEM, Content_Type="application/problem+json"),
    "compressed": said(200, gzip.compress(b"a"), Content_Encoding="gzip", Kv_Dot="1"),
    "hang-up": hang_up,
}
REJECTIONS = {
    "redirect": said(302, Location="http://127.0.0.1:1/login"),
    "password": said(401),
    "unknown-account": problem("unknown-account", 401),
}
EVERY_WAY = MISBEHAVIOURS | REJECTIONS


@pytest.mark.sampled(4)
@pytest.mark.parametrize("name", EVERY_WAY)
def test_reads_and_repeatable_writes_move_on(connect, served, name):
    with server(EVERY_WAY[name]) as proxy:
        urls = [proxy.url, url_of(served)]
        connect(urls).set("proxy/a", name, repeat=True)
        assert connect(urls).get("proxy/a") == name
        assert connect(urls, session=None).get("proxy/a") == name
        assert connect(urls).batch().get("proxy/a").run() == [name]
        with connect(urls).follow("proxy/") as keys:
            assert keys.get("a") == name
        assert len(proxy.asked) == 5


@pytest.mark.sampled(6)
@pytest.mark.parametrize("name", MISBEHAVIOURS)
def test_another_write_has_an_unknown_outcome_and_the_next_one_goes_elsewhere(connect, served, name):
    with server(MISBEHAVIOURS[name]) as proxy:
        kv = connect([proxy.url, url_of(served)])
        with pytest.raises(NotReached) as error:
            kv.set("once", name)
        assert error.value.may_be_done
        assert served.get("/v1/kv/once").body != name.encode()
        kv.set("once", name)
        assert len(proxy.asked) == 1


@pytest.mark.parametrize("name", REJECTIONS)
def test_a_write_that_was_turned_away_moves_on(connect, served, name):
    with server(REJECTIONS[name]) as proxy:
        connect([proxy.url, url_of(served)]).set("turned", name)
    assert served.get("/v1/kv/turned").body == name.encode()


def test_a_wrong_url_is_still_reported_at_once(connect):
    with server(said(404)) as other:
        with pytest.raises(NoNode, match="not a kvgossip node"):
            connect(other.url).set("a", 1)
        with pytest.raises(NoNode), connect(other.url).follow(wait=None):
            pass


def test_a_listing_that_a_proxy_cuts_off_without_a_length_is_read_elsewhere(connect, served):
    def cut_off(to):
        to.wfile.write(
            b'HTTP/1.0 200 OK\r\nKv-Session: x\r\nContent-Type: application/json\r\n\r\n{"count": 1'
        )
        hang_up(to)

    with server(cut_off) as proxy:
        assert connect([proxy.url, url_of(served)]).count("nothing/") == 0


def test_a_read_leaves_a_proxy_that_stalls_within_the_body(connect, served, monkeypatch):
    monkeypatch.setattr(fail_over, "CONNECT_S", 0.1)
    served.put("/v1/kv/stalled", b"whole", Content_Type="text/plain")
    has_ended = Event()

    def stall(to):
        to.wfile.write(b"HTTP/1.1 200 OK\r\nKv-Session: x\r\nContent-Length: 5\r\n\r\nwh")
        has_ended.wait(20)
        to.wfile.write(b"ile")

    with server(stall) as proxy:
        assert connect([proxy.url, url_of(served)], timeout=None).get("stalled") == "whole"
        has_ended.set()


def stream_of(*events):
    lines = b"".join(json.dumps(event).encode() + b"\n" for event in events)
    return said(200, lines, Content_Type="application/x-ndjson")


def put(value):
    return {"event": "put", "key": "k/a", "value": value, "type": "text/plain", "etag": value, "token": value}


@pytest.mark.sampled(5)
@pytest.mark.parametrize("name", [*EVERY_WAY, "garbage"])
def test_follow_and_watch_resume_from_their_token_whatever_came_between(connect, name, monkeypatch):
    monkeypatch.setattr(reconnecting, "PAUSE_S_MAX", 0.01)
    misbehave = EVERY_WAY.get(name) or stream_of([])
    present = {"event": "present", "token": "one"}

    def answer(to):
        steps = [stream_of(put("one"), present), misbehave, stream_of(put("two"))]
        steps[min(len(to.server.asked), 3) - 1](to)

    with server(answer) as node, connect(node.url).follow("k/") as keys:
        until(lambda: keys.get("a") == "two", "it goes on")
        assert node.asked[2][1].endswith("&token=one")
    with server(answer) as node:
        changes = connect(node.url).watch("k/")
        assert [next(changes).value, next(changes).value] == ["one", "two"]
        changes.close()


def test_a_watch_leaves_a_proxy_that_ends_every_stream(connect, served):
    served.put("/v1/kv/leaving/a", b"x")
    with server(stream_of()) as proxy, connect([proxy.url, url_of(served)]).follow("leaving/") as keys:
        assert keys.get("a") is not None


@pytest.mark.long
def test_follow_outlasts_an_account_that_is_missing_for_a_while(tmp_path, caplog):
    ada, bob = [token("sesame"), "write"], [token("other"), "write"]
    accounts = write_accounts(tmp_path / "accounts", ada=ada, bob=bob)
    with serving(memory_node(accounts=accounts)) as node:
        kv = Client(url_of(node), token="sesame")
        with kv.follow("flags/") as flags:
            write_accounts(accounts, bob=bob)
            until(lambda: "keeps retrying" in caplog.text, "it is rejected")
            Client(url_of(node), token="other").set("flags/a", 1)
            write_accounts(accounts, ada=ada, bob=bob)
            until(lambda: flags.get("a") == 1, "it follows again", 60)


LIMITS = {403: "denied access", 413: "body as too large", 414: "URL", 429: "rate limit", 431: "headers"}


@pytest.mark.parametrize("status", LIMITS)
def test_a_limit_of_a_proxy_is_not_reported_as_a_wrong_url(connect, status, capsys):
    with server(said(status, gzip.compress(b"<html>"), Content_Encoding="gzip")) as proxy:
        kv = connect(proxy.url)
        for call in (lambda: kv.get("a"), lambda: kv.set("a", 1), lambda: next(kv.watch("a"))):
            with pytest.raises(NoNode, match=f"a proxy.*{LIMITS[status]}.*{status}") as error:
                call()
            assert error.value.status == status
        for command in ("get", "watch"):
            assert main([command, "a", "--url", proxy.url]) == exit_code_of(status)
            assert LIMITS[status] in capsys.readouterr().err


def test_follow_waits_out_a_rate_limit_at_its_start(connect):
    def answer(to):
        present = {"event": "present", "token": "one"}
        (said(429) if len(to.server.asked) == 1 else stream_of(put("one"), present))(to)

    with server(answer) as proxy, connect(proxy.url).follow("k/", wait=None) as keys:
        assert keys.get("a") == "one"


def test_a_413_is_read_although_the_proxy_closed_the_connection_during_the_upload(monkeypatch):
    monkeypatch.setattr(Handler, "do_PUT", lambda handler: handler.send_error(413))
    with server(hang_up) as proxy, Client(proxy.url) as kv, pytest.raises(NoNode, match="too large"):
        kv._asker.ask(Request("PUT", "/v1/kv/a", bytes(16 << 20)))


@pytest.mark.parametrize("status", [200, 300, 404])
def test_a_compressed_body_is_an_error_for_values_streams_and_commands(connect, status, capsys):
    media_type = "application/problem+json" if status == 404 else "text/plain"
    answer = said(status, gzip.compress(b"a"), Content_Encoding="gzip", Content_Type=media_type, Kv_Dot="1")
    with server(answer) as proxy:
        kv = connect(proxy.url)
        for call in (lambda: kv.get("a"), lambda: kv.mv.get("a"), lambda: next(kv.watch("a"))):
            with pytest.raises(NotReached, match="Content-Encoding 'gzip'"):
                call()
        for command in (["get", "a"], ["watch", "a"], ["export"]):
            assert main([*command, "--url", proxy.url]) == ExitCode.UNREACHABLE
            printed = capsys.readouterr()
            assert not printed.out
            assert "turn off compression" in printed.err
