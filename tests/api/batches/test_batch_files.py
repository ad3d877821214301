"""Batch files with byte order marks, CRLF or common mistakes either work or get a helpful error."""

import json
from typing import Any, cast

import pytest

from kvgossip.api.batches import handler
from tests.api.server import RunningServer

PUT = b'{"op": "put", "key": "files/a", "value": "1"}'
GET = b'{"op": "get", "key": "files/a"}'


def batch_results(server: RunningServer, body: bytes) -> list[dict[str, Any]]:
    response = server.call("POST", "/v1/batch", body)
    return [cast(dict[str, Any], json.loads(line)) for line in response.body.splitlines()]


def details(server: RunningServer, body: bytes) -> list[str]:
    return [str(line["problem"]["detail"]) for line in batch_results(server, body)]


@pytest.mark.parametrize(
    "body",
    [
        PUT + b"\n" + GET,
        b"\xef\xbb\xbf" + PUT + b"\n" + GET + b"\n",
        PUT + b"\r\n" + GET + b"\r\n",
        PUT + b" \t\r\n" + GET + b"\n  \t\r\n\r",
    ],
)
def test_bom_crlf_and_whitespace_are_tolerated(server: RunningServer, body: bytes) -> None:
    put, got = batch_results(server, body)
    assert (put["status"] in (201, 204), got["status"], got["value_base64"]) == (True, 200, "MQ==")
    assert [put["line"], got["line"]] == [1, 2]


def test_line_numbers_count_blank_lines(server: RunningServer) -> None:
    body = b"\xef\xbb\xbf\n" + PUT + b"\n \t\r\n\n" + GET + b"\n"
    assert [line["line"] for line in batch_results(server, body)] == [2, 5]


def test_missing_newlines_error_suggests_curl_data_binary(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    (detail,) = details(server, PUT + GET)
    assert "curl -d" in detail
    assert "--data-binary @file" in detail
    monkeypatch.setattr(handler, "LINE_BYTES_MAX", 50)
    assert "--data-binary @file" in details(server, PUT + GET)[0]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_utf_16_is_diagnosed(server: RunningServer, encoding: str) -> None:
    first, *_ = details(server, (PUT + b"\n" + GET).decode().encode(encoding))
    assert "UTF-16" in first
    assert "UTF-8" in first


def test_json_array_error_suggests_json_lines(server: RunningServer) -> None:
    body = b"[\n" + PUT + b",\n" + PUT + b",\n" + GET + b"\n]"
    assert all(
        "not a JSON array" in response["problem"]["detail"] for response in batch_results(server, body)[:3]
    )
    assert "not a JSON array" in batch_results(server, b"[" + PUT + b"]")[0]["problem"]["detail"]
