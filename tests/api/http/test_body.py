"""Request bodies are limited regardless of their declared length, and rejected ones store nothing."""

import socket
from collections.abc import Iterator

import pytest

from kvgossip.api.http import body
from kvgossip.config import CONTENT_TYPE_BYTES_MAX, VALUE_BYTES_MAX
from tests.api.server import RunningServer, read_to_end
from tests.waiting import DEADLINE_S, until


def chunks(size: int) -> Iterator[bytes]:
    while size > 0:
        yield b"x" * min(size, 100_000)
        size -= 100_000


def test_value_at_size_limit_is_accepted(server: RunningServer) -> None:
    value = b"v" * VALUE_BYTES_MAX
    assert server.put("/v1/kv/limit", value).status == 201
    assert server.get("/v1/kv/limit").body == value


def test_a_value_over_the_limit_is_413_and_stores_nothing(server: RunningServer) -> None:
    response = server.put("/v1/kv/over", b"v" * (VALUE_BYTES_MAX + 1))
    assert (response.status, response.problem) == (413, "value-too-large")
    document = response.json()
    assert (document["limit"], document["limit_value"]) == ("value_bytes_max", VALUE_BYTES_MAX)
    assert server.get("/v1/kv/over").status == 404


def test_a_chunked_body_needs_no_length(server: RunningServer) -> None:
    assert server.call("PUT", "/v1/kv/chunked", chunks(VALUE_BYTES_MAX)).status == 201
    assert server.get("/v1/kv/chunked").body == b"x" * VALUE_BYTES_MAX


@pytest.mark.slow
def test_an_endless_chunked_body_is_read_up_to_the_limit_and_closed(server: RunningServer) -> None:
    head = b"PUT /v1/kv/endless HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n"
    chunk = b"10000\r\n" + b"x" * 0x10000 + b"\r\n"
    with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as sock:
        sock.sendall(head)
        with pytest.raises((BrokenPipeError, ConnectionResetError)):
            until(lambda: sock.sendall(chunk), "the node closes the connection", pause_s=0)
    assert server.get("/v1/kv/endless").status == 404


def test_declared_length_over_limit_is_rejected_before_body(server: RunningServer) -> None:
    head = b"PUT /v1/kv/declared HTTP/1.1\r\nHost: n\r\nContent-Length: 99999999999\r\n"
    response = server.send_raw(head + b"Expect: 100-continue\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 413 ")
    assert b"Connection: close" in response


def test_expect_header_gets_100_continue(server: RunningServer) -> None:
    head = b"PUT /v1/kv/expect HTTP/1.1\r\nHost: n\r\nContent-Length: 3\r\nExpect: 100-Continue\r\n"
    with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as sock:
        sock.sendall(head + b"Connection: close\r\n\r\n")
        assert sock.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        sock.sendall(b"abc")
        assert read_to_end(sock).startswith(b"HTTP/1.1 201 ")
    assert server.get("/v1/kv/expect").body == b"abc"


def test_http_1_0_client_gets_no_interim_response(server: RunningServer) -> None:
    """It would mistake ``100 Continue`` for the final response."""
    head = b"PUT /v1/kv/expect-1-0 HTTP/1.0\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n"
    assert server.send_raw(head + b"abc").startswith(b"HTTP/1.1 201 ")


@pytest.mark.parametrize("kind", ["kv", "mv"])
def test_content_range_is_400_and_stores_nothing(server: RunningServer, kind: str) -> None:
    response = server.put(f"/v1/{kind}/part", b"3456", Content_Range="bytes 3-6/7")
    assert (response.status, response.problem) == (400, "bad-request")
    assert "whole value" in str(response.json()["detail"])
    assert server.get(f"/v1/{kind}/part").status == 404


@pytest.mark.parametrize("codings", [b"gzip, chunked", b"x, chunked", b"deflate,Chunked"])
def test_an_unknown_transfer_coding_is_501_and_stores_nothing(server: RunningServer, codings: bytes) -> None:
    for target in (b"PUT /v1/kv/coded", b"POST /v1/batch"):
        head = target + b" HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: " + codings
        response = server.send_raw(head + b"\r\n\r\n3\r\nabc\r\n0\r\n\r\n")
        assert response.startswith(b"HTTP/1.1 501 ")
        assert b"/problems/transfer-coding" in response
    assert server.get("/v1/kv/coded").status == 404


def test_another_expectation_is_417(server: RunningServer) -> None:
    response = server.send_raw(
        b"PUT /v1/kv/expect2 HTTP/1.1\r\nHost: n\r\nContent-Length: 3\r\nExpect: tea\r\n\r\n"
    )
    assert response.startswith(b"HTTP/1.1 417 ")


@pytest.mark.parametrize(
    "content_type",
    [
        "text",
        "/",
        "text/",
        "/plain",
        "te xt/plain",
        "text/pl ain",
        "text/plain;\x80",
        "text/\xff",
        "t" * 300 + "/x",
    ],
)
def test_a_malformed_content_type_is_415(server: RunningServer, content_type: str) -> None:
    response = server.put("/v1/kv/type", b"x", Content_Type=content_type)
    assert (response.status, response.problem) == (415, "bad-content-type")
    assert server.get("/v1/kv/type").status == 404


@pytest.mark.parametrize("target", ["/v1/kv/form", "/v1/mv/form", "/v1/map/form?field=file"])
def test_a_multipart_form_is_stored_whole(server: RunningServer, target: str) -> None:
    """As ``curl -X PUT -F file=@x`` sends it."""
    form = "multipart/form-data; boundary=x"
    response = server.put(target, b"--x\r\n", Content_Type=form)
    assert response.status == 201
    stored = server.get(target)
    assert (stored.body, stored.headers["content-type"]) == (b"--x\r\n", form)


def test_a_value_that_was_posted_is_405_and_says_how_to_send_it(server: RunningServer) -> None:
    """``curl -F`` and ``curl -d`` use POST by default."""
    response = server.call(
        "POST", "/v1/kv/upload", b"--x\r\n", {"Content-Type": "multipart/form-data; boundary=x"}
    )
    assert response.status == 405
    assert "-T FILE, or curl -X PUT -d TEXT" in str(response.json()["detail"])


def test_content_type_at_size_limit_round_trips(server: RunningServer) -> None:
    content_type = "text/plain; a=" + "b" * (CONTENT_TYPE_BYTES_MAX - 14)
    server.put("/v1/kv/longest-type", b"x", Content_Type=content_type)
    assert server.get("/v1/kv/longest-type").headers["content-type"] == content_type
    assert server.put("/v1/kv/longest-type", b"x", Content_Type=content_type + "b").status == 415


def test_a_line_break_cannot_reach_a_header(server: RunningServer) -> None:
    head = b"PUT /v1/kv/crlf HTTP/1.1\r\nHost: n\r\nContent-Length: 1\r\nContent-Type: a/b"
    for line_break in (b"\r", b"\n ", b"\r\n ", b"\0"):
        response = server.send_raw(head + line_break + b"X-Evil: 1\r\n\r\nx")
        assert response.startswith(b"HTTP/1.1 400 "), line_break
    assert server.get("/v1/kv/crlf").status == 404


@pytest.mark.parametrize("encoding", ["gzip", "deflate", "br", "zstd", "x"])
def test_a_content_encoding_is_415(server: RunningServer, encoding: str) -> None:
    response = server.put("/v1/kv/encoded", b"x" * 50, Content_Encoding=encoding)
    assert (response.status, response.problem) == (415, "content-encoding")
    assert response.headers["accept-encoding"] == "identity"


@pytest.mark.parametrize(
    "framing",
    [
        b"Content-Length: 3\r\nTransfer-Encoding: chunked",
        b"Content-Length: 3\r\nContent-Length: 4",
        b"Content-Length: +3",
        b"Content-Length: 3, 3",
        b"Transfer-Encoding: chunked, identity",
        b"Transfer-Encoding: xchunked",
        b"Content-Length : 3",
    ],
)
def test_an_ambiguous_length_is_400(server: RunningServer, framing: bytes) -> None:
    response = server.send_raw(b"PUT /v1/kv/smuggle HTTP/1.1\r\nHost: n\r\n" + framing + b"\r\n\r\nabc")
    assert response.startswith(b"HTTP/1.1 400 ")
    assert server.get("/v1/kv/smuggle").status == 404


@pytest.mark.parametrize(
    ("headers", "detail"),
    [
        (b"", b"one Host header"),
        (b"Host: n\r\nHost: n\r\n", b"one Host header"),
        (b"Host: n\r\nTransfer-Encoding: gzip\r\n", b"the length of the body is ambiguous"),
        (
            b"Host: n\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n",
            b"the length of the body is ambiguous",
        ),
        (b"a request\r\n", b"the request is not valid HTTP/1.1"),
    ],
)
def test_invalid_head_error_gives_reason(server: RunningServer, headers: bytes, detail: bytes) -> None:
    response = server.send_raw(b"PUT /v1/kv/head HTTP/1.1\r\n" + headers + b"\r\nabc")
    assert response.startswith(b"HTTP/1.1 400 ")
    assert detail in response


@pytest.mark.parametrize(
    "chunk", [b"zz\r\nabc\r\n", b"3\r\nabcd\r\n0\r\n\r\n", b"-1\r\n\r\n", b"fffffffffffffffff\r\n"]
)
def test_a_garbled_chunk_stores_nothing(server: RunningServer, chunk: bytes) -> None:
    server.send_raw(b"PUT /v1/kv/chunk HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n" + chunk)
    assert server.get("/v1/kv/chunk").status == 404


def test_a_half_sent_body_is_408_and_closed(server: RunningServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(body, "BODY_TIMEOUT_S", 0.2)
    response = server.send_raw(b"PUT /v1/kv/half HTTP/1.1\r\nHost: n\r\nContent-Length: 10\r\n\r\nabc")
    assert response.startswith(b"HTTP/1.1 408 ")
    assert b"/problems/request-timeout" in response
    assert server.get("/v1/kv/half").status == 404


def test_truncated_body_stores_nothing(server: RunningServer) -> None:
    with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as sock:
        sock.sendall(b"PUT /v1/kv/cut HTTP/1.1\r\nHost: n\r\nContent-Length: 10\r\n\r\nabc")
        sock.shutdown(socket.SHUT_WR)
        read_to_end(sock)
    assert server.get("/v1/kv/cut").status == 404
