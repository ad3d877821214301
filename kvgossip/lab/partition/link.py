"""An emulated link with delay, limited bandwidth and packet loss between groups of local nodes.

It needs no privileges: every node advertises the address of its *relay*, a TCP proxy in this process. A
connection within one side is passed straight through. All that a side sends to the others shares one
queue, as it would share a real link. The relays have small receive buffers, so a sender feels the
backpressure.

A relay recognizes the side of a caller by its source address, which is one of ``SOURCE_HOSTS``.

TCP itself runs over loopback on both sides of a relay, so the link has no slow start and no congestion
control, and packet headers use none of its bandwidth. A relay cannot drop packets either. Instead, it adds
what an ideal fast retransmit would cost: a lost segment uses the bandwidth again, arrives one round trip
later, and holds up the data behind it on the same connection. That is close to BBR, which the nodes ask for
on such links, and far faster than CUBIC (``REAL_TCP_SLOWDOWN``).
"""

import asyncio
import socket
import time
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from kvgossip.tools.remote.concurrency import task_group

SOURCE_HOSTS = tuple(f"127.0.0.{number}" for number in range(2, 255))

SEGMENT_BYTES = 1_448
"""Ethernet's TCP segment size. With loopback's 64 KiB, a slow link would acknowledge data in rare bursts."""
RECEIVE_BUFFER_BYTES = 16 << 10
CHUNK_BYTES_MAX = 64 << 10
CHUNK_S = 0.005
"""A connection takes the link for about this long before it is the next one's turn."""
BACKLOG_S = 0.05
"""A connection may queue this many seconds of data ahead of the link.

That keeps the link busy when this process is scheduled late.
"""
CHUNKS_IN_FLIGHT_MAX = 2_048
REAL_TCP_SLOWDOWN = (
    "To send 250 kB at 150 ms RTT, 10 Mbit/s and 1% to 10% loss, real TCP took 1.0 to 1.1 times as long as"
    " this emulation with BBR, which nodes ask for, and 5 to 19 times as long with CUBIC."
)
"""Ratios of the medians of 15 transfers, from ``python -m bench emulated-loss`` on Linux 7.3."""


@dataclass(frozen=True, slots=True)
class LinkShape:
    """The parameters of an emulated link. ``bytes_per_s`` is per direction, and None means unlimited."""

    rtt_s: float = 0.0
    bytes_per_s: int | None = None
    loss: float = 0.0
    """The probability that a segment is lost, in each direction."""

    @property
    def not_modeled(self) -> str:
        """The effects of a real network that the emulation omits, as a phrase for the report."""
        loss = "retransmission timeouts, lost ACKs or SYNs, burst loss" if self.loss else "packet loss"
        return f"{loss}, jitter, TCP slow start, congestion control or packet headers"


class Lane:
    """One direction of a link. It computes when bytes arrive, and does no I/O."""

    def __init__(self, delay_s: float, rng: Random | None = None) -> None:
        self.delay_s = delay_s
        self.bytes_per_s: int | None = None
        self.loss = 0.0
        self.sent_bytes = 0
        self.lost_segment_count = 0
        self.busy_until_s = 0.0
        """When the last queued byte will have been transmitted. It arrives ``delay_s`` later."""
        self._rng = rng or Random()

    @property
    def chunk_bytes(self) -> int:
        if self.bytes_per_s is None:
            return CHUNK_BYTES_MAX
        return min(CHUNK_BYTES_MAX, max(SEGMENT_BYTES, int(self.bytes_per_s * CHUNK_S)))

    def send(self, size: int, now_s: float) -> float:
        """Queue ``size`` bytes behind all others, and return when the last of them arrives."""
        resent_bytes, round_trips = self._draw_losses(size) if self.loss else (0, 0)
        self.sent_bytes += size + resent_bytes
        transmit_s = 0.0 if self.bytes_per_s is None else (size + resent_bytes) / self.bytes_per_s
        self.busy_until_s = max(self.busy_until_s, now_s) + transmit_s
        return self.busy_until_s + self.delay_s * (1 + 2 * round_trips)

    def _draw_losses(self, size: int) -> tuple[int, int]:
        """Return the bytes to retransmit, and the round trips that takes. Retransmissions can be lost too."""
        segments = [min(SEGMENT_BYTES, size - offset) for offset in range(0, size, SEGMENT_BYTES)]
        resent_bytes = round_trips = 0
        while segments := [segment for segment in segments if self._rng.random() < self.loss]:
            self.lost_segment_count += len(segments)
            resent_bytes += sum(segments)
            round_trips += 1
        return resent_bytes, round_trips


class EmulatedLink:
    def __init__(self, shape: LinkShape, side_count: int = 2) -> None:
        self._shape = shape
        self._lanes = [Lane(shape.rtt_s / 2) for _ in range(side_count)]
        """Indexed by the sending side."""
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Task[None]] = set()

    @property
    def sent_bytes(self) -> int:
        """The TCP payload that has entered the link so far, in both directions, with retransmissions."""
        return sum(lane.sent_bytes for lane in self._lanes)

    @property
    def lost_segment_count(self) -> int:
        return sum(lane.lost_segment_count for lane in self._lanes)

    def start_shaping(self) -> None:
        """Apply the bandwidth limit and the loss. Otherwise the link only delays, so data loads quickly."""
        for lane in self._lanes:
            lane.bytes_per_s = self._shape.bytes_per_s
            lane.loss = self._shape.loss

    def stop_shaping(self) -> None:
        for lane in self._lanes:
            lane.bytes_per_s, lane.loss = None, 0.0

    async def add_relay(self, target: str, side: int) -> str:
        """Start a relay to the ``host:port`` of a node on ``side``, and return the relay's address."""

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.create_task(self._relay(reader, writer, target, side))
            self._connections.add(task)
            task.add_done_callback(self._connections.discard)
            task.add_done_callback(lambda _: writer.close())

        listener = _relay_socket()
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
        source = writer.get_extra_info("peername")
        if not source or source[0] not in SOURCE_HOSTS[: len(self._lanes)]:
            return  # the caller is gone, or is not one of the nodes
        source_side = SOURCE_HOSTS.index(source[0])
        outward, back = Lane(0.0), Lane(0.0)
        if source_side != side:
            outward, back = self._lanes[source_side], self._lanes[side]
            await _sleep_until(time.monotonic() + self._shape.rtt_s)  # the TCP handshake
        host, _, port = target.rpartition(":")
        with suppress(OSError), _relay_socket() as sock:
            await asyncio.get_running_loop().sock_connect(sock, (host, int(port)))
            target_reader, target_writer = await asyncio.open_connection(
                sock=sock.dup(), limit=RECEIVE_BUFFER_BYTES
            )
            try:
                async with task_group() as group:
                    group.create_task(_forward(reader, target_writer, outward))
                    group.create_task(_forward(target_reader, writer, back))
            finally:
                target_writer.close()


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, lane: Lane) -> None:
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
            transmitted_s = lane.busy_until_s
            await in_flight.put((arrival_s, chunk))
            if not chunk:
                return
            await _sleep_until(transmitted_s - BACKLOG_S)


async def _sleep_until(deadline_s: float) -> None:
    while (remaining_s := deadline_s - time.monotonic()) > 0:
        await asyncio.sleep(max(remaining_s, 0.001))  # uvloop rounds shorter sleeps to zero


def _relay_socket() -> socket.socket:
    """Create a non-blocking socket with a small receive buffer and Ethernet-sized segments."""
    sock = socket.socket()
    sock.setblocking(False)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock
