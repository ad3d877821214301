"""Idle timeouts and line splitting for streamed responses, shared by both connection classes."""

from io import BytesIO

from kvgossip.client.http.request import Request

STREAM_TIMEOUT_S = 30.0
"""The minimum idle timeout of a streamed response, such as a backup."""
WATCH_TIMEOUT_S = 20.0
"""The idle timeout of a watch. A node sends a heartbeat every 15 seconds."""


def stream_timeout_s(request: Request, timeout_s: float) -> float:
    """Return the idle timeout for the body of a streamed response.

    A streamed request with ``fail_fast`` is a watch, whose heartbeats allow a fixed timeout.
    """
    return WATCH_TIMEOUT_S if request.fail_fast else max(timeout_s, STREAM_TIMEOUT_S)


def take_lines(pending: bytearray, chunk: bytes) -> list[bytes]:
    """Return the lines that ``chunk`` completes, with their line feeds. ``pending`` keeps the rest."""
    end = chunk.rfind(b"\n") + 1
    if not end:
        pending += chunk
        return []
    lines = BytesIO(pending + chunk[:end]).readlines()
    pending[:] = chunk[end:]
    return lines
