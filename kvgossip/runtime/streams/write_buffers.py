"""Limits what the transport of a stream buffers for a client that does not read.

A limit in bytes is not enough, because uvloop needs about a kilobyte for each buffered write, however small.
A TLS transport also has a second transport beneath it, with its own buffer and a limit of 64 KiB.
"""

import asyncio
import gc
from typing import cast


def buffer_one_write(transport: asyncio.Transport) -> None:
    """Pause the protocol as soon as the kernel refuses a write, or with TLS after one more."""
    if transport.can_write_eof():  # no TLS
        transport.set_write_buffer_limits(high=0)
        return
    transport.set_write_buffer_limits(high=1)  # TLS pauses at its limit, and a socket only above it
    underlying = _find_socket_transport(transport)
    if underlying is not None:
        underlying.set_write_buffer_limits(high=0)


def _find_socket_transport(tls: asyncio.Transport) -> asyncio.Transport | None:
    """Return the transport beneath ``tls``, for which neither event loop has a public accessor."""
    protocol = tls.get_extra_info("uvloop.sslproto")
    if protocol is None:
        candidates = [getattr(getattr(tls, "_ssl_protocol", None), "_transport", None)]
    else:
        candidates = gc.get_referents(protocol)  # it is a field of a C structure
    for candidate in candidates:
        if candidate is not tls and hasattr(candidate, "set_write_buffer_limits"):
            return cast(asyncio.Transport, candidate)
    return None
