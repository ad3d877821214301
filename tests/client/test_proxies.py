"""A misbehaving proxy in front of one node never fails a read, returns a wrong value, or ends a watch."""

import gzip
import json
from threading import Event

import pytest

from kvgossip import Client, UnreachableError
from kvgossip.cli.main import main
from kvgossip.client.errors import UnexpectedResponseError
from kvgossip.client.following import subscription
from kvgossip.client.http import failover
from kvgossip.client.http.request import Request
from kvgossip.terminal.exit_code import ExitCode
from kvgossip.tools.remote.reply import exit_code_of
from tests.api.server import memory_node, serving, url_of
from tests.api.stub_server import Handler, hang_up, problem, respond_with, stub_server
from tests.security.accounts import token, write_accounts
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

OTHER_PROBLEM = json.dumps({"type": "about:blank", "title": "Not Found", "status": 404}).encode()
MISBEHAVIORS = {
    **{str(status): respond_with(status, b"<html>") for status in (400, 403, 404, 429, 500, 502, 503)},
    "maintenance-page": respond_with(200, b"<html>\n", Content_Type="text/html"),
    "other-service": respond_with(200, b'{"status": "ok"}\n', Content_Type="application/json"),
    "problem-of-a-gateway": respond_with(404, OTHER_PROBLEM, Content_Type="application/problem+json"),
    "compressed": respond_with(200, gzip.compress(b"a"), Content_Encoding="gzip", Kv_Dot="1"),
    "hang-up": hang_up,
}
REJECTIONS = {
    "redirect": respond_with(302, Location="http://127.0.0.1:1/login"),
    "password": respond_with(401),
    "unknown-account": problem("unknown-account", 401),
}
ALL_FAULTS = MISBEHAVIORS | REJECTIONS


@cases("name", ALL_FAULTS, quick=3)
def test_reads_and_repeatable_writes_fail_over(connect, server, name):
    with stub_server(ALL_FAULTS[name]) as proxy:
        urls = [proxy.url, url_of(server)]
        connect(urls).set("proxy/a", name, retry=True)
        assert connect(urls).get("proxy/a") == name
        assert connect(urls, session=None).get("proxy/a") == name
        assert connect(urls).batch().get("proxy/a").run() == [name]
        with connect(urls).follow("proxy/") as keys:
            assert keys.get("a") == name
        assert len(proxy.requests) == 5


@cases("name", MISBEHAVIORS, quick=3)
def test_a_non_repeatable_write_has_an_unknown_outcome_and_the_next_uses_another_node(connect, server, name):
    with stub_server(MISBEHAVIORS[name]) as proxy:
        kv = connect([proxy.url, url_of(server)])
        with pytest.raises(UnreachableError) as error:
            kv.set("once", name)
        assert error.value.maybe_applied
        assert server.get("/v1/kv/once").body != name.encode()
        kv.set("once", name)
        assert len(proxy.requests) == 1


@pytest.mark.parametrize("name", REJECTIONS)
def test_a_write_that_a_proxy_rejected_fails_over(connect, server, name):
    with stub_server(REJECTIONS[name]) as proxy:
        connect([proxy.url, url_of(server)]).set("turned", name)
    assert server.get("/v1/kv/turned").body == name.encode()


def test_a_wrong_url_is_still_reported_at_once(connect):
    with stub_server(respond_with(404)) as other:
        with pytest.raises(UnexpectedResponseError, match="kvgossip node"):
            connect(other.url).set("a", 1)
        with pytest.raises(UnexpectedResponseError), connect(other.url).follow(wait=None):
            pass


def test_a_listing_that_a_proxy_cuts_off_without_a_length_is_read_elsewhere(connect, server):
    def truncate(handler):
        handler.wfile.write(
            b'HTTP/1.0 200 OK\r\nKv-Session: x\r\nContent-Type: application/json\r\n\r\n{"count": 1'
        )
        hang_up(handler)

    with stub_server(truncate) as proxy:
        assert connect([proxy.url, url_of(server)]).count("nothing/") == 0


def test_a_read_leaves_a_proxy_that_stalls_within_the_body(connect, server, monkeypatch):
    monkeypatch.setattr(failover, "FAILOVER_TIMEOUT_S", 0.1)
    server.put("/v1/kv/stalled", b"whole", Content_Type="text/plain")
    has_ended = Event()

    def stall(handler):
        handler.wfile.write(b"HTTP/1.1 200 OK\r\nKv-Session: x\r\nContent-Length: 5\r\n\r\nwh")
        has_ended.wait(DEADLINE_S)
        handler.wfile.write(b"ile")

    with stub_server(stall) as proxy:
        assert connect([proxy.url, url_of(server)], timeout=None).get("stalled") == "whole"
        has_ended.set()


def stream_of(*events):
    lines = b"".join(json.dumps(event).encode() + b"\n" for event in events)
    return respond_with(200, lines, Content_Type="application/x-ndjson")


def put(value):
    return {"event": "put", "key": "k/a", "value": value, "type": "text/plain", "etag": value, "token": value}


@pytest.mark.slow
@cases("name", [*ALL_FAULTS, "garbage"], quick=3)
def test_follow_and_watch_resume_from_their_token_whatever_came_between(connect, name, monkeypatch):
    monkeypatch.setattr(subscription, "DELAY_S_MAX", 0.01)
    misbehave = ALL_FAULTS.get(name) or stream_of([])
    present = {"event": "present", "token": "one"}

    def respond(handler):
        steps = [stream_of(put("one"), present), misbehave, stream_of(put("two"))]
        steps[min(len(handler.server.requests), 3) - 1](handler)

    with stub_server(respond) as node, connect(node.url).follow("k/") as keys:
        until(lambda: keys.get("a") == "two", "it goes on")
        assert node.requests[2][1].endswith("&token=one")
    with stub_server(respond) as node:
        changes = connect(node.url).watch("k/")
        assert [next(changes).value, next(changes).value] == ["one", "two"]
        changes.close()


def test_a_watch_leaves_a_proxy_that_ends_every_stream(connect, server):
    server.put("/v1/kv/leaving/a", b"x")
    with stub_server(stream_of()) as proxy, connect([proxy.url, url_of(server)]).follow("leaving/") as keys:
        assert keys.get("a") is not None


@pytest.mark.slow
def test_follow_recovers_after_its_account_is_temporarily_removed(tmp_path, caplog):
    ada, bob = [token("sesame"), "write"], [token("other"), "write"]
    accounts = write_accounts(tmp_path / "accounts", ada=ada, bob=bob)
    with serving(memory_node(accounts=accounts)) as node:
        kv = Client(url_of(node), token="sesame")
        with kv.follow("flags/") as flags:
            write_accounts(accounts, bob=bob)
            until(lambda: "keeps retrying" in caplog.text, "it is rejected")
            Client(url_of(node), token="other").set("flags/a", 1)
            write_accounts(accounts, ada=ada, bob=bob)
            until(lambda: flags.get("a") == 1, "it follows again")


LIMITS = {403: "denied access", 413: "body as too large", 414: "URL", 429: "rate limit", 431: "headers"}


@cases("status", LIMITS, quick=2)
def test_a_limit_of_a_proxy_is_not_reported_as_a_wrong_url(connect, status, capsys):
    with stub_server(respond_with(status, gzip.compress(b"<html>"), Content_Encoding="gzip")) as proxy:
        kv = connect(proxy.url)
        for call in (lambda: kv.get("a"), lambda: kv.set("a", 1), lambda: next(kv.watch("a/"))):
            with pytest.raises(
                UnexpectedResponseError, match=f"a proxy.*{LIMITS[status]}.*{status}"
            ) as error:
                call()
            assert error.value.status == status
        for command in ("get", "watch"):
            assert main([command, "a/", "--url", proxy.url]) == exit_code_of(status)
            assert LIMITS[status] in capsys.readouterr().err


def test_follow_waits_out_a_rate_limit_at_its_start(connect):
    def respond(handler):
        present = {"event": "present", "token": "one"}
        (respond_with(429) if len(handler.server.requests) == 1 else stream_of(put("one"), present))(handler)

    with stub_server(respond) as proxy, connect(proxy.url).follow("k/", wait=None) as keys:
        assert keys.get("a") == "one"


def test_a_413_is_read_although_the_proxy_closed_the_connection_during_the_upload(monkeypatch):
    monkeypatch.setattr(Handler, "do_PUT", lambda handler: handler.send_error(413))
    with (
        stub_server(hang_up) as proxy,
        Client(proxy.url) as kv,
        pytest.raises(UnexpectedResponseError, match="too large"),
    ):
        kv._pool.send(Request("PUT", "/v1/kv/a", bytes(16 << 20)))


@pytest.mark.parametrize("status", [200, 300, 404])
def test_a_compressed_body_is_an_error_for_values_streams_and_commands(connect, status, capsys):
    media_type = "application/problem+json" if status == 404 else "text/plain"
    respond = respond_with(
        status, gzip.compress(b"a"), Content_Encoding="gzip", Content_Type=media_type, Kv_Dot="1"
    )
    with stub_server(respond) as proxy:
        kv = connect(proxy.url)
        for call in (lambda: kv.get("a"), lambda: kv.mv.get("a"), lambda: next(kv.watch("a/"))):
            with pytest.raises(UnreachableError, match="Content-Encoding 'gzip'"):
                call()
        for command in (["get", "a"], ["watch", "a/"], ["export"]):
            assert main([*command, "--url", proxy.url]) == ExitCode.UNREACHABLE
            printed = capsys.readouterr()
            assert not printed.out
            assert "turn off compression" in printed.err
