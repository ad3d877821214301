"""A connection of a client: one request at a time, bounded in time and memory.

``states.py`` has the table of its states. Each state has a deadline, and one timer serves them all: it looks
what is due, so a state that ends in time costs no timer.

``reader.py`` finds the requests. A cached response is sent at once (``api/cached_gets.py``). Any other
plain request is answered by the short path (``api/fast_path.py``) without a task: a PUT once the disk has
it, a GET at the end of this turn of the event loop. All others get a task and the router.
What a client sends meanwhile waits as bytes.

In every state a client must read what it is sent, within ``ANSWER_TIMEOUT_S``, or some of it if it follows
keys. While it does not, its next request waits.

A client may close its sending side and still gets all its answers. The node closes a connection in steps
(``closing.py``), so a request that crosses the end is not answered by a reset.
"""

import asyncio
import sys
from collections.abc import Callable
from math import inf
from typing import cast

from kvgossip.api.http.errors import drop_tracebacks, problem_of
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http_server.interfaces import Listener, refusal, respond
from kvgossip.api.http_server.request_reader import Reader
from kvgossip.api.http_server.states import (
    ANSWER,
    CLOSING,
    DROPPING,
    HEAD,
    IDLE,
    LOST,
    NEXT,
    STREAM,
    State,
)
from kvgossip.api.http_server.write_timeout import Unread, limit_unsent
from kvgossip.runtime.listeners.lingering_close import Closing, has_unread
from kvgossip.runtime.listeners.listener import CONNECTIONS_MAX as CONNECTIONS_MAX
from kvgossip.runtime.listeners.listener import HEAD_TIMEOUT_S, LINGER_S

ANSWER_TIMEOUT_S = 60.0
"""The largest value over the slowest link that we serve (``api/http/body.py``)."""
FIRST_REQUEST_S = 0.2
"""How long the first request of a client may be on its way, when the node stops."""
WAITING_BYTES_MAX = 64 << 10
"""With more than this behind the request that is being answered, the node reads no further."""
_G = ord("G")


class Connection(asyncio.Protocol):
    """One connection."""

    def __init__(self, listener: "Listener[Connection]") -> None:
        self._listener = listener
        self._short_path = listener.short_path
        self._find_cached = listener.node.read_cache.find
        self._answer_cached = listener.short_path.answer_cached
        self._loop = asyncio.get_running_loop()
        self.client = ""
        self.closes_after_s = listener.closes_after_s
        self._transport: asyncio.Transport | None = None
        """None once the connection is lost."""
        self._reader = Reader(listener.heads)
        self._is_reading = True
        self._is_body_full = False
        """Somebody has yet to read what has come of a body."""
        self._client_has_ended = False
        """The client has closed its sending side."""
        self._ends_with_client = False
        self._state = IDLE
        self.free_since_s = self._loop.time()
        """When the last answer was sent, or the connection made, by the clock of the event loop."""
        self._is_new = True
        """True until the first answer."""
        self._deadline_s = self.free_since_s + self.closes_after_s
        """When the state must have ended."""
        self._unread = Unread()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = inf
        self._task: asyncio.Task[None] | None = None
        """Answers a request. The event loop alone would not keep it."""
        self._end_watch: Callable[[], None] | None = None
        self._closing: Closing | None = None

    # -- what the event loop calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # that of uvloop is no subclass
        peer = transport.get_extra_info("peername")
        self.client = str(peer[0]) if peer else ""
        self._look_by(self._deadline_s)
        if not self._listener.note_open(self):
            self._refuse(
                ProblemError(
                    Problem.TOO_MANY_CONNECTIONS,
                    f"the limit of {CONNECTIONS_MAX} connections has been reached; close some, or try"
                    " another node",
                )
            )

    def connection_lost(self, exc: BaseException | None) -> None:
        self._transport = None
        self._enter(LOST, inf)
        self._stop_timer()
        self._listener.note_closed(self)
        if self._closing is not None:
            self._closing.stop()
        if self._end_watch is not None:
            self._end_watch()
        self._reader.cut_off(ConnectionResetError("the client has disconnected"))
        self._unread.end()

    def data_received(self, data: bytes) -> None:
        state, reader = self._state, self._reader
        if data[0] == _G:
            line, _, rest = data.partition(b"\r\n")
            cached = self._find_cached(line)
            if cached is not None and state is IDLE and not reader.waiting and self._unread.until_s == inf:
                response = self._answer_cached(cached, rest, self.client)
                if response is not None and self._transport is not None:
                    self._transport.write(response)
                    self.free_since_s = now_s = self._loop.time()
                    self._is_new, self._deadline_s = False, now_s + self.closes_after_s
                    return
        if state is CLOSING:
            return
        reader.receive(data)
        if state is IDLE or state is HEAD:
            self._go_on()
            if reader.waiting and reader.waiting_bytes > WAITING_BYTES_MAX:
                self._regulate()
        elif state is DROPPING:
            self._drop()
        elif reader.waiting_bytes > WAITING_BYTES_MAX:
            self._regulate()

    def eof_received(self) -> bool:
        """The client has closed its sending side. True: the connection stays open for its answers.

        With TLS it ends at once: the transports of asyncio and uvloop cannot do otherwise.
        """
        self._client_has_ended = True
        is_tls = self._transport is None or not self._transport.can_write_eof()
        has_answers = self._state in (ANSWER, STREAM) or (self._state is IDLE and self._reader.waiting)
        if is_tls or self._ends_with_client or not has_answers:
            return False
        self._reader.cut_off()
        return True

    def pause_writing(self) -> None:
        """The client is slow to read. A handshake of TLS may say so before there is a connection."""
        if self._transport is None:
            return
        until_s = self._loop.time() + ANSWER_TIMEOUT_S
        self._unread.begin(self._transport.get_write_buffer_size(), until_s)
        self._look_by(until_s)

    def resume_writing(self) -> None:
        self._unread.end()
        if self._state is IDLE:
            self._go_on()

    # -- what a request does with its connection

    @property
    def is_lost(self) -> bool:
        """True if no answer can reach the client."""
        return self._state >= CLOSING

    def write(self, data: bytes) -> None:
        """Raises ``ConnectionResetError`` if the client has gone."""
        if self._transport is None or self._state is CLOSING or self._transport.is_closing():
            raise ConnectionResetError("the client has disconnected")
        self._transport.write(data)

    async def drain(self) -> None:
        """Wait while the client is slow to read. Raises ``ConnectionResetError`` if it has gone."""
        while self._unread.until_s < inf and not self.is_lost:
            await self._unread.wait()
        if self.is_lost:
            raise ConnectionResetError("the client has disconnected")

    def pause_reading(self) -> None:
        self._is_body_full = True
        self._regulate()

    def resume_reading(self) -> None:
        self._is_body_full = False
        self._regulate()

    def end_with_client(self) -> None:
        """The answer never ends by itself, so it ends when the client closes its sending side.

        If that has happened already, the client gets what is written in this turn of the loop.
        """
        self._ends_with_client = True
        if self._client_has_ended and self._transport is not None:
            self._loop.call_soon(self._transport.close)

    def stop_with_client(self) -> None:
        """End the connection when the client closes its sending side: the request must not go on for nobody.

        A client that did so before gets its answer.
        """
        self._ends_with_client = True

    @property
    def watches_max(self) -> int:
        """How many connections may watch."""
        return self._listener.watches_max

    def begin_watch(self, end: Callable[[], None]) -> bool:
        """The answer is a stream without an end. False if there are too many of them.

        It does not take the place of a client that asks for something, and its client may read slowly.
        ``end`` is called when the client has gone.
        """
        if self.is_lost or not self._listener.note_watching(self):
            return False
        assert self._transport is not None
        limit_unsent(self._transport)
        self._enter(STREAM, inf)
        self._end_watch = end
        self._ends_with_client = True
        return True

    def end_watch(self) -> None:
        self._end_watch = None
        self._listener.note_watched(self)
        if self._state is STREAM:
            self._enter(ANSWER, inf)

    # -- the end

    def force_close(self) -> None:
        """Close the connection in steps. What the client still sends is dropped."""
        if self.is_lost:
            return
        self._enter(CLOSING, inf)
        self.resume_reading()  # or the end of what the client sends would never be seen
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        may_linger = self._listener.part_with(self)
        self._closing = Closing(transport, linger_s=LINGER_S if may_linger else 0.0)
        self._unread.end()

    def abort(self) -> None:
        """Drop the connection at once, with what the client has not read."""
        if self._transport is not None:
            self._transport.abort()

    def end_if_idle(self) -> bool:
        """Close the connection, unless a request is being answered or is coming. True if that was done."""
        if self._state is not IDLE or self._has_come:
            return False
        self.force_close()
        return True

    @property
    def has_unsent(self) -> bool:
        """True if the client has not read enough to make room for the rest of an answer."""
        if self._transport is None:
            return False
        if self._closing is not None:
            return self._closing.has_unsent()
        return self._transport.get_write_buffer_size() > 0

    @property
    def awaits_first_request(self) -> bool:
        """True if its client may have sent a request that is still on its way, and never got an answer."""
        is_idle = self._state in (IDLE, HEAD)
        return self._is_new and is_idle and self._loop.time() < self.free_since_s + FIRST_REQUEST_S

    # -- from one state to the next

    def _enter(self, state: State, deadline_s: float) -> None:
        assert state in NEXT[self._state], f"{state.name} behind {self._state.name}"
        self._state = state
        self._deadline_s = deadline_s
        if deadline_s < self._timer_s:
            self._look_by(deadline_s)

    def _go_on(self) -> None:
        """Begin with the next request, if its head has come."""
        state, reader = self._state, self._reader
        if state is not IDLE and state is not HEAD:
            return
        if self._unread.until_s < inf:
            self._regulate()
            return
        try:
            request = reader.next(self)
        except ProblemError as error:
            self._refuse(error)
            return
        except Exception as error:
            self._fail(error)
            return
        if request is not None:
            self._enter(ANSWER, inf)
            try:
                is_plain = self._short_path.begin(request, self)
            except Exception as error:
                self._fail(error)
                return
            if not is_plain:
                self.answer_by_router(request)
        elif self._client_has_ended:
            self.force_close()
        elif state is IDLE and reader.waiting:
            self._enter(HEAD, self._loop.time() + HEAD_TIMEOUT_S)
        if not self._is_reading:
            self._regulate()

    def answer_plain(self, answer: bytes, *, is_last: bool) -> None:
        """The short path has the answer to a request. ``is_last``: the connection ends with it."""
        if self._state is not ANSWER:
            return  # the client has gone
        assert self._transport is not None
        try:
            self._transport.write(answer)
        finally:
            self._end_answer(is_last=is_last)

    def answer_by_router(self, request: Request) -> None:
        """Answer a request by a task of its own."""
        if self._state is not ANSWER:
            return  # the client has gone
        answering = self._answer(request)
        if sys.version_info >= (3, 12):  # it begins now, and not in the next turn of the loop
            self._task = asyncio.Task(answering, loop=self._loop, eager_start=True)
        else:
            self._task = self._loop.create_task(answering)

    async def _answer(self, request: Request) -> None:
        """Let the router answer, and send that."""
        try:
            response = await respond(self._listener, request)
            if self._listener.is_ending:
                response.force_close()
            await response.finish(request)
            is_last = response.must_close or not request.head.keep_alive
        except ConnectionError as error:  # the client has gone, or the answer was broken off
            drop_tracebacks(error)
            is_last = True
        if not self.is_lost:
            self._end_answer(is_last=is_last, request=request)

    def _end_answer(self, *, is_last: bool, request: Request | None = None) -> None:
        """An answer was sent. ``request``: the one whose body may still be coming."""
        self._is_new = self._ends_with_client = False
        self.free_since_s = now_s = self._loop.time()
        if is_last or self._listener.is_ending:
            self.force_close()
        elif request is not None and self._reader.is_in_body:
            self._enter(DROPPING, now_s + LINGER_S)
            request.content.drop()
            self._drop()
        else:
            self._await_request(now_s)

    def _drop(self) -> None:
        """Go on once the body that nobody reads has ended."""
        if self._client_has_ended or self._reader.has_failed:
            self.force_close()
        elif not self._reader.is_in_body:
            self._await_request(self.free_since_s)

    def _await_request(self, since_s: float) -> None:
        self._enter(IDLE, since_s + self.closes_after_s)
        if self._reader.waiting or self._client_has_ended:
            self._loop.call_soon(self._go_on)  # later, so that other clients have their turn
        elif not self._is_reading:
            self._regulate()

    def _regulate(self) -> None:
        """Read from the client, unless more than enough has come that waits for something else."""
        is_busy = self._unread.until_s < inf or self._state in (ANSWER, STREAM, DROPPING)
        is_busy |= self._state is IDLE and bool(self._reader.waiting)  # other clients have their turn first
        is_reading = not (self._is_body_full or (is_busy and self._reader.waiting_bytes > WAITING_BYTES_MAX))
        if is_reading is self._is_reading or self._transport is None or self._transport.is_closing():
            return
        self._is_reading = is_reading
        if is_reading:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    def _refuse(self, error: ProblemError) -> None:
        """Answer what is no request, or a connection too many. Nothing else can come on it."""
        assert self._transport is not None
        self._transport.write(refusal(self._listener, error))
        self.force_close()

    def _fail(self, error: Exception) -> None:
        """A bug has struck before the router had the request. The client gets a response all the same."""
        self._refuse(problem_of(error))

    # -- deadlines

    @property
    def _has_come(self) -> bool:
        """True if something of a request has come, even if the event loop has not read it yet."""
        return bool(self._reader.waiting) or (self._transport is not None and has_unread(self._transport))

    def _look_by(self, at_s: float) -> None:
        """Look what is due at ``at_s``, or earlier if that was asked for."""
        if at_s < self._timer_s:
            self._stop_timer()
            self._timer, self._timer_s = self._loop.call_at(at_s, self._look), at_s

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = None, inf

    def _look(self) -> None:
        """End what has taken too long, and look again when something else can be due."""
        self._timer, self._timer_s = None, inf
        now_s = self._loop.time()
        if now_s >= self._unread.until_s:
            self._give_up_reader(now_s)
        if now_s >= self._deadline_s:
            if self._state is IDLE and self._has_come:
                self._deadline_s = now_s + HEAD_TIMEOUT_S
            else:
                self.force_close()
        if not self.is_lost:
            self._look_by(min(self._deadline_s, self._unread.until_s))

    def _give_up_reader(self, now_s: float) -> None:
        """Drop the connection, unless its client follows keys, and has read something."""
        unsent_bytes = 0 if self._transport is None else self._transport.get_write_buffer_size()
        if self._state is STREAM and self._unread.has_shrunk(unsent_bytes):
            self._unread.until_s = now_s + ANSWER_TIMEOUT_S
        else:
            self._unread.until_s = inf
            self.abort()
