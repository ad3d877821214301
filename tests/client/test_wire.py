"""The bytes that the clients send, and how they handle servers that violate HTTP."""

import asyncio
from enum import Enum
from threading import Event

import pytest

from kvgossip import AsyncClient, Client, UnreachableError
from kvgossip.api.fast_path_targets import parse_target
from kvgossip.api.http_server.head_cache import HeadCache
from kvgossip.api.http_server.request_reader import RequestReader
from kvgossip.cli.main import main
from kvgossip.client import calls
from kvgossip.client.http.connection import Connection
from kvgossip.client.http.request import Request, build_request
from kvgossip.client.http.request_encoder import RequestEncoder
from kvgossip.client.http.transport import Transport
from kvgossip.client.settings import resolve_settings
from kvgossip.terminal.exit_code import ExitCode
from tests.api.server import url_of
from tests.api.stub_server import hang_up, stub_server
from tests.waiting import DEADLINE_S

NODE = b"HTTP/1.1 200 OK\r\nKv-Session: s\r\nContent-Type: text/plain\r\n"


def encoder_for(url):
    node_order, credentials = resolve_settings(url, "", None)
    return RequestEncoder(node_order.first, credentials)


def test_equal_requests_are_equal_bytes_in_one_write_and_take_the_fast_path(server, monkeypatch):
    sent, round_trip = [], Transport.round_trip
    monkeypatch.setattr(
        Transport, "round_trip", lambda self, data: sent.append(data) or round_trip(self, data)
    )
    key = "cache/:1:ada@example.com"
    with Client(url_of(server), token="sesame") as kv:
        kv.set(key, "value")
        assert kv.get(key) == kv.get(key) == "value"
    assert sent[1] == sent[2]
    for data, body in zip(sent, [b"value", b"", b""], strict=True):
        reader = RequestReader(HeadCache())
        reader.receive(data)
        request = reader.next(None)
        parsed_key, _, _ = parse_target(request.method, request.target)
        assert (parsed_key[1:], request.body) == (key.encode(), body)
        assert request.head.fast_path_headers.session


def test_the_responses_of_a_node_need_no_incremental_parser(server, monkeypatch):
    monkeypatch.delattr(Connection, "_read_response")
    with Client(url_of(server)) as kv:
        assert kv.get("usual") is None
        assert [kv.set("usual", 1).is_new, kv.set("usual", 2).is_new, kv.get("usual")] == [True, False, 2]


@pytest.mark.parametrize("options", [{}, {"ttl": 5}, {"ttl": 0.5, "content_type": "a/b", "retry": True}])
def test_a_plain_put_is_the_request_that_its_operation_describes(options):
    request = calls.put("a b", 1, **options).request
    assert request == build_request(request.operation, may_retry="retry" in options)


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("http://example.com", b"example.com"),
        ("https://example.com", b"example.com"),
        ("http://example.com:443", b"example.com:443"),
        ("http://bücher.example:1", b"xn--bcher-kva.example:1"),
        ("http://[fe80::1%eth0]:1", b"[fe80::1]:1"),
    ],
)
def test_the_host_header_is_what_a_proxy_expects(url, host):
    assert b"\r\nHost: %b\r\n" % host in encoder_for(url).encode(Request("GET", "/"), None)


@pytest.mark.parametrize(
    "request_",
    [
        Request("GET", "/a b"),
        Request("GET", "/a\r\n"),
        Request("GET", "/", session="a\nb"),
        *(Request("GET", "/", headers={"If-Match": text}) for text in ("a\r", "a\nb", "\0", b"\r\n")),
    ],
)
def test_line_breaks_in_a_target_or_header_are_rejected(request_):
    encoder = encoder_for("http://n:1")
    for _ in range(2):
        with pytest.raises(ValueError, match="illegal"):
            encoder.encode(request_, None)


def test_a_content_type_may_be_bytes_or_a_member_of_an_enum(kv):
    for content_type in (b"image/png", Enum("Type", {"PNG": "image/png"}, type=str).PNG):
        kv.set("wire/typed", b"", type="a/b")
        kv.set("wire/typed", b"", type=content_type)
        assert kv.get_entry("wire/typed").type == "image/png"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "closed the connection without a response"),
        (b"-ERR unknown command\r\n", "does not speak HTTP"),
        (NODE + b"Content-Length: -1\r\n\r\nab", "does not speak HTTP"),
        (NODE, "the connection broke"),
        (NODE + b"Content-Length: 3\r\n\r\nab", "the connection broke"),
        (NODE + b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", "the connection broke"),
    ],
)
def test_an_invalid_response_raises_not_reached(connect, data, message):
    def respond(handler):
        handler.wfile.write(data)
        hang_up(handler)

    with stub_server(respond) as stub, pytest.raises(UnreachableError, match=message):
        connect(stub.url).get("a")


def test_bytes_after_a_response_do_not_answer_the_next_request(connect):
    data = NODE + b"Content-Length: 3\r\n\r\n"
    with stub_server(lambda handler: handler.wfile.write(data + b"one" + data + b"two")) as stub:
        kv = connect(stub.url)
        assert [kv.get("a"), kv.get("a")] == ["one", "one"]


def test_bytes_that_arrive_on_an_idle_connection_do_not_answer_the_next_request():
    data, has_read = NODE + b"Content-Length: 3\r\n\r\n", Event()

    def respond(handler):
        handler.wfile.write(data + b"one")
        if len(handler.server.requests) == 1 and has_read.wait(DEADLINE_S):
            handler.wfile.write(data + b"two")

    with stub_server(respond) as stub, Client(stub.url) as kv:
        assert kv.get("a") == "one"
        has_read.set()
        ((connection,),) = kv._pool._idle.values()
        connection._transport._wait(is_send=False)
        assert kv.get("a") == "one"


def test_bytes_that_the_event_loop_has_buffered_do_not_answer_the_next_request():
    data, has_read = NODE + b"Content-Length: 3\r\n\r\n", Event()

    def respond(handler):
        handler.wfile.write(data + b"one")
        if len(handler.server.requests) == 1 and has_read.wait(DEADLINE_S):
            handler.wfile.write(data + b"two")

    async def read_twice(url):
        async with asyncio.timeout(DEADLINE_S), AsyncClient(url) as kv:
            assert await kv.get("a") == "one"
            ((connection,),) = kv._pool._current_pool().idle.values()
            assert connection.is_open
            has_read.set()
            await connection._reader._wait_for_data("read")
            assert await kv.get("a") == "one"

    with stub_server(respond) as stub:
        asyncio.run(read_twice(stub.url))


def test_a_stream_that_ends_between_two_chunks_is_not_complete(capfd):
    def respond(handler):
        line = b'{"line": 1, "status": 204}\n'
        while handler.rfile.readline() not in (b"0\r\n", b""):
            pass
        handler.rfile.readline()
        handler.wfile.write(NODE + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n" % (len(line), line))
        hang_up(handler)

    with stub_server(respond) as stub:
        assert main(["batch", __file__, "--url", stub.url]) == ExitCode.UNREACHABLE
    assert "the connection broke" in capfd.readouterr().err
