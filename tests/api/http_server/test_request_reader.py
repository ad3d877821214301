"""Request parsing with arbitrary fragmentation, with the head cache, and under request smuggling.

The smuggling cases are published ones. In each, a second request is hidden in the body of the first, and a
proxy would forward both as one. Sources: RFC 9112, section 11.2; CVE-2021-22959, CVE-2022-32213,
CVE-2022-32214 and CVE-2022-32215, all in the parser that httptools wraps; the httptools issue "Request body
lost when Upgrade: h2c + Transfer-Encoding: chunked is used".
"""

import pytest

from kvgossip.api.http.problem import ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http_server.head_cache import CACHED_HEADS_MAX, HeadCache
from kvgossip.api.http_server.head_parser import (
    HEAD_BYTES_MAX,
    HEADER_BYTES_MAX,
    HEADERS_MAX,
    TARGET_BYTES_MAX,
)
from kvgossip.api.http_server.request_reader import OVERHEAD_BYTES_MAX, RequestReader

SMUGGLED = b"GET /hidden HTTP/1.1\r\nHost: n\r\n\r\n"
LIVEZ = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n"
PARSED_LIVEZ = ("GET", b"/livez", b"")
CHUNKED = b"PUT /a HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\n"

ParsedRequest = tuple[str, bytes, bytes]


class StubConnection:
    client = ""
    idle_timeout_s = 1.0

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


def read(*pieces: bytes, head_cache: HeadCache | None = None) -> list[ParsedRequest | int]:
    """Return the method, target and body of each request, or the error status for invalid input."""
    reader = RequestReader(HeadCache() if head_cache is None else head_cache)
    parsed: list[ParsedRequest | int] = []
    requests = []
    for piece in pieces:
        reader.receive(piece)
        while not reader.is_in_body and not (parsed and isinstance(parsed[-1], int)):
            try:
                request = reader.next(StubConnection())
            except ProblemError as error:
                parsed.append(error.problem.status)
                break
            if request is None:
                break
            requests.append(request)
            parsed.append((request.method, request.target, b""))
    for number, request in enumerate(requests):
        if request.content.is_eof():
            parsed[number] = (request.method, request.target, complete_body(request))
    return parsed


def complete_body(request: Request) -> bytes:
    """Read a fully received body without an event loop."""
    if request.content.at_eof():
        return b""
    with pytest.raises(StopIteration) as result:
        request.content.readany().send(None)
    return bytes(result.value.value)


STREAMS = {
    "usual": LIVEZ + b"PUT /v1/kv/a HTTP/1.1\r\nHost: n\r\nContent-Length: 3\r\n\r\nabc" + LIVEZ,
    "empty lines": b"\r\n\r\n" + LIVEZ + b"\r\n" + LIVEZ,
    "chunks": CHUNKED + b"3\r\nabc\r\n8;x=y\r\n\r\n\r\n\r\n\r\n\r\n0\r\n\r\n" + LIVEZ,
    "chunks and trailers": CHUNKED + b"1\r\na\r\n0\r\nHost: evil\r\nA: b\r\n\r\n" + LIVEZ,
    "HTTP/1.0": b"GET /a HTTP/1.0\r\n\r\n" + LIVEZ,
    "an unusual method": b"OPTIONS * HTTP/1.1\r\nHost: n\r\n\r\n" + LIVEZ,
    "no request": LIVEZ + b"hello\r\n\r\n",
}


@pytest.mark.parametrize("name", STREAMS)
def test_parsing_is_independent_of_fragmentation(name: str) -> None:
    stream = STREAMS[name]
    expected, head_cache = read(stream), HeadCache()
    assert expected[0] != 400
    assert expected[-1] in (400, PARSED_LIVEZ)
    assert read(*(stream[at : at + 1] for at in range(len(stream)))) == expected
    for at in range(len(stream)):
        assert read(stream[:at], stream[at:], head_cache=head_cache) == expected, (
            "with the memory of other requests"
        )


def test_chunked_body_is_reassembled_and_trailers_are_ignored() -> None:
    assert read(STREAMS["chunks"]) == [("PUT", b"/a", b"abc" + b"\r\n" * 4), PARSED_LIVEZ]
    reader = RequestReader(HeadCache())
    reader.receive(STREAMS["chunks and trailers"])
    request = reader.next(StubConnection())
    assert request is not None
    assert dict(request.headers) == {"Host": "n", "Transfer-Encoding": "chunked"}


# -- request smuggling

AMBIGUOUS_FRAMING = {
    "CL.TE": b"Content-Length: 5\r\nTransfer-Encoding: chunked",
    "TE.CL": b"Transfer-Encoding: chunked\r\nContent-Length: 5",
    "two lengths": b"Content-Length: 0\r\nContent-Length: 5",
    "two equal lengths": b"Content-Length: 5\r\nContent-Length: 5",
    "a list of lengths": b"Content-Length: 5, 5",
    "a signed length": b"Content-Length: +5",
    "a hexadecimal length": b"Content-Length: 0x5",
    "a length that wraps around": b"Content-Length: 18446744073709551621",
    "a space before the colon": b"Transfer-Encoding : chunked",
    "a tab before the colon": b"Content-Length\t: 5",
    "a vertical tab": b"Transfer-Encoding: \x0bchunked",
    "a zero byte": b"Transfer-Encoding: chunked\x00",
    "a folded line": b"Transfer-Encoding:\r\n chunked",
    "a line that begins with a space": b"A: b\r\n Transfer-Encoding: chunked",
    "a bare LF": b"A: b\nTransfer-Encoding: chunked",
    "a bare CR": b"A: b\rTransfer-Encoding: chunked",
    "an unknown coding": b"Transfer-Encoding: xchunked",
    "a quoted coding": b'Transfer-Encoding: "chunked"',
    "chunked is not the last": b"Transfer-Encoding: chunked, identity",
    "two codings": b"Transfer-Encoding: chunked\r\nTransfer-Encoding: x",
    "no coding": b"Transfer-Encoding:",
    "two hosts": b"Host: m",
}


@pytest.mark.parametrize("name", AMBIGUOUS_FRAMING)
def test_ambiguous_framing_is_rejected_with_all_later_input(name: str) -> None:
    head = b"PUT /a HTTP/1.1\r\nHost: n\r\n" + AMBIGUOUS_FRAMING[name]
    assert read(head + b"\r\n\r\n0\r\n\r\n" + SMUGGLED) == [400]


@pytest.mark.parametrize(
    "body",
    [
        *(
            b"0\n\r\n",
            b"0\r\r\n",
            b"0 \r\n\r\n",
            b"0x0\r\n\r\n",
            b"-0\r\n\r\n",
            b"\r\n0\r\n\r\n",
            b"0;\n\r\n",
        ),
        *(
            b"0;\n\r\n",
            b"1\r\naX0\r\n\r\n",
            b"1\r\na\n0\r\n\r\n",
            b"10000000000000000\r\n",
            b"2\r\na\r\n0\r\n\r\n",
        ),
    ],
)
def test_garbled_chunks_end_the_connection(body: bytes) -> None:
    reader = RequestReader(HeadCache())
    reader.receive(CHUNKED + body + SMUGGLED)
    request = reader.next(StubConnection())
    assert request is not None
    assert reader.has_failed
    reader.receive(SMUGGLED)
    assert reader.is_in_body, "nothing can be found behind it"
    assert not request.content.is_eof()


@pytest.mark.parametrize("framing", ["Content-Length: %d", "Transfer-Encoding: chunked"])
def test_upgrade_request_body_is_not_parsed_as_request(framing: str) -> None:
    """``Upgrade: h2c``, as Java's client sends it with its first request."""
    is_chunked = "%" not in framing
    body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(SMUGGLED), SMUGGLED) if is_chunked else SMUGGLED
    head = (
        "PUT /a HTTP/1.1\r\nHost: n\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
        f"HTTP2-Settings: AAEAAEAAAAIAAAABAAMAAABkAAQBAAAAAAUAAEAA\r\n"
        f"{framing if is_chunked else framing % len(SMUGGLED)}\r\n\r\n"
    ).encode()
    head_cache = HeadCache()
    for _ in range(2):  # the head is cached the second time
        assert read(head + body + LIVEZ, head_cache=head_cache) == [("PUT", b"/a", SMUGGLED), PARSED_LIVEZ]


@pytest.mark.parametrize(
    "line",
    [b"GET  /a HTTP/1.1", b"GET /a  HTTP/1.1", b"GET /a HTTP/1.1 ", b"GET /a RTSP/1.0", b"GET\t/a HTTP/1.1"],
)
def test_a_request_line_has_three_parts_and_single_spaces(line: bytes) -> None:
    assert read(line + b"\r\nHost: n\r\n\r\n") == [400]


def test_chunked_encoding_requires_http_1_1() -> None:
    """An HTTP/1.0 server would mistake the chunks for another request."""
    assert read(CHUNKED.replace(b"1.1", b"1.0") + b"0\r\n\r\n") == [400]


# -- limits


def test_pipelined_requests_stay_unparsed() -> None:
    reader = RequestReader(HeadCache())
    reader.receive(LIVEZ * 10_000)
    assert reader.next(StubConnection()) is not None
    assert reader.buffered_bytes == len(LIVEZ) * 9_999


@pytest.mark.parametrize("part_bytes", [1_000, 1 << 20])
@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"GET /" + b"a" * (TARGET_BYTES_MAX - 1), None),
        (b"GET /" + b"a" * (TARGET_BYTES_MAX + 40), 414),
        (b"GET / HTTP/1.1\r\nHost: n\r\nA: " + b"a" * (HEADER_BYTES_MAX - 3), None),
        (b"GET / HTTP/1.1\r\nHost: n\r\nA: " + b"a" * HEADER_BYTES_MAX, 431),
        (b"GET / HTTP/1.1\r\nHost: n\r\n" + b"A: a\r\n" * (HEADERS_MAX - 1), None),
        (b"GET / HTTP/1.1\r\nHost: n\r\n" + b"A: a\r\n" * (HEADERS_MAX + 1), 431),
        (b"GET / HTTP/1.1\r\n" + (b"A: " + b"a" * 50_000 + b"\r\n") * (HEAD_BYTES_MAX // 50_000 + 1), 431),
    ],
)
def test_partial_head_is_rejected_once_too_long(head: bytes, status: int | None, part_bytes: int) -> None:
    pieces = [head[at : at + part_bytes] for at in range(0, len(head), part_bytes)]
    assert read(*pieces) == ([] if status is None else [status])


@pytest.mark.parametrize("endless", [b"1;", b"0\r\nA: ", b"1;" + b"a" * 1_000 + b"\r\nx\r\n"])
def test_chunk_extensions_and_trailers_are_limited(endless: bytes) -> None:
    reader = RequestReader(HeadCache())
    reader.receive(CHUNKED + endless)
    assert reader.next(StubConnection()) is not None
    more = endless if endless.endswith(b"\n") else b"a" * 1_000
    for _ in range(OVERHEAD_BYTES_MAX // 900):
        reader.receive(more)
    assert reader.has_failed


def test_one_byte_chunks_are_accepted() -> None:
    assert read(CHUNKED + b"1\r\na\r\n" * 30_000 + b"0\r\n\r\n") == [("PUT", b"/a", b"a" * 30_000)]


# -- head cache


def test_head_cache_is_bounded_and_omits_rejected_heads() -> None:
    head_cache = HeadCache()
    for number in range(2 * CACHED_HEADS_MAX):
        assert read(b"GET /a HTTP/1.1\r\nHost: n%d\r\n\r\n" % number, head_cache=head_cache) == [
            ("GET", b"/a", b"")
        ]
        assert len(head_cache) <= CACHED_HEADS_MAX
    head_cache = HeadCache()
    read(b"GET /a HTTP/1.1\r\nHost: n\r\nHost: n\r\n\r\n", head_cache=head_cache)
    assert len(head_cache) == 0


def test_cached_head_applies_only_to_its_version() -> None:
    head_cache = HeadCache()
    assert read(b"GET /a HTTP/1.0\r\nA: b\r\n\r\n", head_cache=head_cache) == [("GET", b"/a", b"")]
    assert read(b"GET /a HTTP/1.1\r\nA: b\r\n\r\n", head_cache=head_cache) == [400]


def test_prefix_of_cached_head_is_incomplete() -> None:
    head_cache = HeadCache()
    read(LIVEZ, head_cache=head_cache)
    for end in range(len(LIVEZ)):
        assert read(LIVEZ[:end], head_cache=head_cache) == []
