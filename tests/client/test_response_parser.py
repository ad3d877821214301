"""The response parser: the rules of RFC 9112, its limits, and seeded fuzzing against llhttp."""

from itertools import pairwise
from random import Random

import httptools
import pytest

from kvgossip.client.http.response_parser import (
    CHUNK_LINE_BYTES_MAX,
    HEAD_BYTES_MAX,
    INTERIM_RESPONSES_MAX,
    TRAILERS_MAX,
    BrokenResponse,
    EncodedResponse,
    NotHttp,
    ResponseError,
    ResponseParser,
    parse_simple_response,
    take_lines,
)

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


def fields_of(headers):
    return {name.lower(): headers.get_all(name) for name in headers}


def parse(pieces, method="GET"):
    """Return status, headers, body and whether the connection is reusable. It closes after the pieces."""
    parser = ResponseParser(method)
    body = b"".join(map(parser.feed, pieces))
    if not parser.is_complete:
        parser.feed(b"")
    assert parser.is_complete
    return parser.status, fields_of(parser.headers), body, parser.is_reusable


def single_bytes(data):
    return [data[offset : offset + 1] for offset in range(len(data))]


@pytest.mark.parametrize(
    ("data", "body", "is_reusable"),
    [
        (OK + b"Content-Length: 2\r\n\r\nab", b"ab", True),
        (OK + b"content-length:\t002 \r\nCONTENT-LENGTH: 002\r\n\r\nab", b"ab", True),
        (OK + b"Content-Length: 0\r\n\r\n", b"", True),
        (OK + b"Content-Length: 2\r\n\r\nabc", b"ab", False),
        (OK + b"Content-Length: 2\r\nConnection: te, Close\r\n\r\nab", b"ab", False),
        (OK + b"\r\nab", b"ab", False),
        (OK + b"Content-Encoding: Identity\r\nContent-Length: 2\r\n\r\nab", b"ab", True),
        (OK + b"Content-Encoding: gzip\r\nContent-Length: 0\r\n\r\n", b"", True),
        (b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nab", b"ab", False),
        (b"HTTP/1.0 200 OK\r\nConnection: Keep-Alive\r\nContent-Length: 2\r\n\r\nab", b"ab", True),
        (b"HTTP/1.1 200\nContent-Length: 2\n\nab", b"ab", True),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b"", True),
        (b"HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\n", b"", True),
        (CONTINUE * INTERIM_RESPONSES_MAX + OK + b"Content-Length: 2\r\n\r\nab", b"ab", True),
        (CHUNKED + b"1;a=b\r\na\r\nA \r\n0123456789\r\n0\r\nTrailer: x\r\n\r\n", b"a0123456789", True),
        (OK + b"Content-Length: 9\r\nTransfer-Encoding: Chunked\r\n\r\n2\nab\n0\n\n", b"ab", True),
    ],
)
def test_the_end_of_a_body_is_found_however_the_bytes_arrive(data, body, is_reusable):
    assert parse([data])[2:] == (body, is_reusable)
    assert parse(single_bytes(data)) == parse([data])


def test_the_response_to_a_head_request_has_no_body():
    data = OK + b"Content-Length: 2\r\n\r\n"
    assert parse([data], "HEAD")[2:] == (b"", True)
    assert parse_simple_response("HEAD", data).body == b""
    assert parse_simple_response("GET", data) is None


def test_headers_are_unfolded_and_found_in_any_case():
    parser = ResponseParser("GET")
    parser.feed(OK + b"X-Tag: \xc9a\r\n\t b \r\nTag:\r\nTAG: 2\r\ncontent-type: Text/HTML ; a=B\r\n\r\n")
    headers = parser.headers
    assert (headers["x-tag"], headers.get("Tag"), headers.get_all("Tag")) == ("Éa b", "", ["", "2"])
    assert (headers.get("Ta"), headers.get("Ta", 0), "Ta" in headers, "tAG" in headers) == (
        None,
        0,
        False,
        True,
    )
    assert headers.media_type == "text/html"


REJECTED = {
    "ssh": (b"S", NotHttp),
    "tls-alert": (b"\x15", NotHttp),
    "http-2": (b"HTTP/2", NotHttp),
    "short-status": (b"HTTP/1.1 20 OK\r\n", NotHttp),
    "long-status": (b"HTTP/1.1 2000\r\n", NotHttp),
    "upgrade": (b"HTTP/1.1 101 Switching Protocols\r\n\r\n", NotHttp),
    "no-colon": (OK + b"Header\r\n\r\n", NotHttp),
    "space-in-name": (OK + b"Content-Length : 1\r\n\r\n", NotHttp),
    "bare-cr": (OK + b"A: b\rContent-Length: 1\r\n\r\n", NotHttp),
    "nul": (OK + b"A: \0\r\n\r\n", NotHttp),
    "two-lengths": (OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n", NotHttp),
    **{
        f"length-{text[:4]!r}": (OK + b"Content-Length: %b\r\n\r\n" % text, NotHttp)
        for text in (b"", b"-1", b"+1", b"1_0", b"0x1", b"\xb2", b"9" * 5_000)
    },
    **{
        f"coding-{text!r}": (OK + text + b"\r\nContent-Length: 2\r\n\r\nab", EncodedResponse)
        for text in (
            b"Content-Encoding: gzip",
            b"content-encoding: br\r\nContent-Encoding: identity",
            b"Transfer-Encoding: gzip",
            b"Transfer-Encoding: gzip, chunked",
            b"Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked",
            b"Transfer-Encoding: chunked, chunked",
            b"Transfer-Encoding: chunked,",
        )
    },
    "endless-status": (OK[:-2].ljust(HEAD_BYTES_MAX), NotHttp),
    "endless-headers": (OK + b"a:\n" * (HEAD_BYTES_MAX // 3), NotHttp),
    "endless-interim": (CONTINUE * (INTERIM_RESPONSES_MAX + 1), NotHttp),
    **{
        f"chunk-{text[:4]!r}": (CHUNKED + text + b"\r\n", BrokenResponse)
        for text in (b"", b"-1", b"0x1", b"1_0", b"f" * 17)
    },
    "long-chunk": (CHUNKED + b"1\r\nab", BrokenResponse),
    "endless-extension": (CHUNKED + b"1;" + b"x" * CHUNK_LINE_BYTES_MAX, BrokenResponse),
    "endless-trailers": (CHUNKED + b"0\r\n" + b"a: b\r\n" * (TRAILERS_MAX + 1), BrokenResponse),
}


@pytest.mark.parametrize("name", REJECTED)
def test_a_malformed_response_is_rejected_without_waiting_for_more(name):
    data, error = REJECTED[name]
    assert parse_simple_response("GET", data) is None
    for size in (len(data), len(data) // 100 + 1):
        parser = ResponseParser("GET")
        with pytest.raises(error):
            [parser.feed(data[offset : offset + size]) for offset in range(0, len(data), size)]


def test_a_head_may_be_as_long_as_the_limit_and_no_longer():
    head = (OK + b"Content-Length: 0\r\nKv-Session: ").ljust(HEAD_BYTES_MAX - 4, b"x")
    assert parse([head + b"\r\n\r\n"])[0] == 200
    assert parse_simple_response("GET", head + b"x\r\n\r\n") is None
    with pytest.raises(NotHttp):
        parse([head + b"x\r\n\r\n"])


@pytest.mark.parametrize("data", [OK + b"Content-Length: 2\r\n\r\nab", CHUNKED + b"2\r\nab\r\n0\r\n\r\n"])
def test_a_truncated_response_is_never_treated_as_complete(data):
    with pytest.raises(ConnectionResetError):
        parse([])
    for size in range(1, len(data)):
        assert parse_simple_response("GET", data[:size]) is None
        with pytest.raises(NotHttp if size < len(OK) else BrokenResponse):
            parse([data[:size]])


# -- fuzzing

NAMES = [b"ETag", b"Kv-Session", b"Content-Type", b"Cache-Control", b"date", b"Tag", b"X-Content-Length"]
INSERTS = [
    *single_bytes(b"\r\n\0\t :;09fC\xff"),
    *(b"\r\n", b"Content-Length: 1\r\n", b"transfer-encoding: chunked\r\n", b"connection: close\r\n"),
]


def valid_response(rng):
    status = rng.choice([200, 200, 204, 404, 503])
    parts = [rng.randbytes(rng.randint(1, 20)) for _ in range(0 if status == 204 else rng.randrange(3))]
    values = [b"", b"a: b", b" close ", b'"1"']
    lines = [rng.choice(NAMES) + b":" + rng.choice(values) for _ in range(rng.randrange(4))]
    lines += rng.choice(
        [[], [b"Connection: keep-alive"], [b"Connection: keep-alive"], [b"Connection: close"]]
    )
    body, framing = b"".join(parts), rng.random()
    if status != 204 and framing < 0.6:
        lines.append(b"Content-Length: %d" % len(body))
    elif status != 204 and framing < 0.9:
        lines.append(b"Transfer-Encoding: chunked")
        body = b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in [*parts, b""])
    rng.shuffle(lines)
    return b"\r\n".join([b"HTTP/1.%d %d Reason" % (rng.random() < 0.9, status), *lines, b"", body])


def split(rng, data):
    cuts = sorted({0, len(data), *(rng.randrange(len(data)) for _ in range(4))})
    return [data[start:end] for start, end in pairwise(cuts)]


class Llhttp:
    """Parses a valid response with llhttp, the parser of Node.js, as a reference."""

    def __init__(self, data):
        self.fields, self.body = {}, b""
        self.parser = httptools.HttpResponseParser(self)
        self.parser.feed_data(data)

    def on_header(self, name, value):
        self.fields.setdefault(name.decode().lower(), []).append(value.decode().strip())

    def on_headers_complete(self):
        self.status, self.is_reusable = self.parser.get_status_code(), self.parser.should_keep_alive()

    def on_body(self, part):
        self.body += part


def test_valid_responses_are_read_as_llhttp_reads_them():
    rng = Random(1)
    for _ in range(1_000):
        data = valid_response(rng)
        reference = Llhttp(data)
        assert parse(split(rng, data)) == (
            reference.status,
            reference.fields,
            reference.body,
            reference.is_reusable,
        ), data


def outcome_of(pieces, method):
    try:
        return parse(pieces, method)
    except ResponseError as error:
        return type(error)


@pytest.mark.slow
def test_a_damaged_response_has_one_outcome_however_it_arrives_and_whichever_parser_reads_it():
    rng, fast_path_count, rejected_count = Random(2), 0, 0
    for _ in range(4_000):
        data, method = valid_response(rng), rng.choice(["GET", "GET", "PUT", "HEAD"])
        for _ in range(rng.randrange(3)):
            offset = rng.choice([rng.randrange(len(data)), data.find(b"\n", rng.randrange(len(data))) + 1])
            data = data[:offset] + rng.choice([b"", *INSERTS]) + data[offset + rng.randrange(2) :]
        outcome = outcome_of([data], method)
        assert outcome_of(split(rng, data), method) == outcome, data
        rejected_count += outcome in (NotHttp, BrokenResponse)
        response = parse_simple_response(method, data)
        if response is not None:
            fast_path_count += 1
            assert (response.status, fields_of(response.headers), response.body, True) == outcome, data
    assert min(fast_path_count, rejected_count) > 400


def test_the_lines_of_a_stream_do_not_depend_on_its_parts():
    rng, data = Random(3), b"one\n\ntwo\rstill two\r\nrest"
    for _ in range(50):
        pending = bytearray()
        lines = [line for part in split(rng, data) for line in take_lines(pending, part)]
        assert (lines, pending) == ([b"one\n", b"\n", b"two\rstill two\r\n"], b"rest")
