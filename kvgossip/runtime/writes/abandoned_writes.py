"""Finds the writes that have had to wait for their timestamps, and whose clients have given up on them.

Such a client has probably repeated its write at another node, and may have written a newer value since. The
old write would get a fresh timestamp here, and overwrite that value everywhere.

Each write carries its ``Origin`` to the write batcher, which applies one rule just before it stages the
write: **a write that has waited is abandoned if its client has gone.** A reset, the end of a TLS connection
and a canceled coroutine prove that. A FIN does not, because the client may only have shut down its sending
side. It counts once the origin is *overdue*, which means that it has waited for more than ``GRACE_S``.

An origin is *delayed* from a wait until all its input has been answered, so the writes that are pipelined
behind a wait share its fate. There are three kinds of waits:

* A wait for peers, a session or a login is made inside ``waiting``. Such waits add up.
* A *hold* is a stay in the write queue, or behind an earlier request of the same connection. Holds do not add
  up, because a long pipeline or batch consists of many short ones.
* A pause of the node makes every origin with unanswered input overdue, even if its connection is still in the
  accept queue.

The kernel knows of a close even if unread data precedes it. But the close of a client that has filled the
receive buffer is still in that client's kernel. The buffer is therefore enlarged during a long wait. After a
pause, which leaves no time for that, no write is staged for ``SETTLE_S``, while the rest arrives.
"""

import asyncio
import select
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from math import inf
from time import monotonic
from typing import Any, Protocol

from kvgossip.runtime.pause_detector import Pause, PauseDetector
from kvgossip.runtime.transport import tcp

GRACE_S = 0.2
"""How long a write may wait before a FIN from its client counts as a close."""
WAIT_S_MIN = 0.001
"""A step that may wait, but has taken less than this, did not."""
BACKLOG_AFTER_S = 0.1
"""After this much of a wait, the client may send all that its kernel holds."""
SETTLE_S = 0.2
STREAMING_S = 2.0
"""A connection that is never idle stops being delayed once its writes have been staged for this long."""
ACCEPT_S_MAX = 60.0
"""How long after a pause a new connection may still date from it."""
_KERNEL_TICK_S = 0.01
"""The coarsest resolution of the kernel's TCP timestamps."""


class WriteSource(Protocol):
    """The client of a queued write: an ``Origin``, or a ``CoroutineOrigin`` in this process."""

    is_delayed: bool
    """False if its writes need no check, unless the queue holds them."""

    def may_stage(self, held_s: float = 0.0) -> bool:
        """Return False if a write is abandoned. It is about to be staged, after ``held_s`` in the queue."""
        ...

    def receive_backlog(self) -> None:
        """Let the client's kernel send all that it holds, so that a close behind that can arrive."""
        ...


class CoroutineOrigin:
    """A coroutine as a source of writes. It has gone once ``future`` is canceled."""

    __slots__ = ("_is_canceled", "is_delayed")

    def __init__(self, future: "asyncio.Future[Any]") -> None:
        self.is_delayed = True  # the check costs less than tracking the waits would
        self._is_canceled = future.cancelled

    def may_stage(self, held_s: float = 0.0) -> bool:
        return not self._is_canceled()

    def receive_backlog(self) -> None:
        pass


class Origin:
    """A client connection as a source of writes. ``has_input`` says whether any input is unanswered."""

    __slots__ = (
        "_has_input",
        "_is_closed",
        "_is_lost",
        "_staged_s",
        "_transport",
        "_waited_s",
        "is_delayed",
        "is_waiting",
    )

    def __init__(self, transport: asyncio.Transport, has_input: Callable[[], bool]) -> None:
        self.is_delayed = False
        self.is_waiting = False
        """True inside ``waiting``."""
        self._transport = transport
        self._has_input = has_input
        self._is_closed = False
        self._is_lost = False
        self._waited_s = 0.0
        """The total of the waits during this delay."""
        self._staged_s = inf
        """When the first write was staged during this delay, or after its latest long wait."""

    @property
    def is_abandoned(self) -> bool:
        if not self.is_delayed:
            return False
        is_overdue = self._waited_s > GRACE_S
        return self._has_gone or (is_overdue and (self._is_closed or tcp.has_peer_closed(self._socket)))

    def may_stage(self, held_s: float = 0.0) -> bool:
        if held_s and (self._waited_s + held_s > GRACE_S or self._has_gone):
            self.delay()
        if self.is_abandoned:
            return False
        if self.is_delayed:
            now_s = monotonic()
            self._staged_s = min(self._staged_s, now_s)
            if now_s >= self._staged_s + STREAMING_S:
                self.end_delay()
        return True

    # -- waits

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Count the time in this block as a wait. A connection makes one at a time."""
        started_s, self.is_waiting = monotonic(), True
        timer = asyncio.get_running_loop().call_later(BACKLOG_AFTER_S, self.receive_backlog)
        try:
            yield
        finally:
            timer.cancel()
            self.is_waiting = False
            self.record_wait(monotonic() - started_s)

    def record_wait(self, duration_s: float) -> None:
        """A cheaper ``waiting`` for a step that seldom waits."""
        if duration_s > GRACE_S:
            self.delay()
        elif duration_s >= WAIT_S_MIN:
            self.is_delayed = True
            self._waited_s += duration_s

    def record_hold(self, duration_s: float) -> None:
        """Record that input has been behind earlier work of this connection for so long."""
        if duration_s > GRACE_S:
            self.delay()

    def delay(self) -> None:
        """Make the origin overdue."""
        self.is_delayed, self._waited_s, self._staged_s = True, inf, inf

    def end_delay(self) -> None:
        self.is_delayed, self._waited_s, self._staged_s = False, 0.0, inf

    # -- the connection

    def handle_closed(self) -> None:
        """Record that the client has closed its sending side."""
        self._is_closed = True

    def handle_lost(self) -> None:
        self._is_closed = self._is_lost = True
        self._has_input = bool  # breaks the reference cycle with the connection

    def handle_answered(self) -> None:
        """End the delay if no input is left."""
        if not self._is_closed and not self.has_waiting_input:
            self.end_delay()

    @property
    def has_waiting_input(self) -> bool:
        return self._has_input()

    def receive_backlog(self) -> None:
        if not self._is_closed:
            tcp.enlarge_receive_buffer(self._socket)

    @property
    def _has_gone(self) -> bool:
        """True if that is certain. The event loop does not notice a reset while it is not reading."""
        transport = self._transport
        if self._is_lost or transport.is_closing():
            return True
        return (self._is_closed or not transport.is_reading()) and _was_reset(transport)

    @property
    def _socket(self) -> tcp.Socket | None:
        sock: tcp.Socket | None = self._transport.get_extra_info("socket")
        return sock


def waiting(origin: Origin | None) -> AbstractContextManager[None]:
    """``Origin.waiting`` for a client that may have no connection."""
    return nullcontext() if origin is None else origin.waiting()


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
        origin = Origin(transport, has_input)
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
        if not origin.is_abandoned:
            origin.receive_backlog()
            self._settling.append(origin)
            if not self.is_settling:
                self.is_settling = True
                asyncio.get_running_loop().call_later(SETTLE_S, self._end_settling)

    def _end_settling(self) -> None:
        settled, self._settling, self.is_settling = self._settling, [], False
        for origin in settled:
            origin.handle_answered()  # a response from the read cache is not reported
        self.on_settled()


def _was_reset(transport: asyncio.Transport) -> bool:
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:
        return False
    poll = select.poll()
    poll.register(sock.fileno(), 0)
    return any(events & select.POLLERR for _, events in poll.poll(0))
