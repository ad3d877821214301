"""Reads request bodies, whole or line by line, with a size limit and a deadline.

Reading stops at the limit, regardless of the declared length. The deadline is ``BODY_TIMEOUT_S``, plus one
second for every ``BODY_BYTES_PER_S_MIN`` bytes received. This accommodates slow links, but disconnects
clients that only trickle data.
"""

import asyncio
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import AsyncIterator
from functools import partial

from kvgossip.api.http.body_stream import BodyError, TruncatedBodyError
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse
from kvgossip.config import VALUE_BYTES_MAX

BODY_TIMEOUT_S = 10.0
BODY_BYTES_PER_S_MIN = 16 << 10
"""The minimum transfer rate, at which a value of 1 MiB takes 64 s."""


BLANK = b""


async def read_body(
    request: Request, *, problem: Problem, limit: str, bytes_max: int = VALUE_BYTES_MAX
) -> bytes:
    """Read the complete body. Raises ``ProblemError``, with ``problem`` if it exceeds ``bytes_max``.

    ``limit`` is the name under which the error document reports ``bytes_max``.
    """
    reject_encoded_body(request)
    _reject_content_range(request)
    if request.body is not None and len(request.body) <= bytes_max:
        return request.body  # it arrived with the headers, so it needs no stream and no deadline
    too_large = partial(
        ProblemError,
        problem,
        f"the body is larger than the limit of {bytes_max} bytes",
        limit=limit,
        limit_value=bytes_max,
        must_close=True,
    )
    declared = request.content_length
    if declared is not None and declared > bytes_max:
        raise too_large()
    content = request.content
    if not content.is_eof():
        handle_expect_header(request)
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + BODY_TIMEOUT_S
    chunks: list[bytes] = []
    size = 0
    try:
        while not content.at_eof():
            async with asyncio.timeout_at(deadline_s + size / BODY_BYTES_PER_S_MIN):
                chunk = await content.readany()
            size += len(chunk)
            if size > bytes_max:
                raise too_large()
            chunks.append(chunk)
    except TimeoutError:
        raise ProblemError(
            Problem.REQUEST_TIMEOUT,
            f"the body arrived too slowly (bytes received: {size}); it may pause for at most"
            f" {BODY_TIMEOUT_S:.0f} s and must average at least {BODY_BYTES_PER_S_MIN} bytes per second",
            must_close=True,
        ) from None
    except TruncatedBodyError:
        raise ProblemError(
            Problem.BAD_REQUEST,
            "the request ended before its body was complete; send as many bytes as Content-Length declares,"
            " or end a chunked body with the final chunk",
            must_close=True,
        ) from None
    except BodyError:
        raise ProblemError(
            Problem.BAD_REQUEST, "the chunked encoding of the body is invalid", must_close=True
        ) from None
    return chunks[0] if len(chunks) == 1 else b"".join(chunks)


async def read_lines(request: Request, *, bytes_max: int) -> AsyncIterator[list[bytes | None]]:
    """Yield batches of lines as they arrive, without newlines.

    A whitespace-only line becomes ``BLANK``, and a line longer than ``bytes_max`` becomes None. Raises
    ``ProblemError`` if the client is too slow, or the body is malformed or UTF-16.

    Each line gets the deadline of a body, starting at the end of the previous line. Only time spent waiting
    for the client counts, so backpressure from the node cannot cause a timeout.
    """
    buffer = bytearray()
    is_too_long = False
    is_first = True
    async for chunk in _read_chunks(request):
        *segments, rest = chunk.split(b"\n")
        lines: list[bytes | None] = []
        for segment in segments:
            full_line = bytes(buffer) + segment if buffer else segment
            if is_first:
                full_line = _strip_bom(full_line)
                is_first = False
            if is_too_long or len(full_line) > bytes_max:
                lines.append(None)
            else:
                lines.append(BLANK if full_line.isspace() else full_line)
            buffer.clear()
            is_too_long = False
        if lines:
            yield lines
        is_too_long = is_too_long or len(buffer) + len(rest) > bytes_max
        if is_too_long:
            buffer.clear()
        else:
            buffer += rest
    if is_too_long or buffer:
        full_line = _strip_bom(bytes(buffer)) if is_first else bytes(buffer)
        if is_too_long:
            yield [None]
        else:
            yield [BLANK if full_line.isspace() else full_line]


def _strip_bom(first_line: bytes) -> bytes:
    """Remove the UTF-8 byte order mark that some editors add.

    Raises ``ProblemError`` (400) for a UTF-16 mark, because UTF-16 encodes newlines differently.
    """
    if first_line.startswith((BOM_UTF16_LE, BOM_UTF16_BE)):
        raise ProblemError(
            Problem.BAD_LINE, "the body is encoded as UTF-16; save the file as UTF-8", must_close=True
        )
    return first_line.removeprefix(BOM_UTF8)


async def _read_chunks(request: Request) -> AsyncIterator[bytes]:
    content = request.content
    waited_s, size = 0.0, 0
    loop = asyncio.get_running_loop()
    try:
        while not content.at_eof():
            started_s = loop.time()
            async with asyncio.timeout(BODY_TIMEOUT_S + size / BODY_BYTES_PER_S_MIN - waited_s):
                chunk = await content.readany()
            waited_s += loop.time() - started_s
            size += len(chunk)
            if b"\n" in chunk:
                waited_s, size = 0.0, 0
            yield chunk
    except TimeoutError:
        raise ProblemError(
            Problem.REQUEST_TIMEOUT,
            f"a line arrived too slowly; the body may pause for at most {BODY_TIMEOUT_S:.0f} s and must"
            f" average at least {BODY_BYTES_PER_S_MIN} bytes per second",
            must_close=True,
        ) from None
    except BodyError:
        raise ProblemError(
            Problem.BAD_REQUEST, "the chunked encoding of the body is invalid", must_close=True
        ) from None


# -- the headers that describe a body


def reject_encoded_body(request: Request) -> None:
    """Raise ``ProblemError`` for a compressed body: 501 for a transfer coding, otherwise 415.

    The connection decodes only chunked framing. It has already rejected any body whose last transfer coding
    is not chunked, because the length of such a body is unknown.

    Source: RFC 9112, section 6.1.
    """
    codings = request.headers.get("Transfer-Encoding", "chunked")
    if codings.strip().lower() != "chunked":
        raise ProblemError(
            Problem.TRANSFER_CODING,
            "only the chunked transfer coding is supported; send the body uncompressed",
            must_close=True,
        )
    if request.headers.get("Content-Encoding", "identity").lower() != "identity":
        raise ProblemError(
            Problem.CONTENT_ENCODING,
            "values are stored as sent and returned without a Content-Encoding header; send the body"
            " uncompressed",
            headers={"Accept-Encoding": "identity"},
            must_close=True,
        )


def _reject_content_range(request: Request) -> None:
    """Raise ``ProblemError`` (400) for a partial upload, which would replace the entire value.

    ``curl -C`` sends such requests. Source: RFC 9110, section 14.5.
    """
    if "Content-Range" in request.headers:
        raise ProblemError(
            Problem.BAD_REQUEST,
            "partial writes with Content-Range are not supported; send the whole value without that header"
            " (with curl, omit -C and -r)",
            must_close=True,
        )


def handle_expect_header(request: Request) -> None:
    """Send ``100 Continue`` if the client is waiting for it. Raises ``ProblemError``.

    HTTP/1.0 has no interim responses, so its ``Expect`` is ignored (RFC 9110, section 10.1.1).
    """
    expectation = request.headers.get("Expect")
    if expectation is None or request.version.minor == 0 or request.is_continue_sent:
        return
    if expectation.lower() != "100-continue":
        raise ProblemError(
            Problem.UNKNOWN_EXPECTATION, "the only supported value of Expect is 100-continue", must_close=True
        )
    request.is_continue_sent = True
    request.connection.write(b"HTTP/1.1 100 Continue\r\n\r\n")


_FORM_HINT = "the whole multipart form was stored; to store only the file, use curl -T FILE instead of -F"


def is_form(content_type: str) -> bool:
    return content_type.lower().startswith("multipart/form-data")


def add_form_hint(request: Request, response: BufferedResponse) -> BufferedResponse:
    """Add ``Kv-Hint`` if a PUT stored a multipart form (``curl -F``), boundaries included."""
    if is_form(request.headers.get("Content-Type", "")):
        response.add_headers({"Kv-Hint": _FORM_HINT})
    return response
