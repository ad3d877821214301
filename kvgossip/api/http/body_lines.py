"""The lines of a body that may be endless: each bounded in bytes and time, none kept.

A line has the deadline of a body (``api/http/body.py``), counted from the end of the line before it. The time
counts only while we wait for the client, so a client that we do not read from is not late.
"""

import asyncio
from codecs import BOM_UTF8, BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import AsyncIterator

from kvgossip.api.http.body import BODY_BYTES_PER_S_MIN, BODY_TIMEOUT_S
from kvgossip.api.http.body_stream import BodyError
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request

BLANK = b""


async def read_lines(request: Request, *, bytes_max: int) -> AsyncIterator[list[bytes | None]]:
    """The lines that have come, without line ends. One of white space alone is ``BLANK``.

    None stands for a line with more than ``bytes_max`` bytes. Raises ``ProblemError`` if the client is too
    slow, or the body is garbled or UTF-16.
    """
    buffer, is_too_long, is_first = bytearray(), False, True
    async for chunk in _read_chunks(request):
        *segments, rest = chunk.split(b"\n")
        lines: list[bytes | None] = []
        for segment in segments:
            full_line = bytes(buffer) + segment if buffer else segment
            if is_first:
                full_line, is_first = _strip_bom(full_line), False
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
        yield [None if is_too_long else BLANK if full_line.isspace() else full_line]


def _strip_bom(first_line: bytes) -> bytes:
    """The first line without the byte-order mark that some editors put there.

    Raises ``ProblemError`` (400) if the mark is that of UTF-16, whose lines end otherwise.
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
