"""``POST /v1/batch`` streams in both directions, runs lines independently and bounds its memory."""

import asyncio
import json
import socket
import struct
from base64 import b64decode, b64encode
from collections.abc import Sequence
from math import inf
from random import Random, randrange
from typing import cast

import pytest
from msgspec import UNSET

from kvgossip.api.batches import handler
from kvgossip.api.batches.line_parser import PARSE_ERRORS, parse_operation
from kvgossip.api.batches.operation import Put
from kvgossip.api.http import body
from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.ids import Key
from kvgossip.replica.writes.operations import Write
from kvgossip.runtime.writes.write_batcher import Reply
from kvgossip.service import pipeline
from tests.api.batches.lines import Line, problem, send
from tests.api.large_transfers import chunk
from tests.api.server import RunningServer, memory_node, read_to_end, serving
from tests.suites import cases
from tests.waiting import DEADLINE_S, until


def test_results_are_in_request_order_with_keys(server: RunningServer) -> None:
    put, got, deleted, gone = send(
        server,
        {"op": "put", "kind": "kv", "key": "b/1", "value": "grüße", "type": "text/plain"},
        {"op": "get", "kind": "kv", "key": "b/1"},
        {"op": "delete", "key": "b/1"},
        {"op": "get", "key": "b/1"},
    )
    assert [line["key"] for line in (put, got, deleted, gone)] == ["b/1"] * 4
    assert [line["line"] for line in (put, got, deleted, gone)] == [1, 2, 3, 4]
    assert [line["status"] for line in (put, got, deleted, gone)] == [201, 200, 204, 404]
    assert got["value_base64"] == b64encode("grüße".encode()).decode()
    assert got["type"] == "text/plain"
    assert (got["etag"], got["stamp"], got["dot"]) == (put["etag"], put["stamp"], put["dot"])
    assert problem(gone) == (404, "not-found")
    assert gone["deleted"] is True


def test_batch_write_is_visible_to_single_get(server: RunningServer) -> None:
    before_ms = server.node.now().wall_ms
    (put,) = send(server, {"op": "put", "key": "b/bytes", "value_base64": "AP8=", "ttl": 600.5})
    response = server.get("/v1/kv/b/bytes")
    assert (response.status, response.body, response.headers["etag"]) == (200, b"\x00\xff", put["etag"])
    assert before_ms <= int(response.headers["kv-expires"]) - 600_500 <= server.node.now().wall_ms
    (got,) = send(server, {"op": "get", "key": "b/bytes"})
    assert got["expires_ms"] == int(response.headers["kv-expires"])


def test_siblings_and_contexts_behave_as_in_single_requests(server: RunningServer) -> None:
    put = {"op": "put", "kind": "mv", "key": "b/mv"}
    get = {"op": "get", "kind": "mv", "key": "b/mv"}
    first, second, both = send(server, {**put, "value": "1"}, {**put, "value": "2"}, get)
    assert [line["status"] for line in (first, second, both)] == [201, 204, 300]
    siblings = cast(list[Line], both["siblings"])
    assert [sibling["value"] for sibling in siblings] == ["MQ==", "Mg=="]
    assert [sibling["dot"] for sibling in siblings] == [first["dot"], second["dot"]]
    _, resolved = send(server, {**put, "value": "3", "context": both["context"]}, get)
    assert (resolved["status"], len(cast(list[Line], resolved["siblings"]))) == (200, 1)
    deleted, gone = send(server, {**put, "op": "delete", "context": resolved["context"]}, get)
    assert (deleted["status"], gone["status"], gone["deleted"]) == (204, 404, True)
    assert gone["context"] == deleted["context"]


@pytest.mark.slow
def test_get_sees_earlier_writes_but_not_later_ones(server: RunningServer) -> None:
    documents: list[object] = []
    for number in range(200):
        documents.append({"op": "put", "key": "b/order", "value": str(number)})
        documents.append({"op": "get", "key": "b/order"})
        documents.append({"op": "put", "key": "b/order", "value": "later"})
    results = send(server, *documents)
    values = [line["value_base64"] for line in results[1::3]]
    assert values == [b64encode(str(number).encode()).decode() for number in range(200)]


BAD_LINES: list[tuple[object, int, str]] = [
    (b"{", 400, "bad-line"),
    (b"[]", 400, "bad-line"),
    (b"\xff", 400, "bad-line"),
    (b"[" * 100_000, 400, "bad-line"),
    (b"1" * 100_000, 400, "bad-line"),
    ({}, 400, "bad-line"),
    ({"op": "patch", "key": "x"}, 400, "bad-line"),
    ({"op": 1, "key": "x"}, 400, "bad-line"),
    ({"op": "put", "key": "x"}, 400, "bad-line"),
    ({"op": "put", "key": "x", "value": "1", "value_base64": "MQ=="}, 400, "bad-line"),
    ({"op": "put", "key": "x", "value": 1}, 400, "bad-line"),
    ({"op": "put", "key": "x", "value": None}, 400, "bad-line"),
    ({"op": "put", "key": "x", "value": "\ud800"}, 400, "bad-line"),
    ({"op": "put", "key": "x", "value_base64": "MQ="}, 400, "bad-line"),
    ({"op": "put", "key": "x", "value_base64": "ü"}, 400, "bad-line"),
    ({"op": "put", "key": "x", "kind": "lv", "value": "1"}, 400, "bad-line"),
    ({"op": "get", "key": "x", "value": "1"}, 400, "bad-line"),
    ({"op": "delete", "key": "x", "ttl": 1}, 400, "bad-line"),
    ({"op": "put", "key": "x", "valeu": "1"}, 400, "bad-line"),
    ({"op": "get"}, 400, "bad-key"),
    ({"op": "get", "key": ""}, 400, "bad-key"),
    ({"op": "get", "key": "k" * 1_025}, 400, "bad-key"),
    ({"op": "put", "key": "x", "value": "1", "ttl": 0}, 400, "bad-ttl"),
    ({"op": "put", "key": "x", "value": "1", "ttl": True}, 400, "bad-ttl"),
    ({"op": "put", "key": "x", "value": "1", "ttl": "1"}, 400, "bad-ttl"),
    (b'{"op":"put","key":"x","value":"1","ttl":Infinity}', 400, "bad-ttl"),
    (b'{"op":"put","key":"x","value":"1","ttl":1e999}', 400, "bad-ttl"),
    ({"op": "put", "key": "x", "value": "1", "context": "AAAA"}, 400, "bad-context"),
    ({"op": "put", "kind": "mv", "key": "x", "value": "1", "context": "AAAA"}, 400, "bad-context"),
    ({"op": "put", "key": "x", "value": "1", "type": "text"}, 415, "bad-content-type"),
    ({"op": "put", "key": "x", "value": "v" * (VALUE_BYTES_MAX + 1)}, 413, "value-too-large"),
    (b" " * (handler.LINE_BYTES_MAX + 1), 413, "line-too-long"),
]


@cases(("line", "status", "name"), BAD_LINES, ids=lambda value: str(value)[:40], quick=3)
def test_invalid_line_fails_without_affecting_others(
    server: RunningServer, line: object, status: int, name: str
) -> None:
    good = {"op": "put", "key": "b/good", "value": "1"}
    before, bad, after = send(server, good, line, good)
    assert problem(bad) == (status, name)
    assert bad["line"] == 2
    assert before["status"] in (201, 204)
    assert after["status"] == 204
    assert server.get("/v1/kv/x").status == server.get("/v1/mv/x").status == 404


@pytest.mark.parametrize(
    ("line", "detail"),
    [
        ({"op": "put", "key": 1, "value": "v"}, "key must"),
        ({"op": "put", "key": "x", "value": None}, "value must"),
        ({"op": "put", "key": "x", "kind": "lv", "value": "v"}, "kv, mv, set or map"),
        ({"op": "put", "key": "x", "value_base64": "MQ="}, "RFC 4648"),
        ({"op": "put", "key": "x", "value": "\ud800"}, "as value_base64"),
        ({"op": "put", "key": "x", "value": "v", "ttl": "1"}, "ttl must"),
        ({"op": ["put"], "key": "x"}, "put, get, delete, add or touch"),
        (b'{"op": "get", "key": "x"', "jq -c"),
    ],
)
def test_invalid_line_error_gives_reason(server: RunningServer, line: object, detail: str) -> None:
    (response,) = send(server, line)
    assert problem(response)[0] == 400
    assert detail in str(cast(Line, response["problem"])["detail"])


def test_lines_are_read_as_the_standard_library_reads_json() -> None:
    rng = Random(seed := randrange(1 << 32))
    print(f"seed {seed}")
    valid_line = rb'{"op":"put","key":"k\u00e9\n","value_base64":"AAE=","ttl":1.5e1,"type":"a/b"}'
    for _ in range(20_000):
        raw = bytearray(valid_line)
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(raw))
            raw[at : at + rng.randrange(2)] = rng.choice([b"", b" ", b'"', b"\\", b"=", b"0", b"\xc3", b","])
        try:
            operation = parse_operation(bytes(raw))
        except PARSE_ERRORS:
            continue
        fields = json.loads(raw.decode())
        assert isinstance(operation, Put)
        assert (operation.name, operation.type) == (fields.get("key", ""), fields.get("type", ""))
        if operation.value_base64 is not UNSET:
            assert operation.value_base64 == b64decode(fields["value_base64"], validate=True)
        assert operation.ttl == fields.get("ttl", UNSET)


def test_unknown_field_error_suggests_close_match(server: RunningServer) -> None:
    (line,) = send(server, {"op": "put", "key": "x", "valeu": "1"})
    assert "mean 'value'" in str(cast(Line, line["problem"])["detail"])


def test_blank_lines_and_empty_body_yield_no_results(server: RunningServer) -> None:
    assert send(server) == []
    assert [line["line"] for line in send(server, b"", b"", {"op": "get", "key": "none"}, b"")] == [3]


def test_the_largest_value_fits_a_line_both_ways(server: RunningServer) -> None:
    encoded = b64encode(b"\xff" * VALUE_BYTES_MAX).decode()
    put, got = send(
        server, {"op": "put", "key": "b/big", "value_base64": encoded}, {"op": "get", "key": "b/big"}
    )
    assert put["status"] == 201
    assert got["value_base64"] == encoded


def test_read_error_does_not_affect_other_lines(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(keys: Sequence[Key]) -> None:
        raise RuntimeError("a bug")

    monkeypatch.setattr(server.node.replica.rows, "read_many", fail)
    bug, put = send(server, {"op": "get", "key": "a"}, {"op": "put", "key": "b/after", "value": "1"})
    assert problem(bug) == (500, "internal-error")
    assert put["status"] in (201, 204)


HEAD = b"POST /v1/batch HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n"


def receive_until(raw: socket.socket, marker: bytes) -> bytes:
    received = b""
    while marker not in received:
        part = raw.recv(65_536)
        assert part, received
        received += part
    return received


def test_result_is_streamed_before_next_line_arrives(server: RunningServer) -> None:
    with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as raw:
        raw.sendall(HEAD + b"Expect: 100-continue\r\n\r\n")
        receive_until(raw, b"HTTP/1.1 200 OK\r\n")
        for number in range(1, 4):
            raw.sendall(chunk(b'{"op":"put","key":"b/talk","value":"1"}\n'))
            receive_until(raw, b'"line":%d,' % number)
        raw.sendall(b"0\r\n\r\nGET /livez HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n")
        assert read_to_end(raw).endswith(b"ok\n")


def test_stall_within_line_times_out_and_closes_connection(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(body, "BODY_TIMEOUT_S", 0.2)
    line = b'{"op":"put","key":"b/stall","value":"1"}\n'
    response = server.send_raw(HEAD + b"\r\n" + chunk(line) + chunk(b'{"op"'))
    assert response.startswith(b"HTTP/1.1 200 OK\r\n")
    assert b'"status":201' in response
    assert b"/problems/request-timeout" in response


def test_a_garbled_body_ends_the_batch_with_a_problem(server: RunningServer) -> None:
    line = b'{"op":"put","key":"b/garbled","value":"1"}\n'
    response = server.send_raw(HEAD + b"\r\n" + chunk(line) + b"zz\r\n")
    assert b"/problems/bad-request" in response or response.startswith(b"HTTP/1.1 400 ")


@pytest.mark.slow
def test_lines_in_flight_are_bounded_and_results_stay_ordered(monkeypatch: pytest.MonkeyPatch) -> None:
    node = memory_node()
    in_flight = peak = 0
    begin_writes = node.begin_writes

    def begin_slowly(writes: Sequence[Write], reply: Reply, _origin: object) -> None:
        nonlocal in_flight, peak
        in_flight += len(writes)
        peak = max(peak, in_flight)

        def end() -> None:
            nonlocal in_flight
            in_flight -= len(writes)
            begin_writes(writes, reply)

        asyncio.get_running_loop().call_later(0.001 * (len(writes[0].key) % 3), end)

    monkeypatch.setattr(node, "begin_writes", begin_slowly)
    monkeypatch.setattr(pipeline, "IN_FLIGHT_MAX", 7)
    puts = [{"op": "put", "key": "k" * (1 + i % 50), "value": "1"} for i in range(300)]
    with serving(node) as server:
        results = send(server, *(line for put in puts for line in (put, {"op": "get", "key": "none"})))
    assert [line["line"] for line in results] == list(range(1, 601))
    assert [line["status"] for line in results[1::2]] == [404] * 300
    assert 1 < peak <= 7


@pytest.mark.slow
def test_client_that_does_not_read_causes_backpressure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pipeline, "BYTES_IN_FLIGHT_MAX", 1 << 20)
    read_count = 0
    with serving(memory_node()) as server:
        server.put("/v1/kv/big", b"x" * (1 << 20))
        read_many = server.node.replica.rows.read_many

        def count(keys: Sequence[Key]) -> object:
            nonlocal read_count
            read_count += len(keys)
            return read_many(keys)

        def is_blocked() -> bool:
            return any(conn._writer.deadline_s < inf for conn in server.api._connections.opened)

        monkeypatch.setattr(server.node.replica.rows, "read_many", count)
        with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as raw:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            raw.sendall(HEAD + b"\r\n" + chunk(b'{"op":"get","key":"big"}\n' * 500))
            until(lambda: read_count)
            until(lambda: server.in_loop(is_blocked), "the write buffer is full")
            for _ in range(500):  # enough iterations of the loop for every line
                server.in_loop(lambda: None)
        assert 0 < read_count < 30


def test_disconnect_leaks_no_connection_and_logs_no_error(caplog: pytest.LogCaptureFixture) -> None:
    lines_sent = b'{"op":"put","key":"a","value":"1"}\n' * 300 + b'{"op"'
    with serving(memory_node()) as server:
        for number in range(4):
            with socket.create_connection(("127.0.0.1", server.port), timeout=DEADLINE_S) as raw:
                raw.sendall(HEAD + b"\r\n" + chunk(lines_sent))
                if number % 2:
                    receive_until(raw, b'"line":1,')
                if number >= 2:  # close with RST instead of FIN
                    raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        until(lambda: not server.api.connection_count)
        assert server.get("/v1/kv/a").status == 200
    assert not caplog.records


def test_a_compressed_batch_is_415(server: RunningServer) -> None:
    response = server.call("POST", "/v1/batch", b"x", {"Content-Encoding": "gzip"})
    assert (response.status, response.problem) == (415, "content-encoding")
