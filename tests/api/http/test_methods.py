"""A method that a path lacks gets 405, and a nonstandard one 501, whether or not the parser knows it."""

from itertools import product

import pytest

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http_server.head_parser import HeadParser
from tests.api.server import RunningServer


@pytest.mark.parametrize("method", ["PROPFIND", "PURGE"])
@pytest.mark.parametrize("path", ["/v1/kv/a", "/v1/kv", "/v1/status", "/nowhere"])
def test_extension_method_is_501(server: RunningServer, method: str, path: str) -> None:
    response = server.call(method, path)
    assert (response.status, response.problem) == (501, "unknown-method")


@pytest.mark.parametrize(
    ("paths", "methods", "allowed"),
    [
        ("/livez /readyz /v1/status /v1/cluster/members /v1/cluster/check", "PUT POST DELETE", "GET, HEAD"),
        ("/v1/batch", "GET PUT DELETE", "POST"),
        ("/v1/kv", "PUT POST PATCH", "GET, HEAD, DELETE"),
        ("/v1/kv/a", "PATCH OPTIONS TRACE", "GET, HEAD, PUT, DELETE, POST"),
        ("/v1/kv/a", "POST", "GET, HEAD, PUT, DELETE"),
        ("/v1/mv/a", "POST PATCH OPTIONS TRACE", "GET, HEAD, PUT, DELETE"),
    ],
)
def test_other_methods_are_405_with_allow(
    server: RunningServer, paths: str, methods: str, allowed: str
) -> None:
    for path, method in product(paths.split(), methods.split()):
        response = server.call(method, path)
        assert (response.status, response.problem) == (405, "method-not-allowed"), (method, path)
        assert response.headers["allow"] == allowed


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
def test_unknown_method_is_distinguished_from_non_http_input(data: bytes, is_method: bool) -> None:
    with pytest.raises(ProblemError) as rejected:
        HeadParser().parse(data)
    assert rejected.value.problem.status == (501 if is_method else 400)


@pytest.mark.parametrize("method", [b"LIST", b"get"])
def test_method_unknown_to_parser_is_501(server: RunningServer, method: bytes) -> None:
    response = server.send_raw(method + b" /v1/kv/a HTTP/1.1\r\nHost: n\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 501 ")
