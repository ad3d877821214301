"""Finds the writes that waited through a pause of the node, and whose clients have given up on them.

Such a client has probably repeated its write at another node, and may have written a newer value since. The
old write would get a fresh timestamp here, and overwrite that value everywhere.

Each client connection has an ``Origin``, which its writes carry to the write batcher. An origin becomes
*delayed* if it has unanswered input when a pause ends, even if the connection is still in the accept queue.
Its writes are *abandoned* if the client has also closed the connection when they are about to be staged. TCP
does not tell a close from a half-close, so an origin stops being delayed once that input has been answered.

The kernel knows of a close even if unread data precedes it. But the close of a client that has filled the
receive buffer is still in that client's kernel. The buffer is therefore enlarged, and no write is staged for
``SETTLE_S``, while the rest arrives.
"""

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic

from kvgossip.runtime.pause_detector import Pause, PauseDetector
from kvgossip.runtime.transport import tcp

SETTLE_S = 0.2
STREAMING_S = 2.0
"""A connection that is never idle stops being delayed once its writes have been staged for this long."""
ACCEPT_S_MAX = 60.0
"""How long after a pause a new connection may still date from it."""
_KERNEL_TICK_S = 0.01
"""The coarsest resolution of the kernel's TCP timestamps."""


class Origin:
    """A client connection as a source of writes. ``has_input`` says whether any input is unanswered."""

    __slots__ = (
        "_has_input",
        "_is_closed",
        "_pause_count",
        "_pauses",
        "_staged_s",
        "_transport",
        "is_delayed",
    )

    def __init__(
        self, pauses: PauseDetector, transport: asyncio.Transport, has_input: Callable[[], bool]
    ) -> None:
        self.is_delayed = False
        self._pauses = pauses
        self._transport = transport
        self._has_input = has_input
        self._is_closed = False
        self._pause_count = 0
        """The number of pauses before the close was read."""
        self._staged_s = inf
        """When the first write was staged after the delay."""

    @property
    def is_abandoned(self) -> bool:
        if self._is_closed:
            return self.is_delayed or self._pauses.count > self._pause_count
        return self.is_delayed and (self._transport.is_closing() or tcp.has_peer_closed(self._socket))

    def may_stage(self) -> bool:
        """Return False if the write that is about to be staged is abandoned."""
        if self.is_abandoned:
            return False
        if self.is_delayed:
            self._staged_s = min(self._staged_s, monotonic())
            self.is_delayed = monotonic() < self._staged_s + STREAMING_S
        return True

    def handle_closed(self) -> None:
        """Record that the client has closed its side, or that the connection is lost."""
        if not self._is_closed:
            self._is_closed, self._pause_count = True, self._pauses.count

    def handle_lost(self) -> None:
        self.handle_closed()
        self._has_input = bool  # breaks the reference cycle with the connection

    def handle_answered(self) -> None:
        """End the delay if no input is left."""
        if not self._is_closed and not self.has_waiting_input:
            self.is_delayed = False

    @property
    def has_waiting_input(self) -> bool:
        return self._has_input()

    def delay(self) -> None:
        self.is_delayed, self._staged_s = True, inf

    def receive_backlog(self) -> bool:
        """Let the client's kernel send all that it holds. Return False if the close has already arrived."""
        if self.is_abandoned:
            return False
        tcp.enlarge_receive_buffer(self._socket)
        return True

    @property
    def _socket(self) -> tcp.Socket | None:
        sock: tcp.Socket | None = self._transport.get_extra_info("socket")
        return sock


class AbandonedWrites:
    """Tracks the origins of both client ports."""

    def __init__(self, pauses: PauseDetector) -> None:
        self.pauses = pauses
        self.rejected_count = 0
        self.is_settling = False
        """True while no write may be staged, because the close of a delayed origin may be on its way."""
        self.on_settled: Callable[[], None] = lambda: None
        self._origins: set[Origin] = set()
        self._settling: list[Origin] = []
        self._pause_ended_s = -inf
        pauses.on_pause(self._handle_pause)

    def open(self, transport: asyncio.Transport, has_input: Callable[[], bool]) -> Origin:
        """Register a new connection. Call ``close`` when it is lost."""
        self.pauses.observe()
        origin = Origin(self.pauses, transport, has_input)
        self._origins.add(origin)
        since_pause_s = monotonic() - self._pause_ended_s
        if since_pause_s < ACCEPT_S_MAX:
            quiet_s = tcp.read_quiet_s(transport.get_extra_info("socket"))
            is_from_pause = since_pause_s + _KERNEL_TICK_S < (SETTLE_S if quiet_s is None else quiet_s)
            is_tls = not transport.can_write_eof()  # the handshake may have read a request ahead
            if is_from_pause and (is_tls or origin.has_waiting_input):
                self._delay(origin)
        return origin

    def close(self, origin: Origin) -> None:
        origin.handle_lost()
        self._origins.discard(origin)

    def _handle_pause(self, pause: Pause) -> None:
        self._pause_ended_s = pause.ended.monotonic_ms / 1_000
        for origin in self._origins:
            if origin.has_waiting_input:
                self._delay(origin)
            elif pause.was_suspended:
                origin.delay()  # what its client sent to the sleeping host is yet to be retransmitted

    def _delay(self, origin: Origin) -> None:
        origin.delay()
        if origin.receive_backlog():
            self._settling.append(origin)
            if not self.is_settling:
                self.is_settling = True
                asyncio.get_running_loop().call_later(SETTLE_S, self._end_settling)

    def _end_settling(self) -> None:
        settled, self._settling, self.is_settling = self._settling, [], False
        for origin in settled:
            origin.handle_answered()  # a response from the read cache is not reported
        self.on_settled()
