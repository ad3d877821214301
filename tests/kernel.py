"""Probes for the kernel features that some tests need, and the marks that skip a test without them.

A sandbox such as gVisor calls itself Linux, but lacks these. The probes use no code of the package, so that a
bug there fails its tests instead of skipping them.
"""

import ctypes
import socket
import sys
from collections.abc import Callable

import pytest

_TCP_NOTSENT_LOWAT = 25
_BYTES_ACKED = slice(120, 128)
"""In ``struct tcp_info``. The SYN counts as one byte."""


def _probe(has_feature: Callable[[socket.socket], object]) -> bool:
    """Call ``has_feature`` with the client's end of a new connection."""
    if sys.platform != "linux":
        return False
    try:
        with (
            socket.create_server(("127.0.0.1", 0)) as server,
            socket.create_connection(server.getsockname()) as client,
        ):
            return bool(has_feature(client))
    except OSError:
        return False


def has_ipv6() -> bool:
    """A sysctl can remove ::1 and leave the address family."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_tcp_counters = pytest.mark.skipif(
    not _probe(lambda sock: any(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 128)[_BYTES_ACKED])),
    reason="needs a kernel that fills in the counters of TCP_INFO",
)
needs_unsent_limit = pytest.mark.skipif(
    not _probe(lambda sock: sock.getsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT) is not None),
    reason="needs a kernel with TCP_NOTSENT_LOWAT",
)
needs_disconnect = pytest.mark.skipif(
    not _probe(lambda sock: ctypes.CDLL(None).connect(sock.fileno(), bytes(16), 16) == 0),
    reason="needs a kernel that resets a connection on connect(AF_UNSPEC)",
)
