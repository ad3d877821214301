"""An open connection to a peer: sends queued frames, delivers received ones and detects failure.

A link has a reader task and a writer task. All output, including pings and pongs, goes through the writer, so
the reader never blocks on a peer that is not reading.

A frame's lane no longer matters once it is written, and on a slow link the buffers of aiohttp, the event loop
and the kernel hold several seconds of data. A bulk frame therefore stays queued while the kernel has more
than ``UNSENT_S`` of data to send, or more than the receiver can take.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from math import inf

from aiohttp import ClientError, WebSocketError, WSMessage, WSMsgType

from kvgossip.errors import EncodingError
from kvgossip.model.ids import Address
from kvgossip.runtime.addresses.address_discovery import normalize_ip
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.fault_injection import Faults
from kvgossip.runtime.transport.frame_scheduler import (
    EXPENSIVE_FRAME_BYTES,
    EXPENSIVE_FRAME_S,
    FrameScheduler,
)
from kvgossip.runtime.transport.handshake import PeerHello
from kvgossip.runtime.transport.send_queue import SendQueue
from kvgossip.runtime.transport.wan.tuning import LARGE_FRAME_BYTES, LinkTuner
from kvgossip.runtime.transport.websocket import CLOSE_TIMEOUT_S, PeerSocket

REPLY_WINDOW_S = 0.05
REPLY_BYTES_MAX = 64
"""A frame up to this size counts as a reply if sent within ``REPLY_WINDOW_S`` of receiving one.

Such a frame is probably an acknowledgment, so the keepalive expects no response to it. The link has to guess
from size and timing, because it does not parse frames.
"""
UNSENT_S = 0.1
IDLE_TIMEOUT_S = 300.0
"""A link that carried no frame for this long is closed; the next frame opens another."""

_UNSENT_POLL_S = 0.01
"""Short, because a receiver that was only busy for a moment empties the backlog at once."""
_YIELD_AFTER_S = 0.001
"""The reader yields after this much work, because one socket read may hold thousands of small frames."""
_FRAME_COST_S_MIN = 30e-6
"""The minimum time charged for a frame, including aiohttp's overhead."""
_CLOSE_TYPES = (WSMsgType.CLOSE, WSMsgType.CLOSING, WSMsgType.CLOSED)


@dataclass(slots=True)
class LinkCounters:
    """Totals of all links since the start."""

    frames_sent: int = 0
    frame_bytes_sent: int = 0
    frame_bytes_saved: int = 0
    """Bytes saved by compression. The sent and received totals count compressed bytes."""
    frames_received: int = 0
    frame_bytes_received: int = 0
    frames_malformed: int = 0
    """Too large, badly compressed, not binary, or not WebSocket frames. The content is checked elsewhere."""
    links_silent: int = 0
    """Links that were aborted because the silence timer expired."""


class Link:
    def __init__(
        self,
        sock: PeerSocket,
        peer: PeerHello,
        queue: SendQueue,
        *,
        tuner: LinkTuner,
        receive: Callable[[Address, bytes], None],
        faults: Faults | None,
        counters: LinkCounters,
        frame_scheduler: FrameScheduler,
        local_address: Address,
    ) -> None:
        """``local_address`` is the address that this node advertised in the handshake."""
        self.peer = peer
        self.local_address = local_address
        self.tuner = tuner
        self.keepalive = Keepalive(sock, peer.address, faults)
        self.is_encrypted = bool(sock.certificate_hash)
        self.replaced_instance = b""
        """If this link displaced a link to another process at the same address, that process's instance ID.

        ``link_opener.py`` rejects that process, so that the two do not keep evicting each other.
        """
        self.is_lost = False
        """True if the link ended without a closing handshake, so frames may have been lost."""
        self.injected_drop_s: float | None = None
        """When fault injection last dropped a frame of this link, in either direction."""
        self._sock = sock
        self._queue = queue
        self._receive = receive
        self._faults = faults
        self._counters = counters
        self._frame_scheduler = frame_scheduler
        self._loop = asyncio.get_running_loop()
        self.opened_s = self._last_used_s = self._loop.time()
        self._last_received_s = -inf
        self._is_closing = False
        self._is_ping_due = False
        self._is_pong_due = False
        self._wakeup: asyncio.Future[None] | None = None

    @property
    def round_trip_s(self) -> float | None:
        """The round trip as the kernel measured it; None where it does not report one."""
        return tcp.read_round_trip_s(self._sock.get_extra_info("socket"))

    @property
    def ip_addresses(self) -> tuple[str, str] | None:
        """The local and remote IP addresses, or None if the connection is closed."""
        local, remote = self._sock.get_extra_info("sockname"), self._sock.get_extra_info("peername")
        return (normalize_ip(local[0]), normalize_ip(remote[0])) if local and remote else None

    def read_retransmission(self) -> tcp.Retransmission | None:
        return tcp.read_retransmission(self._sock.get_extra_info("socket"))

    async def run(self) -> None:
        """Send and receive frames until the link closes. Raises only on cancellation."""
        writer = asyncio.create_task(self._write_loop())
        try:
            await self._read_loop()
        finally:
            writer.cancel()
            with suppress(asyncio.CancelledError):
                await writer

    def wake(self) -> None:
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    def poll_keepalive(self, now_s: float) -> KeepaliveAction:
        """Ping or abort a silent link, and return what was done. Call it at least once a second."""
        action = self.keepalive.poll(now_s)
        if action is KeepaliveAction.ABORT:
            self._counters.links_silent += 1
            self.abort()
        elif action is KeepaliveAction.PING:
            self._is_ping_due = True
            self.wake()
        return action

    def is_idle(self, now_s: float) -> bool:
        return not self._is_closing and now_s - self._last_used_s >= IDLE_TIMEOUT_S

    def abort(self) -> None:
        self.is_lost = True
        self._sock.abort()

    async def close(self) -> None:
        """Close the link gracefully within ``CLOSE_TIMEOUT_S``, without sending queued frames."""
        self._is_closing = True
        with suppress(ClientError, OSError, TimeoutError, RuntimeError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self._sock.close()
        self._sock.abort()

    # -- the reader

    async def _read_loop(self) -> None:
        busy_s = 0.0  # the work since this loop last yielded
        was_slow = False
        while True:
            message = await self._sock.receive()
            if message.type in _CLOSE_TYPES or message.type is WSMsgType.ERROR:
                self._on_closed(message)
                return
            # A small frame may request many entries, so size alone does not predict the cost. A frame that
            # follows a slow one is assumed to be expensive too.
            is_expensive = was_slow or len(message.data) >= EXPENSIVE_FRAME_BYTES
            if is_expensive:
                elapsed_s = await self._frame_scheduler.run(partial(self._handle, message))
            else:
                elapsed_s = self._handle(message)
            was_slow = elapsed_s >= EXPENSIVE_FRAME_S
            # The scheduler decides how long to pause after a slow frame. This loop accounts for the others.
            is_paced_by_scheduler = is_expensive and was_slow
            if not is_paced_by_scheduler:
                busy_s += max(elapsed_s, _FRAME_COST_S_MIN)
            if busy_s >= _YIELD_AFTER_S:
                busy_s = 0.0
                await asyncio.sleep(0)

    def _handle(self, message: WSMessage) -> float:
        """Process a frame unless fault injection drops it, and return the elapsed seconds."""
        started_s = time.monotonic()
        if self._faults is None or not self._faults.drops_from(self.peer.address):
            self._dispatch(message)
        else:
            self.injected_drop_s = self._loop.time()
        return time.monotonic() - started_s

    def _dispatch(self, message: WSMessage) -> None:
        self.keepalive.record_received()
        if message.type is WSMsgType.BINARY:
            self._counters.frames_received += 1
            self._counters.frame_bytes_received += len(message.data)
            self._last_used_s = self._last_received_s = self._loop.time()
            try:
                frame = self.tuner.decode(message.data)
            except EncodingError:
                self._counters.frames_malformed += 1
                self.abort()
            else:
                self._receive(self.peer.address, frame)
        elif message.type is WSMsgType.PING:
            self._is_pong_due = True
            self.wake()
        elif message.type is not WSMsgType.PONG:
            self._counters.frames_malformed += 1

    def _on_closed(self, message: WSMessage) -> None:
        if message.type is WSMsgType.ERROR and isinstance(message.data, WebSocketError):
            self._counters.frames_malformed += 1
        # aiohttp reports a closing handshake as ``CLOSE`` or ``CLOSING``, and a connection that simply ended
        # as ``CLOSED``.
        if message.type in (WSMsgType.ERROR, WSMsgType.CLOSED) and not self._is_closing:
            self.is_lost = True

    # -- the writer

    async def _write_loop(self) -> None:
        try:
            while True:
                if self._should_defer_bulk():
                    self._wakeup = self._loop.create_future()
                    # No event signals that the backlog has shrunk, so poll. A new frame ends the wait early.
                    await asyncio.wait([self._wakeup], timeout=_UNSENT_POLL_S)
                elif not await self._write_next():
                    self._wakeup = self._loop.create_future()
                    await self._wakeup
        except ClientError, OSError, RuntimeError:
            self.abort()  # also stops the reader

    def _should_defer_bulk(self) -> bool:
        """True if only bulk data waits, and the kernel has enough to keep the link busy."""
        if not self._queue.has_only_bulk or self._is_ping_due or self._is_pong_due:
            return False
        return tcp.read_unsent_s(self._sock.get_extra_info("socket")) > UNSENT_S

    async def _write_next(self) -> bool:
        """Send the highest-priority frame. Return False if nothing is pending."""
        if self._is_pong_due:
            self._is_pong_due = False
            if not self._drops_outbound():
                await self._sock.pong()
        elif self._is_ping_due:
            self._is_ping_due = False
            if not self._drops_outbound():
                await self._sock.ping()
        else:
            frame = self._queue.pop()
            if frame is None:
                return False
            now_s = self._loop.time()
            is_reply = len(frame) <= REPLY_BYTES_MAX and now_s - self._last_received_s < REPLY_WINDOW_S
            # A frame that fault injection drops counts as sent, so that the link times out as in a real
            # network partition.
            self.keepalive.record_sent(now_s, is_reply=is_reply)
            if not self._drops_outbound():
                await self._send(frame, now_s)
        return True

    async def _send(self, frame: bytes, now_s: float) -> None:
        data = self.tuner.encode(frame, now_s)
        self._counters.frames_sent += 1
        self._counters.frame_bytes_sent += len(data)
        self._counters.frame_bytes_saved += len(frame) - len(data)
        self._last_used_s = now_s
        await self._sock.send_bytes(data)
        if len(frame) >= LARGE_FRAME_BYTES and self.tuner.is_compressing:
            await asyncio.sleep(0)  # compressing a full queue without a pause would stall the event loop

    def _drops_outbound(self) -> bool:
        if self._faults is None or not self._faults.drops_to(self.peer.address):
            return False
        self.injected_drop_s = self._loop.time()
        return True


# -- detecting a silent peer

PING_AFTER_S = 1.0
"""How long the peer may be silent after a send before it is pinged."""
SILENCE_TIMEOUT_S = 3.0
"""How long the peer may be silent after a send before the link is aborted."""
ACKED_GRACE_S = 4.0
"""Extends both timeouts while TCP has acknowledged all sent data."""
KEPT_GRACE_S = 5.0
"""Extends the silence timeout of a link that must be kept.

On a LAN, TCP retransmits about 1.5, 3.2 and 6.5 s into an outage, so the usual timeout would abort the link
after an outage of 1.5 s. The extended one outlasts all three.
"""


class KeepaliveAction(Enum):
    NONE = auto()
    PING = auto()
    ABORT = auto()


class _SentData(Enum):
    """What TCP last reported about the data that this node has sent."""

    UNCHECKED = auto()
    ALL_ACKED = auto()
    UNACKED = auto()


class Keepalive:
    """Detects that the peer of a link has gone silent. An unused link costs nothing.

    A *silence timer* starts when this node sends a frame, and stops when any frame arrives. The link pings
    the peer after one second of silence, and aborts after three. The transport then redials, because a new
    connection detects a healed partition immediately. The kernel's TCP statistics refine this in three ways:

    * The timer restarts whenever bytes are moving, so a slow link is not mistaken for a dead one.
    * Many frames need no response. If TCP has acknowledged all sent data, the ping and the abort come four
      seconds later. Another frame usually arrives in that time, so idle nodes rarely ping. The cost is later
      detection of a frozen peer, or of a dead peer behind a proxy that still sends TCP acknowledgments.
    * If only replies were sent (``REPLY_BYTES_MAX``), the TCP acknowledgment stops the timer, because the
      peer has just shown that it is alive.

    A snapshot cannot resume on a new connection, so a link that carries one waits longer (``set_must_keep``).
    """

    def __init__(self, sock: PeerSocket, peer: Address, faults: Faults | None) -> None:
        self._sock = sock
        self._peer = peer
        self._faults = faults
        self._silent_since_s: float | None = None
        """None while the timer is stopped."""
        self._has_pinged = False
        self._has_only_replied = False
        self._must_keep = False
        self._sent_data = _SentData.UNCHECKED
        self._last_progress: tcp.Progress | None = None

    @property
    def is_awaiting_response(self) -> bool:
        """True while the silence timer runs: nothing has been received since a frame was sent."""
        return self._silent_since_s is not None

    @property
    def has_unacked_data(self) -> bool:
        """True if the peer is silent, and TCP had not acknowledged all data at the last check."""
        return self.is_awaiting_response and self._sent_data is _SentData.UNACKED

    def set_must_keep(self, must_keep: bool) -> None:
        """Extend the silence timeout and the kernel's own timeout, or restore them."""
        if must_keep != self._must_keep:
            self._must_keep = must_keep
            extra_ms = round(1_000 * KEPT_GRACE_S) if must_keep else 0
            sock = self._sock.get_extra_info("socket")
            tcp.set_option(sock, "TCP_USER_TIMEOUT", tcp.USER_TIMEOUT_MS + extra_ms)

    def discount_stall(self, stall_s: float) -> None:
        """Exclude a local event loop stall from the time for which the peer has been silent."""
        if self._silent_since_s is not None:
            self._silent_since_s += stall_s

    def record_sent(self, now_s: float, *, is_reply: bool = False) -> None:
        """Start the timer for a frame that was sent, or dropped by fault injection."""
        if self._silent_since_s is None:
            self._silent_since_s = now_s
            self._sent_data = _SentData.UNCHECKED
            self._last_progress = None
            self._has_only_replied = is_reply
        elif not is_reply:
            self._has_only_replied = False

    def record_received(self) -> None:
        self._silent_since_s = None
        self._has_pinged = False

    def poll(self, now_s: float) -> KeepaliveAction:
        # Most responses arrive well before a ping is due, so skip the system call until then.
        if self._silent_since_s is None or now_s - self._silent_since_s < PING_AFTER_S / 2:
            return KeepaliveAction.NONE

        progress = tcp.read_progress(self._sock.get_extra_info("socket"))
        is_all_acked = self._is_all_acked(progress)
        # Suppose that the peer has been silent for 4 s with all data acknowledged, and then a new frame is
        # sent. The timeout falls from 7 s back to 3 s, so the link would abort at once without a restart.
        has_new_unacked_data = self._sent_data is _SentData.ALL_ACKED and not is_all_acked
        if has_new_unacked_data or self._are_bytes_moving(progress):
            self._silent_since_s = now_s
            self._has_pinged = False
        self._sent_data = _SentData.ALL_ACKED if is_all_acked else _SentData.UNACKED
        if progress is not None:
            self._last_progress = progress

        if is_all_acked and self._has_only_replied:
            self._silent_since_s = None
            return KeepaliveAction.NONE
        silence_s = now_s - self._silent_since_s
        grace_s = ACKED_GRACE_S if is_all_acked else 0.0
        if silence_s >= SILENCE_TIMEOUT_S + (KEPT_GRACE_S if self._must_keep else grace_s):
            return KeepaliveAction.ABORT
        if silence_s >= PING_AFTER_S + grace_s and not self._has_pinged:
            self._has_pinged = True
            return KeepaliveAction.PING
        return KeepaliveAction.NONE

    def _is_all_acked(self, progress: tcp.Progress | None) -> bool:
        """``progress`` is None if the platform has no statistics, or the connection is gone."""
        if progress is None or progress.has_unacked_data:
            return False
        # TCP keeps working during an injected partition, so its acknowledgments must then be ignored.
        return self._faults is None or not self._faults.is_partitioned_from(self._peer)

    def _are_bytes_moving(self, progress: tcp.Progress | None) -> bool:
        """Return True if TCP has received data, or drained part of a send backlog, since the last poll."""
        previous = self._last_progress
        if progress is None or previous is None:
            return False
        # An injected partition drops frames after TCP has received them, so those bytes do not count.
        if self._faults is not None and self._peer in self._faults.dropping_from:
            return False
        has_received = progress.bytes_received != previous.bytes_received
        # Acknowledgments count only during a backlog. The kernel of a frozen peer also acknowledges pings.
        is_draining = progress.has_unacked_data and progress.bytes_acked != previous.bytes_acked
        return has_received or is_draining
