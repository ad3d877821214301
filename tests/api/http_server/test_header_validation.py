"""Header validation, and eligibility for the fast path."""

import pytest

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http.request import HTTP_1_1, FastPathHeaders, HttpVersion, RequestHead
from kvgossip.api.http_server.header_validation import parse_headers
from kvgossip.replica.writes.operations import Condition


def head_of(*lines: str, version: HttpVersion = HTTP_1_1, method: str = "GET") -> RequestHead:
    return parse_headers("\r\n".join(lines).encode("latin-1"), version, method)


def test_common_headers_are_eligible_for_fast_path() -> None:
    assert head_of("Host: n").fast_path_headers == FastPathHeaders("n")
    usual = (
        "host: n:1",
        "User-Agent: a (b) c",
        "Accept: */*",
        "Connection: Keep-Alive",
        "Content-Length: 12",
    )
    assert head_of(*usual).fast_path_headers == FastPathHeaders("n:1")
    assert head_of(*usual, "Content-Type: a/b; c=d").fast_path_headers == FastPathHeaders("n:1", "a/b; c=d")
    named = head_of("Host: n", "Authorization: x", "Kv-Session: new", 'If-None-Match: "a"')
    assert named.fast_path_headers == FastPathHeaders("n", "", "x", "new", Condition(if_none_match=("a",)))
    seen = head_of("Host: n", 'If-Match: "a", "b"', "Kv-Context: AA")
    assert seen.fast_path_headers == FastPathHeaders(
        "n", condition=Condition(if_match=("a", "b")), context="AA"
    )


@pytest.mark.parametrize(
    "line",
    [
        *("Connection: close", "Transfer-Encoding: chunked", "Expect: 100-continue", "Origin: http://n"),
        *("Sec-Fetch-Site: same-origin", "Range: bytes=0-", "Cookie: a=b", "Upgrade: h2c", "X: \xff\r\nX:"),
    ],
)
def test_headers_of_proxies_and_browsers_are_eligible_for_fast_path(line: str) -> None:
    assert head_of("Host: n", line).fast_path_headers is not None


@pytest.mark.parametrize(
    "line",
    [
        *("Transfer-Encoding: gzip, chunked", "If-Match: a", "Cookie: kv-session=new", "Kv-TTL: 1"),
        *("Content-Type: text", "Content-Encoding: gzip"),
        *("Authorization: ", "Kv-Context:", "Accept: \xff", "Content-Range: bytes 0-0/2"),
    ],
)
def test_other_headers_are_not_eligible_for_fast_path(line: str) -> None:
    assert head_of("Host: n", line).fast_path_headers is None


def test_repeated_header_is_not_eligible_for_fast_path() -> None:
    assert head_of("Host: n", "Accept: a", "accept: b").fast_path_headers is None


@pytest.mark.parametrize(
    "name", ["Host", "Content-Type", "User-Agent", "Content-Range", "Max-Forwards", "content-location"]
)
def test_repeated_singleton_header_is_rejected(name: str) -> None:
    with pytest.raises(ProblemError, match=r"one Host header|send only one"):
        head_of("Host: n", f"{name}: n", f"{name.lower()}: n")


@pytest.mark.parametrize(
    ("version", "connection", "keeps_alive"),
    [
        (HTTP_1_1, "keep-alive", True),
        (HTTP_1_1, "upgrade", True),
        (HTTP_1_1, "Keep-Alive, Close", False),
        (HttpVersion(1, 0), "upgrade", False),
        (HttpVersion(1, 0), "Keep-Alive", True),
    ],
)
def test_keep_alive_depends_on_version_and_connection_header(
    version: HttpVersion, connection: str, *, keeps_alive: bool
) -> None:
    assert head_of("Host: n", f"Connection: {connection}", version=version).keep_alive == keeps_alive
    assert not head_of("Host: n", f"Connection: {connection}", version=version, method="CONNECT").keep_alive
