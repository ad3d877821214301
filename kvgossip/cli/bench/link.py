"""An emulated link with a delay and a limited bandwidth between two groups of local nodes.

It needs no privileges: every node advertises the address of a TCP relay in this process. A connection within
one side is passed straight through. All connections between the sides share one queue in each direction, as
they would share a real link. The relays have small receive buffers, so a sender feels the backpressure.

TCP itself runs over loopback on both sides of a relay, so the link has no packet loss, no slow start and no
congestion control, and packet headers use none of its bandwidth.
"""

import asyncio
import os
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from kvgossip.cli.bench.tasks import task_group

NOT_MODELED = "packet loss, jitter, TCP slow start, congestion control or packet headers"
TCP_TABLE = Path("/proc/net/tcp")

SEGMENT_BYTES = 1_448
"""As on Ethernet. With the 64 KiB of loopback, a slow link would acknowledge data in rare, large steps."""
RECEIVE_BUFFER_BYTES = 16 << 10
CHUNK_BYTES_MAX = 64 << 10
CHUNK_S = 0.005
"""A connection takes the link for about this long before it is the next one's turn."""
BACKLOG_S = 0.05
"""A connection may queue this much, so that the link stays busy when this process is scheduled late."""
CHUNKS_IN_FLIGHT_MAX = 2_048


@dataclass(frozen=True, slots=True)
class LinkShape:
    """``bytes_per_s`` applies to each direction, and None means unlimited."""

    rtt_s: float = 0.0
    bytes_per_s: int | None = None


class Lane:
    """One direction of a link. It computes when bytes arrive, and does no I/O."""

    def __init__(self, delay_s: float) -> None:
        self.delay_s = delay_s
        self.bytes_per_s: int | None = None
        self.sent_bytes = 0
        self._busy_until_s = 0.0

    @property
    def chunk_bytes(self) -> int:
        if self.bytes_per_s is None:
            return CHUNK_BYTES_MAX
        return min(CHUNK_BYTES_MAX, max(SEGMENT_BYTES, int(self.bytes_per_s * CHUNK_S)))

    def send(self, size: int, now_s: float) -> float:
        """Queue ``size`` bytes behind all others, and return when the last of them arrives."""
        self.sent_bytes += size
        transmit_s = 0.0 if self.bytes_per_s is None else size / self.bytes_per_s
        self._busy_until_s = max(self._busy_until_s, now_s) + transmit_s
        return self._busy_until_s + self.delay_s


class EmulatedLink:
    """The relays of all nodes. ``side_of_port`` tells on which side a connection's source port is."""

    def __init__(self, shape: LinkShape, side_of_port: Callable[[int], int | None]) -> None:
        self._shape = shape
        self._side_of_port = side_of_port
        self._lanes = (Lane(shape.rtt_s / 2), Lane(shape.rtt_s / 2))
        """Indexed by the sending side."""
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Task[None]] = set()

    @property
    def sent_bytes(self) -> int:
        """The TCP payload that has entered the link so far, in both directions."""
        return sum(lane.sent_bytes for lane in self._lanes)

    def limit_bandwidth(self) -> None:
        """Apply the bandwidth limit from now on. Until then the link only delays, so data loads quickly."""
        for lane in self._lanes:
            lane.bytes_per_s = self._shape.bytes_per_s

    async def add_relay(self, target: str, side: int) -> str:
        """Start a relay to the ``host:port`` of a node on ``side``, and return the relay's address."""

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.create_task(self._relay(reader, writer, target, side))
            self._connections.add(task)
            task.add_done_callback(self._connections.discard)
            task.add_done_callback(lambda _: writer.close())

        listener = _small_socket()
        listener.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        self._servers.append(await asyncio.start_server(accept, sock=listener, limit=RECEIVE_BUFFER_BYTES))
        return address

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    async def _relay(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: str, side: int
    ) -> None:
        accepted_s = time.monotonic()
        source = writer.get_extra_info("peername")
        source_side = await asyncio.to_thread(self._side_of_port, source[1]) if source else None
        if source_side is None:  # the caller is gone already, or is not one of the nodes
            return
        outward, back = Lane(0.0), Lane(0.0)
        if source_side != side:
            outward, back = self._lanes[source_side], self._lanes[side]
            await _sleep_until(accepted_s + self._shape.rtt_s)  # the TCP handshake
        host, _, port = target.rpartition(":")
        with suppress(OSError), _small_socket() as sock:
            await asyncio.get_running_loop().sock_connect(sock, (host, int(port)))
            far_reader, far_writer = await asyncio.open_connection(
                sock=sock.dup(), limit=RECEIVE_BUFFER_BYTES
            )
            try:
                async with task_group() as group:
                    group.create_task(_carry(reader, far_writer, outward))
                    group.create_task(_carry(far_reader, writer, back))
            finally:
                far_writer.close()


def owner_of_port(port: int, processes: Mapping[int, int]) -> int | None:
    """Look up the process that owns a local TCP port in ``processes``, which is keyed by process ID.

    All nodes connect from 127.0.0.1 and encrypt what they send, so only the kernel knows who is calling.
    See proc_net(5) and proc_pid_fd(5).
    """
    rows = (line.split() for line in TCP_TABLE.read_text().splitlines()[1:])
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
    for pid, found in processes.items():
        with suppress(OSError):  # the process has ended
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):  # the descriptor was closed
                    if os.readlink(descriptor) in sockets:
                        return found
    return None


async def _carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, lane: Lane) -> None:
    """Copy one direction of a connection through ``lane``. The end of the stream is delayed like data."""
    in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_IN_FLIGHT_MAX)

    async def deliver() -> None:
        while True:
            arrival_s, chunk = await in_flight.get()
            await _sleep_until(arrival_s)
            if writer.is_closing():
                raise ConnectionResetError
            if not chunk:
                writer.write_eof()
                return
            writer.write(chunk)
            await writer.drain()

    async with task_group() as group:
        group.create_task(deliver())
        while True:
            try:
                chunk = await reader.read(lane.chunk_bytes)
            except OSError:
                chunk = b""
            arrival_s = lane.send(len(chunk), time.monotonic())
            await in_flight.put((arrival_s, chunk))
            if not chunk:
                return
            await _sleep_until(arrival_s - lane.delay_s - BACKLOG_S)


async def _sleep_until(moment_s: float) -> None:
    while (left_s := moment_s - time.monotonic()) > 0:
        await asyncio.sleep(max(left_s, 0.001))  # uvloop rounds shorter sleeps to zero


def _small_socket() -> socket.socket:
    sock = socket.socket()
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock
