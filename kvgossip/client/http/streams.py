"""What the streamed responses of the synchronous and the ``asyncio`` connection have in common."""

from io import BytesIO

from kvgossip.client.http.request import Request

STREAM_TIMEOUT_S = 30.0
"""How long a streamed response, such as a backup, may be silent at least."""
WATCH_TIMEOUT_S = 20.0
"""How long a watch may be silent. A node sends a heartbeat every 15 seconds."""


def stream_timeout_s(request: Request, timeout_s: float) -> float:
    """How long the body of a streamed response may be silent."""
    return WATCH_TIMEOUT_S if request.fail_fast else max(timeout_s, STREAM_TIMEOUT_S)


def take_lines(pending: bytearray, chunk: bytes) -> list[bytes]:
    """Return the lines that ``part`` completes, with their line feeds. ``pending`` keeps the rest."""
    end = chunk.rfind(b"\n") + 1
    if not end:
        pending += chunk
        return []
    lines = BytesIO(pending + chunk[:end]).readlines()
    pending[:] = chunk[end:]
    return lines
