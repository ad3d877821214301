"""What headers say, and which of them are plain."""

import pytest

from kvgossip.api.http.head import HTTP_1_1, Head, PlainHead, Version
from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http_server.header_validation import read_head
from kvgossip.node.write_path.operations import Condition


def head_of(*lines: str, version: Version = HTTP_1_1, method: str = "GET") -> Head:
    return read_head("\r\n".join(lines).encode("latin-1"), version, method)


def test_a_head_is_plain_if_it_says_who_asks_whom_for_what() -> None:
    assert head_of("Host: n").plain == PlainHead("n")
    usual = (
        "host: n:1",
        "User-Agent: a (b) c",
        "Accept: */*",
        "Connection: Keep-Alive",
        "Content-Length: 12",
    )
    assert head_of(*usual).plain == PlainHead("n:1")
    assert head_of(*usual, "Content-Type: a/b; c=d").plain == PlainHead("n:1", "a/b; c=d")
    named = head_of("Host: n", "Authorization: x", "Kv-Session: new", 'If-None-Match: "a"')
    assert named.plain == PlainHead("n", "", "x", "new", Condition(if_none_match=("a",)))
    seen = head_of("Host: n", 'If-Match: "a", "b"', "Kv-Context: AA")
    assert seen.plain == PlainHead("n", condition=Condition(if_match=("a", "b")), context="AA")


@pytest.mark.parametrize(
    "line",
    [
        *("Connection: close", "Transfer-Encoding: chunked", "Expect: 100-continue", "If-Match: a"),
        *(
            "Content-Type: text",
            "Content-Type: multipart/form-data",
            "Content-Encoding: gzip",
        ),
        *(
            "Origin: http://n",
            "origin: null",
            "Sec-Fetch-Site: same-origin",
            "Range: bytes=0-",
            "Cookie: a=b",
        ),
        *("Authorization: ", "Accept: \xff", "Upgrade: h2c", "Content-Range: bytes 0-0/2"),
    ],
)
def test_a_head_with_anything_else_is_not(line: str) -> None:
    assert head_of("Host: n", line).plain is None


def test_a_head_with_a_header_twice_is_not_plain() -> None:
    assert head_of("Host: n", "Accept: a", "accept: b").plain is None


@pytest.mark.parametrize(
    "name", ["Host", "Content-Type", "User-Agent", "Content-Range", "Max-Forwards", "content-location"]
)
def test_a_header_that_has_one_value_comes_once(name: str) -> None:
    with pytest.raises(ProblemError, match=r"one Host header|send only one"):
        head_of("Host: n", f"{name}: n", f"{name.lower()}: n")


@pytest.mark.parametrize(
    ("version", "connection", "keeps_alive"),
    [
        (HTTP_1_1, "keep-alive", True),
        (HTTP_1_1, "upgrade", True),
        (HTTP_1_1, "Keep-Alive, Close", False),
        (Version(1, 0), "upgrade", False),
        (Version(1, 0), "Keep-Alive", True),
    ],
)
def test_a_connection_persists_as_its_version_says(
    version: Version, connection: str, *, keeps_alive: bool
) -> None:
    assert head_of("Host: n", f"Connection: {connection}", version=version).keep_alive == keeps_alive
    assert not head_of("Host: n", f"Connection: {connection}", version=version, method="CONNECT").keep_alive
