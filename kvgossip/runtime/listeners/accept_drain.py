"""The last connections of a listener: whoever is connected when it closes is served, not reset.

The kernel connects a client before the process has accepted it. If the listener closes in between, the kernel
resets the connection, and the client cannot tell whether its request was carried out. So the kernel is first
told to drop attempts to connect. Those that had begun get a moment to end, and all that is connected then is
accepted.

The kernel of a client whose attempt was dropped tries again after a second. It finds the next process at this
port, or is refused, and in both cases the client knows that nothing was sent before.

Sources: socket(7) on ``SO_ATTACH_FILTER``, Linux's Documentation/networking/filter.rst on its program, and
RFC 9293, section 3.1, on the header of TCP, which is what such a program sees.
"""

import asyncio
import ctypes
import socket
import sys
from contextlib import suppress
from struct import pack

HANDSHAKE_S = 0.002
"""How long a handshake takes that had begun before: a round trip in a data centre. Whoever tries to connect
meanwhile waits for a second, so this is short."""

_ATTACH_FILTER = 26
_FLAGS_AT, _SYN = 13, 2
_STEPS = (
    (0x30, 0, 0, _FLAGS_AT),  # load a byte
    (0x45, 0, 1, _SYN),  # go on if it has this bit, or leave out one step
    (0x06, 0, 0, 0),  # keep nothing of the packet
    (0x06, 0, 0, 0xFFFFFFFF),  # keep all
)
_CODE = ctypes.create_string_buffer(b"".join(pack("HBBI", *step) for step in _STEPS))
_DROP_ATTEMPTS = pack("HP", len(_STEPS), ctypes.addressof(_CODE))


async def accept_last(listening: socket.socket) -> list[socket.socket]:
    """All that is connected and not accepted yet. Close ``listening`` right after this.

    Where the kernel takes no filter, a client that connects in between is still reset.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            listening.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, _DROP_ATTEMPTS)
            await asyncio.sleep(HANDSHAKE_S)
    arrived: list[socket.socket] = []
    with suppress(OSError):  # no more, or too many open files
        listening.setblocking(False)
        while True:
            arrived.append(listening.accept()[0])
    return arrived
