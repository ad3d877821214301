"""``POST /v1/batch``: many operations in one request, a JSON line each, answered by a line each, in order.

A batch is not a transaction: a bad line is answered with its problem, and the others go on. Both directions
stream through a ``service/pipeline.py``, so memory does not grow with the length of a batch, except for the
bounded bookkeeping of an ``Idempotency-Key``.
"""

import asyncio
from functools import partial

from kvgossip.api.batches.line_parser import UNREADABLE, explain, is_session, read_operation
from kvgossip.api.batches.operation import Get, change_of, context_of
from kvgossip.api.batches.results import encode_answer, show_problem, show_view, show_written
from kvgossip.api.http.body import answer_expectation, refuse_encoding
from kvgossip.api.http.body_lines import BLANK, read_lines
from kvgossip.api.http.errors import drop_tracebacks, problem_of
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Response
from kvgossip.api.keys.counters_and_ttl import IDEMPOTENCY_HEADER
from kvgossip.api.keys.json_lines import LINES_MEDIA
from kvgossip.api.session import HELD_BYTES, HELD_S, SESSION
from kvgossip.api.streaming_response import Stream
from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.cluster_secret import ClusterSecret
from kvgossip.model.ids import Key
from kvgossip.model.permissions import Act
from kvgossip.node.interface.results import Unneeded, Written
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import Change
from kvgossip.service.caller import Caller
from kvgossip.service.idempotency import BatchReceipts
from kvgossip.service.pipeline import Pipeline

LINE_BYTES_MAX = 2 << 20
"""A value of 1 MiB in base64 takes 1.4 MB."""
TURN_LINES = 16
TURN_BYTES = 16 << 10
"""After this many lines, and before a line of this size, a batch checks whether its time slice is used up."""

_Parsed = tuple[str | None, Key | Change | Exception, VersionVector | None]
"""The key as the client wrote it, the operation or why there is none, and the context of a get."""


async def post(caller: Caller, request: Request, _: Key, query: Query) -> Response:
    refuse_encoding(request)
    if not request.content.is_eof():
        answer_expectation(request)
    caller.permit.use_keys()  # before the first wait, because a permission may be revoked during any
    answer, session = Stream(caller.node, 200, {"Content-Type": LINES_MEDIA}), request.get(SESSION)
    pipeline = Pipeline[bytes](caller)
    reader = asyncio.create_task(_read(caller, request, pipeline))
    try:
        held = b"" if session is None else await _hold(pipeline)
        await answer.prepare(request)
        await answer.write(held)
        while (lines := await pipeline.take_results()) is not None:
            await answer.write(b"".join(lines))
        await reader
    except ProblemError as error:  # the rest of the body cannot be split into lines
        answer.force_close()
        await answer.write(encode_answer(show_problem(error)))
    finally:
        reader.cancel()
        (failure,) = await asyncio.gather(reader, return_exceptions=True)
        if isinstance(failure, ProblemError | ConnectionError | asyncio.CancelledError):
            drop_tracebacks(failure)  # that of a bug is still to be logged
    if session is not None:
        await answer.write(session.last_line())
    await answer.write_eof()
    return answer


async def _hold(pipeline: Pipeline[bytes]) -> bytes:
    """Collect the first results. If these are all, the headers can have the final session token."""
    held = bytearray()
    try:
        async with asyncio.timeout(HELD_S):
            while len(held) < HELD_BYTES and (lines := await pipeline.take_results()) is not None:
                held += b"".join(lines)
    except TimeoutError:
        pass
    return bytes(held)


async def _read(caller: Caller, request: Request, pipeline: Pipeline[bytes]) -> None:
    """Start one line after the other. Raises ``ProblemError`` if the body is malformed or too slow."""
    name, node = request.headers.get(IDEMPOTENCY_HEADER), caller.node
    receipts, number = BatchReceipts(name) if name else None, 0
    try:
        async for lines in read_lines(request, bytes_max=LINE_BYTES_MAX):
            for raw in lines:
                number += 1
                if not number % TURN_LINES or (raw and len(raw) > TURN_BYTES):  # blank and bad ones too
                    await node.streams.turns.take()
                if raw != BLANK and (parsed := _parse(caller, receipts, raw)) is not None:
                    await pipeline.add(
                        parsed[1], partial(_encode, node.secret, number, parsed), len(raw or b"")
                    )
            await pipeline.flush()
    finally:
        pipeline.close()


def _parse(caller: Caller, receipts: BatchReceipts | None, raw: bytes | None) -> _Parsed | None:
    """None if the line asks for nothing."""
    if raw is None:
        too_long = ProblemError(
            Problem.LINE_TOO_LONG,
            f"the line is longer than {LINE_BYTES_MAX} bytes; if you sent a file with curl -d, which strips"
            " newlines, use --data-binary @file instead",
            limit="line_bytes_max",
            limit_value=LINE_BYTES_MAX,
        )
        return None, too_long, None
    try:
        operation = read_operation(raw)
    except UNREADABLE:
        return None if is_session(raw) else (*explain(raw), None)
    try:
        key = operation.key()
        if caller.permit.is_limited:  # a missing permission is reported before any other fault
            caller.permit.demand_key(Act.READ if isinstance(operation, Get) else Act.WRITE, key)
        if isinstance(operation, Get):
            return operation.name, key, context_of(caller.node.secret, operation, key)
        change = change_of(caller, operation, key)
        return operation.name, change if receipts is None else receipts.assign(change), None
    except Exception as error:
        return operation.name, error, None


def _encode(
    secret: ClusterSecret, number: int, parsed: _Parsed, outcome: View | Written | Unneeded | Exception
) -> tuple[bytes, int]:
    name, operation, context = parsed
    try:
        if isinstance(outcome, Exception):
            raise outcome
        if isinstance(outcome, View):
            answer = show_view(secret, outcome, context)
        else:
            assert not isinstance(operation, bytes | Exception)
            answer = show_written(secret, operation, outcome)
    except Exception as error:
        answer = show_problem(problem_of(error, what="a line of a batch"))
        drop_tracebacks(error)
    answer.name, answer.line = name if name is not None and len(name) <= KEY_BYTES_MAX else None, number
    line = encode_answer(answer)
    return line, len(line)
