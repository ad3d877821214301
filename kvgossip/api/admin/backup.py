"""``/v1/backup``: streams a point-in-time snapshot of the node (``store/backup_format.py``).

The node keeps serving: each part takes about a millisecond to produce, and the handler then yields to other
requests. The client sets the pace. It is disconnected only if it stops reading.

A backup can fail after the response has started. Its last part then gives the reason, and the connection is
closed without the final HTTP chunk, so the failure is visible both to the client and in the file.
"""

import asyncio
from collections.abc import Iterator

from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, read_flag
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Response
from kvgossip.api.streaming_response import StreamingResponse
from kvgossip.errors import StoreError
from kvgossip.runtime.backup import BackupStream
from kvgossip.runtime.health import explain_incomplete
from kvgossip.runtime.node import Node
from kvgossip.service.access import Permit
from kvgossip.service.caller import check_disk_responds, check_ready

BACKUPS_MAX = 2
"""Limit on concurrent backups, each of which can occupy as much disk space as the data itself."""
WRITE_BYTES = 64 << 10
"""Maximum size of one write.

A part can be as large as its largest row, and the connection is closed if the client does not read each write
in time.
"""
MEDIA_TYPE = "application/octet-stream"
ALLOW_PARTIAL = "allow-partial"


async def get(node: Node, request: Request, query: Query) -> Response:
    allows_partial = read_flag(query, ALLOW_PARTIAL)
    check_ready(node)
    check_disk_responds(node)  # a snapshot can be taken only between commits
    partial_reason = node.why_incomplete or ""
    if partial_reason and not allows_partial:
        raise ProblemError(
            Problem.INCOMPLETE,
            f"the node {explain_incomplete(node)}; back up another node, or save the data that this one has"
            f" with `kvgossip backup --allow-partial` (?{ALLOW_PARTIAL})",
        )
    if node.backups.open_count >= BACKUPS_MAX:
        raise ProblemError(
            Problem.TOO_MANY_BACKUPS,
            f"a node runs at most {BACKUPS_MAX} backups at a time; wait for one to finish",
        )
    stream = StreamingResponse(node, request, 200, {"Content-Type": MEDIA_TYPE, "Cache-Control": "no-store"})
    if request.method == "HEAD":
        await stream.prepare()
        return stream
    try:
        async with node.backups.take(partial_because=partial_reason) as backup:
            first_part = backup.next_chunk()  # a failure here can still be sent as an error response
            assert first_part is not None
            request.connection.allow_slow_reads()
            await stream.prepare()
            await _send_parts(
                node, request.permit, backup, stream, first_part, is_partial=bool(partial_reason)
            )
    except TimeoutError:
        raise ProblemError(
            Problem.OVERLOADED,
            "timed out waiting for recent writes to reach the disk; retry, or back up another node",
        ) from None
    if backup.failure is not None:
        raise ConnectionAbortedError("the backup was aborted")
    await stream.write_eof()
    return stream


async def _send_parts(
    node: Node,
    permit: Permit,
    backup: BackupStream,
    stream: StreamingResponse,
    first_part: bytes,
    *,
    is_partial: bool,
) -> None:
    part: bytes | None = first_part
    try:
        while part is not None:
            for chunk in _split_into_chunks(part):
                await stream.write(chunk)
            await asyncio.sleep(0)
            if node.why_incomplete is not None and not is_partial:
                await stream.write(backup.fail(f"the node {node.why_incomplete}"))
            elif not node.is_ready:
                await stream.write(backup.fail("the node was stopped"))
            elif permit.is_revoked:
                await stream.write(backup.fail("the account's permission to take backups was revoked"))
            # After ``fail``, there are no more parts, which ends the loop.
            part = backup.next_chunk()
    except StoreError as error:
        await stream.write(backup.fail(str(error)))


def _split_into_chunks(part: bytes) -> Iterator[bytes]:
    for start in range(0, len(part), WRITE_BYTES):
        yield part[start : start + WRITE_BYTES]
