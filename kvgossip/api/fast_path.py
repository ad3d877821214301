"""The fast path, which serves simple single-key requests without a task or the router.

The router and a task cost several times as much as the rest of a GET. A simple request needs neither: it is a
GET, HEAD or PUT of one key that needs no percent-decoding, its body has arrived, and it has only common
headers (``api/http_server/header_validation.py``). Only a PUT may have a query: the ``ttl`` of a key, its
``copies`` and ``max-wait``, or the ``field`` or ``member`` of a map or set. The fast path builds responses
with the same functions as the routed handlers, so they are identical byte for byte.

The GETs of one event loop iteration are served together at its end, because a batched read costs half as much
per row. Writes are batched in the same way (``runtime/engine.py``).

With accounts, a request takes the fast path only if its credentials were verified earlier and it is
authorized. The router handles authentication and all rejections. A read also falls back to the router if the
key is unreadable, a precondition fails, or an ``mv`` key has several large siblings.
"""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import NamedTuple

from msgspec import Struct

from kvgossip.api.cached_gets import CachedGets, HotKeys
from kvgossip.api.collections.element import key_from_plain_target
from kvgossip.api.http.cors import AllowedHosts
from kvgossip.api.http.finalize import finalize_request
from kvgossip.api.http.problem import Problem, ProblemError, problem_of
from kvgossip.api.http.query import MAX_WAIT_PARAMETER, parse_query, read_max_wait
from kvgossip.api.http.request import FastPathHeaders, Request
from kvgossip.api.http.response import CONNECTION_CLOSE, BufferedResponse, Response, keep_alive_lines
from kvgossip.api.http.session import SESSION_HEADER
from kvgossip.api.http_server.header_validation import HeadCache
from kvgossip.api.http_server.interfaces import FastPathResponder
from kvgossip.api.http_server.request_reader import KIND_BYTES, PLAIN_NAME
from kvgossip.api.keys import kv, mv
from kvgossip.api.keys.mv import write_condition
from kvgossip.api.keys.writes import (
    COPIES_PARAMETERS,
    add_acks,
    build_put_response,
    explain_failure,
    read_ack_goal,
)
from kvgossip.errors import KvGossipError, TokenError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import CLIENT_KINDS, Key, Kind
from kvgossip.node.interface.results import Written
from kvgossip.node.interface.status import WriteAckReport
from kvgossip.node.read_path.view import View
from kvgossip.node.replication.write_acks import AckGoal
from kvgossip.node.write_path.operations import NO_CONDITION
from kvgossip.runtime.streams.stream_budget import SLICE_S
from kvgossip.service import operations, validation
from kvgossip.service.caller import Caller
from kvgossip.service.errors import BUG_DETAIL, OperationError
from kvgossip.service.service import Service

READ_BATCH_MAX = 32
"""Larger batches gain little. With maximum-size values, the rows and bodies of a batch take 64 MiB."""

_KV_KIND_BYTE, _MV_KIND_BYTE, _SET_KIND_BYTE = int(Kind.KV), int(Kind.MV), int(Kind.SET)
_READ_METHODS = ("GET", "HEAD")
_PATH_LABELS: Mapping[int, str] = {int(kind): f"/v1/{kind.name.lower()}/" for kind in CLIENT_KINDS}
_TARGET_WITH_COPIES = re.compile(
    rb"/v1/(?P<kind>kv|mv)/(?P<name>%b)\?(?P<query>[\w.:&=-]{1,128})" % PLAIN_NAME
)
"""A target whose query may be an ``_AckWait``."""

_log = logging.getLogger("kvgossip.api")


class _AckWait(NamedTuple):
    """The parameters ``copies`` and ``max-wait`` of a PUT."""

    goal: AckGoal
    wait_ms: int


class _PendingRequest(Struct):
    """A simple request that waits for its read or write. A ``Struct`` is created without a Python call."""

    request: Request
    key: Key
    headers: FastPathHeaders
    caller: Caller
    responder: FastPathResponder
    ack_wait: _AckWait | None = None


class FastPath:
    """The fast path of one node, shared by all its connections."""

    def __init__(self, service: Service, head_cache: HeadCache, *, idle_timeout_s: float) -> None:
        self._service = service
        self._node = service.node
        self._connection_headers = keep_alive_lines(idle_timeout_s)
        self._allowed_hosts = AllowedHosts(service.node)
        self._anonymous_caller = Caller(service.node)
        """The caller of all requests without a session, unless the node has accounts or TLS."""
        self._cached = CachedGets(service.node, head_cache, self._find_caller)
        self.respond_from_cache = self._cached.respond
        self._pending_reads: list[_PendingRequest] = []
        """The GETs and HEADs received in this event loop iteration."""

    def begin_shutdown(self) -> None:
        """Send ``Connection: close`` with all further responses."""
        self._connection_headers = CONNECTION_CLOSE
        self._node.read_cache.clear()

    def begin(self, request: Request, responder: FastPathResponder) -> bool:
        """Start serving a request; ``responder`` is called later. Return False if it needs the router."""
        headers, key, method = request.head.fast_path_headers, request.key, request.method
        ack_wait = None
        if key is None and method == "PUT" and headers is not None:
            if match := _TARGET_WITH_COPIES.fullmatch(request.target):
                ack_wait = _read_ack_wait(match["query"])
                key = None if ack_wait is None else Key(KIND_BYTES[match["kind"]] + match["name"])
            elif headers.condition is NO_CONDITION:
                key = key_from_plain_target(request.target)  # a map field or a set member
        if headers is None or key is None or request.body is None:
            return False
        caller: Caller | None = self._anonymous_caller
        has_accounts = self._node.guard is not None
        has_tls = self._node.settings.tls_cert is not None
        if headers.session or has_accounts or has_tls:
            caller = self._find_caller(headers, request.connection.client)
        if caller is None:
            return False
        # If the node is not ready or lacks writes of the session, the router rejects the request or waits.
        can_serve_now = caller.can_serve_now() if headers.session else self._node.is_ready
        if not can_serve_now:
            return False
        pending = _PendingRequest(request, key, headers, caller, responder, ack_wait)
        if method == "PUT":
            return self._begin_put(pending, request.body)
        if method not in _READ_METHODS or request.ttl is not None:
            return False
        if not self._pending_reads:
            asyncio.get_running_loop().call_soon(self._serve_pending_reads)
        self._pending_reads.append(pending)
        return True

    async def route(self, handle: Callable[[Request], Awaitable[Response]], request: Request) -> Response:
        """Pass a request to the router, and cache the response if it is a frequent read of a set or map."""
        is_shutting_down = self._connection_headers is CONNECTION_CLOSE
        is_recorded = not is_shutting_down and self._cached.begin_routed(request)
        response = await handle(request)
        if is_recorded and isinstance(response, BufferedResponse):
            self._cached.store_routed(request, response)
        return response

    def _find_caller(self, headers: FastPathHeaders, client: str) -> Caller | None:
        """Return None unless the host is allowed, the credentials are cached and the token is valid."""
        node = self._node
        checks_host = node.guard is not None or node.settings.tls_cert is not None
        if checks_host and not self._allowed_hosts.allows(headers.host):
            return None
        permit = self._service.access.authenticate_cached(headers.authorization, client)
        try:
            session = self._service.sessions.read(headers.session) if headers.session else None
        except TokenError:
            return None
        return None if permit is None else Caller(self._node, permit, session)

    # -- GET and HEAD

    def _serve_pending_reads(self) -> None:
        """Serve reads for one time slice, and defer the rest to the next event loop iteration."""
        pending, self._pending_reads = self._pending_reads, []
        deadline_s = monotonic() + SLICE_S
        for start in range(0, len(pending), READ_BATCH_MAX):
            if start and monotonic() >= deadline_s:
                if not self._pending_reads:
                    asyncio.get_running_loop().call_soon(self._serve_pending_reads)
                self._pending_reads[:0] = pending[start:]
                return
            self._serve_read_batch(pending[start : start + READ_BATCH_MAX])

    def _serve_read_batch(self, batch: list[_PendingRequest]) -> None:
        views: Sequence[View | Exception]
        keys = [pending.key for pending in batch]
        callers = [pending.caller for pending in batch]
        # Cache nothing during shutdown, because a cache hit would not close the connection.
        is_shutting_down = self._connection_headers is CONNECTION_CLOSE
        try:
            hot = None if is_shutting_down else self._cached.find_hot_keys(keys)
            views = operations.read_many(callers, keys)
        except Exception as error:
            hot, views = None, [error] * len(batch)
        for pending, view in zip(batch, views, strict=True):
            try:
                is_served = isinstance(view, View) and self._finish_read(pending, view, hot)
                if not is_served:
                    asyncio.get_running_loop().call_soon(
                        pending.responder.dispatch_to_router, pending.request
                    )
            except Exception:
                self._send_internal_error(pending)

    def _finish_read(self, pending: _PendingRequest, view: View, hot: HotKeys | None) -> bool:
        """Send the response, and cache it if the key is hot. Return False if the request needs the router."""
        request, key, condition = pending.request, pending.key, pending.headers.condition
        try:
            if key[0] == _KV_KIND_BYTE:
                response = kv.build_get_response(view, condition)
            else:
                siblings = mv.build_get_response(self._node.secret, request, view, condition)
                if not isinstance(siblings, BufferedResponse):
                    return False
                response = siblings
        except (ProblemError, KvGossipError):
            return False
        encoded = self._finalize(pending, response)
        if hot is not None and key in hot.keys and request.method == "GET" and condition is NO_CONDITION:
            self._cached.store(request.target, view, response.status, encoded, wall_ms=hot.wall_ms)
        pending.responder.send_fast_response(encoded, is_last=False)
        return True

    # -- PUT

    def _begin_put(self, pending: _PendingRequest, body: bytes) -> bool:
        """Submit a PUT. On any error, return False, so that the router repeats and reports it."""
        request, key, headers, caller = pending.request, pending.key, pending.headers, pending.caller
        condition, context = headers.condition, None
        kind = key[0]
        try:
            if kind == _MV_KIND_BYTE:
                context = mv.read_context(self._node.secret, request, key)
                condition = write_condition(condition)
            elif headers.context:
                return False  # only ``mv`` keys take a causal context
            expires_ms = 0
            if request.ttl is not None:
                expires_ms = validation.expiry_after(caller.wall_ms(), request.ttl.decode())
            value = Value(body, headers.content_type, expires_ms)
            if kind == _SET_KIND_BYTE:
                if body:
                    return False
                value = Value(b"")  # a member has neither a body nor a content type
            reply = partial(self._finish_put, pending)
            caller.origin = request.connection.origin  # all connections share the anonymous caller
            operations.begin_put(caller, key, value, context, condition, reply)
        except Exception:
            return False
        return True

    def _finish_put(self, pending: _PendingRequest, outcome: operations.WriteOutcome) -> None:
        try:
            if isinstance(outcome, Written):
                response = build_put_response(pending.caller, pending.request, pending.key, outcome)
                if pending.ack_wait is not None:
                    # In the next iteration, so that the write itself is sent to the peers first.
                    asyncio.get_running_loop().call_soon(self._wait_for_acks, pending, outcome.dot, response)
                    return
            else:
                assert isinstance(outcome, Exception)  # a PUT always writes
                response = self._failed_put_response(pending, outcome)
            pending.responder.send_fast_response(self._finalize(pending, response), is_last=False)
        except Exception:
            self._send_internal_error(pending)

    def _wait_for_acks(self, pending: _PendingRequest, dot: Dot, response: BufferedResponse) -> None:
        assert pending.ack_wait is not None
        goal, wait_ms = pending.ack_wait
        try:
            reply = partial(self._finish_ack_wait, pending, response)
            self._node.begin_find_copies(dot, goal, wait_ms, reply)
        except Exception:
            self._send_internal_error(pending)

    def _finish_ack_wait(
        self, pending: _PendingRequest, response: BufferedResponse, acks: WriteAckReport
    ) -> None:
        try:
            add_acks(response, acks)
            pending.responder.send_fast_response(self._finalize(pending, response), is_last=False)
        except Exception:
            self._send_internal_error(pending)

    def _failed_put_response(self, pending: _PendingRequest, error: Exception) -> BufferedResponse:
        problem = problem_of(error)
        if problem.problem is Problem.PRECONDITION_FAILED:
            # The read fails if the key is absent and the node is incomplete. The generic message is then
            # kept.
            with suppress(OperationError):
                detail = explain_failure(pending.request, operations.read(pending.caller, pending.key))
                problem = ProblemError(problem.problem, detail, headers=problem.headers)
        return problem.to_response()

    # -- responses

    def _finalize(self, pending: _PendingRequest, response: BufferedResponse) -> bytes:
        """Add the session token and the common headers, count the request, and encode the response."""
        method = pending.request.method
        if pending.headers.session:
            response.add_headers({SESSION_HEADER: pending.caller.token()})
        finalize_request(self._node, _PATH_LABELS[pending.key[0]], method, response)
        return response.encode(is_head=method == "HEAD", connection=self._connection_headers)

    def _send_internal_error(self, pending: _PendingRequest) -> None:
        """Log the exception that is being handled, and respond with a 500, as the router does."""
        method = pending.request.method
        _log.exception("a request failed: %s %s", method, pending.request.raw_path)
        self._node.measures.requests[_PATH_LABELS[pending.key[0]], method, 500] += 1
        response = ProblemError(Problem.INTERNAL_ERROR, BUG_DETAIL, must_close=True).to_response()
        encoded = response.encode(is_head=method == "HEAD", connection=CONNECTION_CLOSE)
        pending.responder.send_fast_response(encoded, is_last=True)


def _read_ack_wait(raw_query: bytes) -> _AckWait | None:
    """Return None unless the query has ``copies``, perhaps ``max-wait``, nothing else, and is valid."""
    try:
        query = parse_query(raw_query.decode(), (*COPIES_PARAMETERS, MAX_WAIT_PARAMETER))
        goal = read_ack_goal(query)
        return None if goal is None else _AckWait(goal, int(read_max_wait(query) * 1_000))
    except (ProblemError, OperationError):
        return None
