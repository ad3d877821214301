"""What the streamed responses of the synchronous and the ``asyncio`` connection have in common."""

from io import BytesIO

from kvgossip.client.http.request import Request

STREAM_TIMEOUT_S = 30.0
"""How long a streamed response, such as a backup, may be silent at least."""
WATCH_TIMEOUT_S = 20.0
"""How long a watch may be silent. A node sends a heartbeat every 15 seconds."""


def stream_timeout_s(request: Request, timeout_s: float) -> float:
    """How long the body of a streamed response may be silent."""
    return WATCH_TIMEOUT_S if request.is_answered_at_once else max(timeout_s, STREAM_TIMEOUT_S)


def take_lines(pending: bytearray, part: bytes) -> list[bytes]:
    """Return the lines that ``part`` completes, with their line feeds. ``pending`` keeps the rest."""
    end = part.rfind(b"\n") + 1
    if not end:
        pending += part
        return []
    lines = BytesIO(pending + part[:end]).readlines()
    pending[:] = part[end:]
    return lines
