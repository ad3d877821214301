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
from kvgossip.api.http_server.interfaces import Listener, encode_rejection, respond
from kvgossip.api.http_server.request_reader import RequestReader
from kvgossip.api.http_server.states import (
    CLOSING,
    DISCARDING,
    HEAD,
    IDLE,
    LOST,
    RESPONDING,
    STREAM,
    TRANSITIONS,
    ConnectionState,
)
from kvgossip.api.http_server.write_timeout import WriteTimeout, limit_send_buffers
from kvgossip.runtime.listeners.lingering_close import LingeringClose, has_unread
from kvgossip.runtime.listeners.listener import CONNECTIONS_MAX, HEAD_TIMEOUT_S, LINGER_S

WRITE_TIMEOUT_S = 60.0
"""The largest value over the slowest link that we serve (``api/http/body.py``)."""
FIRST_REQUEST_S = 0.2
"""How long the first request of a client may be on its way, when the node stops."""
PIPELINED_BYTES_MAX = 64 << 10
"""With more than this behind the request that is being answered, the node reads no further."""
_G = ord("G")


class Connection(asyncio.Protocol):
    """One connection."""

    def __init__(self, listener: "Listener[Connection]") -> None:
        self._listener = listener
        self._fast_path = listener.fast_path
        self._find_cached = listener.node.read_cache.find
        self._respond_from_cache = listener.fast_path.respond_from_cache
        self._loop = asyncio.get_running_loop()
        self.client = ""
        self.idle_timeout_s = listener.idle_timeout_s
        self._transport: asyncio.Transport | None = None
        """None once the connection is lost."""
        self._reader = RequestReader(listener.head_cache)
        self._is_reading = True
        self._is_body_buffer_full = False
        """Somebody has yet to read what has come of a body."""
        self._has_received_eof = False
        """The client has closed its sending side."""
        self._closes_on_eof = False
        self._state = IDLE
        self.free_since_s = self._loop.time()
        """When the last answer was sent, or the connection made, by the clock of the event loop."""
        self._is_new = True
        """True until the first answer."""
        self._deadline_s = self.free_since_s + self.idle_timeout_s
        """When the state must have ended."""
        self._write_timeout = WriteTimeout()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = inf
        self._task: asyncio.Task[None] | None = None
        """Answers a request. The event loop alone would not keep it."""
        self._on_watch_disconnect: Callable[[], None] | None = None
        self._closing: LingeringClose | None = None

    # -- what the event loop calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # that of uvloop is no subclass
        peer = transport.get_extra_info("peername")
        self.client = str(peer[0]) if peer else ""
        self._arm_timer(self._deadline_s)
        if not self._listener.on_opened(self):
            self._reject(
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
        self._listener.on_closed(self)
        if self._closing is not None:
            self._closing.stop()
        if self._on_watch_disconnect is not None:
            self._on_watch_disconnect()
        self._reader.on_eof(ConnectionResetError("the client has disconnected"))
        self._write_timeout.clear()

    def data_received(self, data: bytes) -> None:
        state, reader = self._state, self._reader
        if data[0] == _G:
            line, _, rest = data.partition(b"\r\n")
            cached = self._find_cached(line)
            if (
                cached is not None
                and state is IDLE
                and not reader.buffer
                and self._write_timeout.deadline_s == inf
            ):
                response = self._respond_from_cache(cached, rest, self.client)
                if response is not None and self._transport is not None:
                    self._transport.write(response)
                    self.free_since_s = now_s = self._loop.time()
                    self._is_new, self._deadline_s = False, now_s + self.idle_timeout_s
                    return
        if state is CLOSING:
            return
        reader.receive(data)
        if state is IDLE or state is HEAD:
            self._start_next_request()
            if reader.buffer and reader.buffered_bytes > PIPELINED_BYTES_MAX:
                self._update_flow_control()
        elif state is DISCARDING:
            self._check_discarded_body()
        elif reader.buffered_bytes > PIPELINED_BYTES_MAX:
            self._update_flow_control()

    def eof_received(self) -> bool:
        """The client has closed its sending side. True: the connection stays open for its answers.

        With TLS it ends at once: the transports of asyncio and uvloop cannot do otherwise.
        """
        self._has_received_eof = True
        is_tls = self._transport is None or not self._transport.can_write_eof()
        has_pending_responses = self._state in (RESPONDING, STREAM) or (
            self._state is IDLE and self._reader.buffer
        )
        if is_tls or self._closes_on_eof or not has_pending_responses:
            return False
        self._reader.on_eof()
        return True

    def pause_writing(self) -> None:
        """The client is slow to read. A handshake of TLS may say so before there is a connection."""
        if self._transport is None:
            return
        deadline_s = self._loop.time() + WRITE_TIMEOUT_S
        self._write_timeout.start(self._transport.get_write_buffer_size(), deadline_s)
        self._arm_timer(deadline_s)

    def resume_writing(self) -> None:
        self._write_timeout.clear()
        if self._state is IDLE:
            self._start_next_request()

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
        while self._write_timeout.deadline_s < inf and not self.is_lost:
            await self._write_timeout.wait()
        if self.is_lost:
            raise ConnectionResetError("the client has disconnected")

    def pause_reading(self) -> None:
        self._is_body_buffer_full = True
        self._update_flow_control()

    def resume_reading(self) -> None:
        self._is_body_buffer_full = False
        self._update_flow_control()

    def close_on_client_eof(self) -> None:
        """The answer never ends by itself, so it ends when the client closes its sending side.

        If that has happened already, the client gets what is written in this turn of the loop.
        """
        self._closes_on_eof = True
        if self._has_received_eof and self._transport is not None:
            self._loop.call_soon(self._transport.close)

    def cancel_on_client_eof(self) -> None:
        """End the connection when the client closes its sending side: the request must not go on for nobody.

        A client that did so before gets its answer.
        """
        self._closes_on_eof = True

    @property
    def watches_max(self) -> int:
        """How many connections may watch."""
        return self._listener.watches_max

    def begin_watch(self, on_disconnect: Callable[[], None]) -> bool:
        """The answer is a stream without an end. False if there are too many of them.

        It does not take the place of a client that asks for something, and its client may read slowly.
        ``end`` is called when the client has gone.
        """
        if self.is_lost or not self._listener.on_watch_started(self):
            return False
        assert self._transport is not None
        limit_send_buffers(self._transport)
        self._enter(STREAM, inf)
        self._on_watch_disconnect = on_disconnect
        self._closes_on_eof = True
        return True

    def end_watch(self) -> None:
        self._on_watch_disconnect = None
        self._listener.on_watch_ended(self)
        if self._state is STREAM:
            self._enter(RESPONDING, inf)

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
        may_linger = self._listener.on_closing(self)
        self._closing = LingeringClose(transport, linger_s=LINGER_S if may_linger else 0.0)
        self._write_timeout.clear()

    def abort(self) -> None:
        """Drop the connection at once, with what the client has not read."""
        if self._transport is not None:
            self._transport.abort()

    def close_if_idle(self) -> bool:
        """Close the connection, unless a request is being answered or is coming. True if that was done."""
        if self._state is not IDLE or self._has_pending_input:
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

    def _enter(self, state: ConnectionState, deadline_s: float) -> None:
        assert state in TRANSITIONS[self._state], f"{state.name} behind {self._state.name}"
        self._state = state
        self._deadline_s = deadline_s
        if deadline_s < self._timer_s:
            self._arm_timer(deadline_s)

    def _start_next_request(self) -> None:
        """Begin with the next request, if its head has come."""
        state, reader = self._state, self._reader
        if state is not IDLE and state is not HEAD:
            return
        if self._write_timeout.deadline_s < inf:
            self._update_flow_control()
            return
        try:
            request = reader.next(self)
        except ProblemError as error:
            self._reject(error)
            return
        except Exception as error:
            self._fail(error)
            return
        if request is not None:
            self._enter(RESPONDING, inf)
            try:
                is_fast_path = self._fast_path.begin(request, self)
            except Exception as error:
                self._fail(error)
                return
            if not is_fast_path:
                self.dispatch_to_router(request)
        elif self._has_received_eof:
            self.force_close()
        elif state is IDLE and reader.buffer:
            self._enter(HEAD, self._loop.time() + HEAD_TIMEOUT_S)
        if not self._is_reading:
            self._update_flow_control()

    def send_fast_response(self, response: bytes, *, is_last: bool) -> None:
        """The short path has the answer to a request. ``is_last``: the connection ends with it."""
        if self._state is not RESPONDING:
            return  # the client has gone
        assert self._transport is not None
        try:
            self._transport.write(response)
        finally:
            self._on_response_sent(is_last=is_last)

    def dispatch_to_router(self, request: Request) -> None:
        """Answer a request by a task of its own."""
        if self._state is not RESPONDING:
            return  # the client has gone
        coroutine = self._route_and_respond(request)
        if sys.version_info >= (3, 12):  # it begins now, and not in the next turn of the loop
            self._task = asyncio.Task(coroutine, loop=self._loop, eager_start=True)
        else:
            self._task = self._loop.create_task(coroutine)

    async def _route_and_respond(self, request: Request) -> None:
        """Let the router answer, and send that."""
        try:
            response = await respond(self._listener, request)
            if self._listener.is_shutting_down:
                response.force_close()
            await response.finish(request)
            is_last = response.must_close or not request.head.keep_alive
        except ConnectionError as error:  # the client has gone, or the answer was broken off
            drop_tracebacks(error)
            is_last = True
        if not self.is_lost:
            self._on_response_sent(is_last=is_last, request=request)

    def _on_response_sent(self, *, is_last: bool, request: Request | None = None) -> None:
        """An answer was sent. ``request``: the one whose body may still be coming."""
        self._is_new = self._closes_on_eof = False
        self.free_since_s = now_s = self._loop.time()
        if is_last or self._listener.is_shutting_down:
            self.force_close()
        elif request is not None and self._reader.is_in_body:
            self._enter(DISCARDING, now_s + LINGER_S)
            request.content.discard()
            self._check_discarded_body()
        else:
            self._await_request(now_s)

    def _check_discarded_body(self) -> None:
        """Go on once the body that nobody reads has ended."""
        if self._has_received_eof or self._reader.has_failed:
            self.force_close()
        elif not self._reader.is_in_body:
            self._await_request(self.free_since_s)

    def _await_request(self, since_s: float) -> None:
        self._enter(IDLE, since_s + self.idle_timeout_s)
        if self._reader.buffer or self._has_received_eof:
            self._loop.call_soon(self._start_next_request)  # later, so that other clients have their turn
        elif not self._is_reading:
            self._update_flow_control()

    def _update_flow_control(self) -> None:
        """Read from the client, unless more than enough has come that waits for something else."""
        is_busy = self._write_timeout.deadline_s < inf or self._state in (RESPONDING, STREAM, DISCARDING)
        is_busy |= self._state is IDLE and bool(self._reader.buffer)  # other clients have their turn first
        is_reading = not (
            self._is_body_buffer_full or (is_busy and self._reader.buffered_bytes > PIPELINED_BYTES_MAX)
        )
        if is_reading is self._is_reading or self._transport is None or self._transport.is_closing():
            return
        self._is_reading = is_reading
        if is_reading:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    def _reject(self, error: ProblemError) -> None:
        """Answer what is no request, or a connection too many. Nothing else can come on it."""
        assert self._transport is not None
        self._transport.write(encode_rejection(self._listener, error))
        self.force_close()

    def _fail(self, error: Exception) -> None:
        """A bug has struck before the router had the request. The client gets a response all the same."""
        self._reject(problem_of(error))

    # -- deadlines

    @property
    def _has_pending_input(self) -> bool:
        """True if something of a request has come, even if the event loop has not read it yet."""
        return bool(self._reader.buffer) or (self._transport is not None and has_unread(self._transport))

    def _arm_timer(self, at_s: float) -> None:
        """Look what is due at ``at_s``, or earlier if that was asked for."""
        if at_s < self._timer_s:
            self._stop_timer()
            self._timer, self._timer_s = self._loop.call_at(at_s, self._on_timer), at_s

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = None, inf

    def _on_timer(self) -> None:
        """End what has taken too long, and look again when something else can be due."""
        self._timer, self._timer_s = None, inf
        now_s = self._loop.time()
        if now_s >= self._write_timeout.deadline_s:
            self._on_write_timeout(now_s)
        if now_s >= self._deadline_s:
            if self._state is IDLE and self._has_pending_input:
                self._deadline_s = now_s + HEAD_TIMEOUT_S
            else:
                self.force_close()
        if not self.is_lost:
            self._arm_timer(min(self._deadline_s, self._write_timeout.deadline_s))

    def _on_write_timeout(self, now_s: float) -> None:
        """Drop the connection, unless its client follows keys, and has read something."""
        unsent_bytes = 0 if self._transport is None else self._transport.get_write_buffer_size()
        if self._state is STREAM and self._write_timeout.has_progressed(unsent_bytes):
            self._write_timeout.deadline_s = now_s + WRITE_TIMEOUT_S
        else:
            self._write_timeout.deadline_s = inf
            self.abort()
