"""Finds the writes that have had to wait for their timestamps, and whose clients have given up on them.

Such a client has probably repeated its write at another node, and may have written a newer value since. The
old write would get a fresh timestamp here, and overwrite that value everywhere.

Each write carries its ``WriteOrigin`` to the write batcher, which applies one rule just before it stages the
write: **a write that has waited is abandoned if its client has gone.** A reset, the end of a TLS connection
and a canceled coroutine prove that. A FIN does not, because the client may only have shut down its sending
side. It counts once the origin is *overdue*, which means that it has waited for more than ``GRACE_S``.

An origin is *delayed* from a wait until all its input has been answered, so the writes that are pipelined
behind a wait share its fate. There are four kinds of waits:

* A wait for peers, a session or a login is made inside ``waiting``. Such waits add up.
* A *hold* is a stay behind the write lock, or behind earlier work of the same connection. Holds do not add
  up, because a long pipeline or batch consists of many short ones.
* A *commit wait* is the rest of the time from submitting a write to its result. Every import consists of
  them, and healthy disks have slow syncs, so they are left out of holds. Only a reset or a cancellation
  abandons a write after one. If the disk is reported as stalled, the origins in a commit wait become overdue.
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
from typing import Any, NamedTuple, Protocol

from kvgossip.replica.interface.effects import Event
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
LOG_INTERVAL_S = 10.0
"""Abandoned writes are logged at most this often, with their number."""
_KERNEL_TICK_S = 0.01
"""The coarsest resolution of the kernel's TCP timestamps."""


class Stopwatch:
    __slots__ = ("_is_running", "_total_s")

    def __init__(self) -> None:
        self._is_running = False
        self._total_s = 0.0
        """While the stopwatch runs, the time of its start is subtracted from this."""

    def set_running(self, *, is_running: bool) -> None:
        if is_running != self._is_running:
            self._is_running = is_running
            self._total_s += -monotonic() if is_running else monotonic()

    def read_s(self) -> float:
        return self._total_s + monotonic() if self._is_running else self._total_s


class Hold(NamedTuple):
    """The time, and the readings of the stopwatches, at the start of a hold."""

    started_s: float
    commit_wait_s: float
    write_lock_s: float


class WriteSource(Protocol):
    """The client of a queued write: a ``WriteOrigin``, or a ``CoroutineOrigin`` in this process."""

    is_delayed: bool
    """False if its writes need no check, unless the queue holds them."""
    submitted_count: int
    """Its requests that the write batcher has taken and not answered. With any, it is in a commit wait."""
    commit_wait: Stopwatch | None
    """Times the commit waits, from the first hold on. Most clients never have one, and save the cost."""
    client: str
    """Names the client in the log."""

    def may_stage(self, locked_s: float | None = None) -> bool:
        """Return False if a write that is about to be staged is abandoned.

        If the queue has held it, ``locked_s`` is the part of that stay in which the write lock was taken.
        """
        ...

    def receive_backlog(self) -> None:
        """Let the client's kernel send all that it holds, so that a close behind that can arrive."""
        ...


class CoroutineOrigin:
    """A coroutine as a source of writes. It has gone once ``future`` is canceled."""

    __slots__ = ("_is_canceled", "client", "commit_wait", "is_delayed", "submitted_count")

    def __init__(self, future: asyncio.Future[Any]) -> None:
        self.is_delayed = True  # the check costs less than tracking the waits would
        self.submitted_count = 0
        self.commit_wait: Stopwatch | None = None
        self.client = "embedded"
        self._is_canceled = future.cancelled

    def may_stage(self, locked_s: float | None = None) -> bool:
        return not self._is_canceled()

    def receive_backlog(self) -> None:
        pass


class WriteOrigin:
    """A client connection as a source of writes. ``has_input`` says whether any input is unanswered."""

    __slots__ = (
        "_has_ended_tls",
        "_has_input",
        "_is_closed",
        "_is_lost",
        "_staged_s",
        "_transport",
        "_waited_s",
        "_write_lock",
        "client",
        "commit_wait",
        "is_delayed",
        "submitted_count",
    )

    def __init__(
        self, transport: asyncio.Transport, has_input: Callable[[], bool], write_lock: Stopwatch
    ) -> None:
        self.is_delayed = False
        self.submitted_count = 0
        self.commit_wait: Stopwatch | None = None
        peer = transport.get_extra_info("peername")
        self.client = str(peer[0]) if peer else ""
        self._write_lock = write_lock
        self._transport = transport
        self._has_input = has_input
        self._is_closed = False
        self._has_ended_tls = False
        """True if the client has closed a TLS connection, as opposed to resetting it."""
        self._is_lost = False
        self._waited_s = 0.0
        """The total of the waits during this delay, without the commit waits."""
        self._staged_s = inf
        """When the first write was staged during this delay, or after its latest long wait."""

    @property
    def is_abandoned(self) -> bool:
        if not self.is_delayed:
            return False
        if self._has_ended_tls:
            return self._waited_s > 0
        is_overdue = self._waited_s > GRACE_S
        return self._has_gone or (is_overdue and (self._is_closed or tcp.has_peer_closed(self._socket)))

    def may_stage(self, locked_s: float | None = None) -> bool:
        if locked_s and (self._waited_s + locked_s > GRACE_S or self._has_gone):
            self.delay()
        elif locked_s is not None and self._has_gone:
            self.is_delayed = True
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
        started_s = monotonic()
        timer = asyncio.get_running_loop().call_later(BACKLOG_AFTER_S, self.receive_backlog)
        try:
            yield
        finally:
            timer.cancel()
            self.record_wait(monotonic() - started_s)

    def record_wait(self, duration_s: float) -> None:
        """A cheaper ``waiting`` for a step that seldom waits."""
        if duration_s > GRACE_S:
            self.delay()
        elif duration_s >= WAIT_S_MIN:
            self.is_delayed = True
            self._waited_s += duration_s

    def begin_hold(self) -> Hold:
        """Call this when input starts to wait behind earlier work of this connection."""
        if self.commit_wait is None:
            self.commit_wait = Stopwatch()
            self.commit_wait.set_running(is_running=self.submitted_count > 0)
        return Hold(monotonic(), self.commit_wait.read_s(), self._write_lock.read_s())

    def end_hold(self, hold: Hold) -> None:
        duration_s = monotonic() - hold.started_s
        if duration_s > GRACE_S:
            self.is_delayed = True
            assert self.commit_wait is not None
            commit_wait_s = self.commit_wait.read_s() - hold.commit_wait_s
            locked_s = self._write_lock.read_s() - hold.write_lock_s
            if max(duration_s - commit_wait_s, locked_s) > GRACE_S:
                self.delay()

    def delay(self) -> None:
        """Make the origin overdue."""
        self.is_delayed, self._waited_s, self._staged_s = True, inf, inf

    def end_delay(self) -> None:
        self.is_delayed, self._waited_s, self._staged_s = False, 0.0, inf

    # -- the connection

    def handle_closed(self) -> None:
        """Record that the client has closed its sending side."""
        if not self._is_lost:
            self._is_closed = True
            self._has_ended_tls = not self._transport.can_write_eof()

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


def waiting(origin: WriteOrigin | None) -> AbstractContextManager[None]:
    """``WriteOrigin.waiting`` for a client that may have no connection."""
    return nullcontext() if origin is None else origin.waiting()


@contextmanager
def holding(origin: WriteOrigin | None) -> Iterator[None]:
    """Count the time in this block as a hold, if the client has a connection."""
    if origin is None:
        yield
        return
    hold = origin.begin_hold()
    yield
    origin.end_hold(hold)


@contextmanager
def waiting_for_commit(origin: WriteOrigin | None) -> Iterator[None]:
    """Count the time in this block as a commit wait, although the origin has submitted no write yet."""
    if origin is None:
        yield
        return
    origin.is_delayed = True
    count_submitted(origin, 1)
    try:
        yield
    finally:
        count_submitted(origin, -1)


def count_submitted(origin: WriteSource, change: int) -> None:
    origin.submitted_count += change
    if origin.commit_wait is not None:
        origin.commit_wait.set_running(is_running=origin.submitted_count > 0)


class AbandonedWrites:
    """Tracks the origins of both client ports, and reports the writes that they abandon."""

    def __init__(self, pauses: PauseDetector) -> None:
        self.pauses = pauses
        self.rejected_count = 0
        self.is_settling = False
        """True while no write may be staged, because the close of a delayed origin may be on its way."""
        self.on_settled: Callable[[], None] = lambda: None
        self.log: Callable[[Event], None] = lambda event: None
        self.write_lock = Stopwatch()
        """Runs while a suspended transaction keeps other writes from being staged."""
        self._logged_count = 0
        self._last_client = ""
        self._log_timer: asyncio.TimerHandle | None = None
        self._origins: set[WriteOrigin] = set()
        self._settling: list[WriteOrigin] = []
        self._pause_ended_s = -inf
        pauses.on_pause(self._handle_pause)

    def open(self, transport: asyncio.Transport, has_input: Callable[[], bool]) -> WriteOrigin:
        """Register a new connection. Call ``close`` when it is lost."""
        self.pauses.observe()
        origin = WriteOrigin(transport, has_input, self.write_lock)
        self._origins.add(origin)
        since_pause_s = monotonic() - self._pause_ended_s
        if since_pause_s < ACCEPT_S_MAX:
            quiet_s = tcp.read_quiet_s(transport.get_extra_info("socket"))
            is_from_pause = since_pause_s + _KERNEL_TICK_S < (SETTLE_S if quiet_s is None else quiet_s)
            is_tls = not transport.can_write_eof()  # the handshake may have read a request ahead
            if is_from_pause and (is_tls or origin.has_waiting_input):
                self._delay(origin)
        return origin

    def close(self, origin: WriteOrigin) -> None:
        origin.handle_lost()
        self._origins.discard(origin)

    def handle_disk_stalled(self) -> None:
        for origin in self._origins:
            if origin.submitted_count:
                origin.delay()

    def record_rejected(self, origin: WriteSource, count: int = 1) -> None:
        self.rejected_count += count
        self._last_client = origin.client
        if self._log_timer is None:
            self._log_periodically()

    def flush_log(self) -> None:
        """Log the rejected writes that no line has counted yet."""
        count, self._logged_count = self.rejected_count - self._logged_count, self.rejected_count
        if count:
            self.log(Event("writes-abandoned", {"count": count, "client": self._last_client}))

    def _log_periodically(self) -> None:
        self._log_timer = None
        if self.rejected_count > self._logged_count:
            self.flush_log()
            self._log_timer = asyncio.get_running_loop().call_later(LOG_INTERVAL_S, self._log_periodically)

    def _handle_pause(self, pause: Pause) -> None:
        self._pause_ended_s = pause.ended.monotonic_ms / 1_000
        for origin in self._origins:
            if origin.has_waiting_input:
                self._delay(origin)
            elif pause.was_suspended:
                origin.delay()  # what its client sent to the sleeping host is yet to be retransmitted

    def _delay(self, origin: WriteOrigin) -> None:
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
