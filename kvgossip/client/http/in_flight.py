"""Keeps the kernel from sending a request that the client has given up.

After an ordinary ``close``, the kernel keeps retransmitting for minutes. A write that timed out in a network
outage would arrive when the network returns, get a fresh timestamp, and overwrite the writes made since.

``SO_LINGER`` with a time of 0 makes ``close`` discard unsent data and reset the connection. It is set for as
long as a write is in flight, because a process that is killed cannot set it any more. A late read does no
harm, so reads save those two system calls. An idle connection closes gracefully. Nothing can recall the bytes
that have already left the host.
"""

import os
import socket
import struct
import sys
from contextlib import suppress

_LINGER = struct.Struct("HH" if sys.platform == "win32" else "ii")
_RESET_ON_CLOSE, _CLOSE_GRACEFULLY = _LINGER.pack(1, 0), _LINGER.pack(0, 0)
_UNSPECIFIED_ADDRESS = bytes(16)
"""A ``sockaddr`` of the family ``AF_UNSPEC``."""


class InFlightGuard:
    """Tracks whether a socket has a request in flight. It never raises, even if the socket is closed."""

    __slots__ = ("_pid", "_resets_on_close", "_socket", "is_in_flight")

    def __init__(self, sock: socket.socket | None) -> None:
        """An event loop has no ``sock`` for a connection that it has already lost."""
        self.is_in_flight = False
        self._resets_on_close = False
        self._socket = sock
        self._pid = os.getpid()

    def begin(self, method: str) -> None:
        """Call before the first byte of a request is sent."""
        self.is_in_flight = True
        if method not in ("GET", "HEAD"):
            self._resets_on_close = True
            self._set_linger(_RESET_ON_CLOSE)

    def finish(self) -> None:
        """Call once the response shows that the server has no use for any more of the request."""
        if self._resets_on_close:
            self._set_linger(_CLOSE_GRACEFULLY)
            self._resets_on_close = False
        self.is_in_flight = False

    def discard(self) -> None:
        """Drop the unsent part of a request in flight, if there is one. The caller then closes the socket.

        ``close`` alone has no effect while a forked process holds a copy of the socket, and an event loop
        defers it. Linux resets a connection immediately if it is connected to ``AF_UNSPEC`` (connect(2)).
        """
        sock = self._socket
        if self.is_in_flight and sock is not None and sys.platform == "linux" and self._pid == os.getpid():
            with suppress(ImportError, OSError, AttributeError):  # a Python without ctypes or dlopen
                import ctypes  # the socket module rejects this address

                connect = ctypes.CDLL(None).connect
                connect(sock.fileno(), _UNSPECIFIED_ADDRESS, len(_UNSPECIFIED_ADDRESS))

    def _set_linger(self, linger: bytes) -> None:
        try:
            if self._socket is not None:
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        except OSError, ValueError:  # ValueError: uvloop has closed the socket
            pass
