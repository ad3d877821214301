"""The states of an HTTP connection, with their deadlines, limits and transitions.

IDLE             Waiting for a request, until the idle timeout or eviction at CONNECTIONS_MAX.
READING_HEADERS  Part of a request has arrived. Its headers are due 12 s after its first byte or the previous
                 response. The target, each header, and the total size and number of headers are limited.
RESPONDING       Handling a request. Its body has a deadline (``api/http/body.py``), and the client has
                 60 s to read the response. Buffered body data and pipelined input are limited.
STREAMING        Streaming a watch, which times out after 60 s without progress. The number of streams
                 depends on the file descriptor limit.
DISCARDING_BODY  The response has been sent, and the rest of the body is discarded for up to 1 s.
CLOSING          In a lingering close: waiting for the client to close first. At most 100 connections do.
LOST             The socket is closed, which can happen in any state.
"""

from collections.abc import Mapping
from enum import IntEnum, auto


class ConnectionState(IntEnum):
    IDLE = auto()
    READING_HEADERS = auto()
    RESPONDING = auto()
    STREAMING = auto()
    DISCARDING_BODY = auto()
    CLOSING = auto()
    LOST = auto()


IDLE, READING_HEADERS, RESPONDING, STREAMING, DISCARDING_BODY, CLOSING, LOST = ConnectionState
"""Module-level aliases, which are several times faster to look up than enum members."""

TRANSITIONS: Mapping[ConnectionState, frozenset[ConnectionState]] = {
    IDLE: frozenset({READING_HEADERS, RESPONDING, CLOSING, LOST}),
    READING_HEADERS: frozenset({RESPONDING, CLOSING, LOST}),
    RESPONDING: frozenset({IDLE, STREAMING, DISCARDING_BODY, CLOSING, LOST}),
    STREAMING: frozenset({RESPONDING, CLOSING, LOST}),
    DISCARDING_BODY: frozenset({IDLE, CLOSING, LOST}),
    CLOSING: frozenset({LOST}),
    LOST: frozenset(),
}
"""The valid successors of each state."""
