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

_SO_ATTACH_FILTER = 26
_TCP_FLAGS_OFFSET, _SYN = 13, 2
_BPF_INSTRUCTIONS = (
    (0x30, 0, 0, _TCP_FLAGS_OFFSET),  # load a byte
    (0x45, 0, 1, _SYN),  # go on if it has this bit, or leave out one step
    (0x06, 0, 0, 0),  # keep nothing of the packet
    (0x06, 0, 0, 0xFFFFFFFF),  # keep all
)
_BPF_CODE = ctypes.create_string_buffer(
    b"".join(pack("HBBI", *instruction) for instruction in _BPF_INSTRUCTIONS)
)
_DROP_SYN_FILTER = pack("HP", len(_BPF_INSTRUCTIONS), ctypes.addressof(_BPF_CODE))


async def drain_accept_queue(listen_socket: socket.socket) -> list[socket.socket]:
    """All that is connected and not accepted yet. Close ``listening`` right after this.

    Where the kernel takes no filter, a client that connects in between is still reset.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            listen_socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, _DROP_SYN_FILTER)
            await asyncio.sleep(HANDSHAKE_S)
    accepted: list[socket.socket] = []
    with suppress(OSError):  # no more, or too many open files
        listen_socket.setblocking(False)
        while True:
            accepted.append(listen_socket.accept()[0])
    return accepted
