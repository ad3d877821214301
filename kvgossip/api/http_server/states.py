"""The states of a client's connection: the deadline and the limits of each, and what may follow.

    idle       the idle time, or until another client needs the place. At most CONNECTIONS_MAX connections
    head       half a head has come: 12 s since its first byte, or since the answer before it.
               Limits of the target, each header, all headers, and their number
    answer     a request is answered, and its body may still be coming: the deadline of a body
               (``api/http/body.py``), and 60 s to read the answer. Limits of the unread body and of what
               came behind it
    stream     a client follows keys: 60 s without progress. At most as many as there are files for
    dropping   the answer was sent, and the rest of a body is dropped: 1 s
    closing    ``closing.py``. At most 100 linger

A connection can be lost in any state.
"""

from collections.abc import Mapping
from enum import IntEnum, auto


class ConnectionState(IntEnum):
    """What a connection does now."""

    IDLE = auto()
    HEAD = auto()
    RESPONDING = auto()
    STREAM = auto()
    DISCARDING = auto()
    CLOSING = auto()
    LOST = auto()


IDLE, HEAD, RESPONDING, STREAM, DISCARDING, CLOSING, LOST = ConnectionState
"""The states by their names, which are found several times as fast as the members of a class."""

TRANSITIONS: Mapping[ConnectionState, frozenset[ConnectionState]] = {
    IDLE: frozenset({HEAD, RESPONDING, CLOSING, LOST}),
    HEAD: frozenset({RESPONDING, CLOSING, LOST}),
    RESPONDING: frozenset({IDLE, STREAM, DISCARDING, CLOSING, LOST}),
    STREAM: frozenset({RESPONDING, CLOSING, LOST}),
    DISCARDING: frozenset({IDLE, CLOSING, LOST}),
    CLOSING: frozenset({LOST}),
    LOST: frozenset(),
}
"""What may follow each state."""
