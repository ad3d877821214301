"""Batches from files as people save them: the result of the clean file, or a message that names the cause."""

import json
from typing import Any, cast

import pytest

from kvgossip.api.batches import handler as batch
from tests.api.server import Served

PUT = b'{"op": "put", "key": "files/a", "value": "1"}'
GET = b'{"op": "get", "key": "files/a"}'


def answers(served: Served, body: bytes) -> list[dict[str, Any]]:
    answer = served.call("POST", "/v1/batch", body)
    return [cast(dict[str, Any], json.loads(line)) for line in answer.body.splitlines()]


def details(served: Served, body: bytes) -> list[str]:
    return [str(line["problem"]["detail"]) for line in answers(served, body)]


@pytest.mark.parametrize(
    "body",
    [
        PUT + b"\n" + GET,
        b"\xef\xbb\xbf" + PUT + b"\n" + GET + b"\n",
        PUT + b"\r\n" + GET + b"\r\n",
        PUT + b" \t\r\n" + GET + b"\n  \t\r\n\r",
    ],
)
def test_a_file_gives_the_result_of_the_clean_one(served: Served, body: bytes) -> None:
    put, got = answers(served, body)
    assert (put["status"] in (201, 204), got["status"], got["value_base64"]) == (True, 200, "MQ==")
    assert [put["line"], got["line"]] == [1, 2]


def test_line_numbers_are_those_of_an_editor(served: Served) -> None:
    body = b"\xef\xbb\xbf\n" + PUT + b"\n \t\r\n\n" + GET + b"\n"
    assert [line["line"] for line in answers(served, body)] == [2, 5]


def test_objects_without_line_ends_are_told_how_curl_keeps_them(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    (detail,) = details(served, PUT + GET)
    assert "curl -d, which strips newlines" in detail
    assert "--data-binary @file" in detail
    monkeypatch.setattr(batch, "LINE_BYTES_MAX", 50)
    assert "--data-binary @file" in details(served, PUT + GET)[0]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_utf_16_is_named_as_such(served: Served, encoding: str) -> None:
    first, *_ = details(served, (PUT + b"\n" + GET).decode().encode(encoding))
    assert "UTF-16" in first
    assert "save the file as UTF-8" in first


def test_a_json_list_is_told_to_be_lines(served: Served) -> None:
    body = b"[\n" + PUT + b",\n" + PUT + b",\n" + GET + b"\n]"
    assert all("not a JSON array" in answer["problem"]["detail"] for answer in answers(served, body)[:3])
    assert "not a JSON array" in answers(served, b"[" + PUT + b"]")[0]["problem"]["detail"]
