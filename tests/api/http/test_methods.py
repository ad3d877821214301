"""A method that HTTP does not have is 501, whether the parser knows it or not."""

import pytest

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http_server.head_parser import HeadParser
from tests.api.server import Served


@pytest.mark.parametrize("method", ["PROPFIND", "PURGE"])
@pytest.mark.parametrize("path", ["/v1/kv/a", "/v1/kv", "/v1/status", "/nowhere"])
def test_one_that_the_parser_knows_is_501(served: Served, method: str, path: str) -> None:
    answer = served.call(method, path)
    assert (answer.status, answer.problem) == (501, "unknown-method")


@pytest.mark.parametrize("method", ["PATCH", "POST", "OPTIONS"])
def test_one_that_the_path_does_not_serve_is_405(served: Served, method: str) -> None:
    assert served.call(method, "/v1/kv/a").status == 405


@pytest.mark.parametrize(
    ("data", "is_method"),
    [
        (b"LIST /v1/kv HTTP/1.1\r\nHost: n\r\n\r\n", True),
        (b"get /v1/kv/a HTTP/1.1\r\nHost: n\r\n\r\n", True),
        (b"M'X-1 /", True),
        (b"hello\r\n", False),
        (b"(GET /v1/kv HTTP/1.1\r\n\r\n", False),
        (b"\x16\x03\x01\x02 /", False),
        (b"GET /v1/kv HTTP/1.1\r\nbad\r\n\r\n", False),
    ],
)
def test_one_that_the_parser_refuses_is_told_from_what_is_not_http(data: bytes, is_method: bool) -> None:
    with pytest.raises(ProblemError) as refused:
        HeadParser().parse(data)
    assert refused.value.problem.status == (501 if is_method else 400)


@pytest.mark.parametrize("method", [b"LIST", b"get"])
def test_one_that_the_parser_refuses_is_501(served: Served, method: bytes) -> None:
    answer = served.send_raw(method + b" /v1/kv/a HTTP/1.1\r\nHost: n\r\n\r\n")
    assert answer.startswith(b"HTTP/1.1 501 ")
