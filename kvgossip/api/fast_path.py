"""The short path: plain requests for one key, answered without a task and the router.

The router and a task take several times as long as the rest of a GET. A plain request needs neither: it is a
GET, HEAD or PUT of one key that needs no decoding, its body has come, and its headers say only who asks whom,
what the client has seen, and the type of the value (``api/http_server/header_validation.py``). It is answered here by the same
functions as on the long path, so the answers are equal byte for byte.

The GETs of one turn of the event loop are answered together at its end, because rows that are read together
cost half of what they cost one by one. Writes are staged together in the same way (``runtime/engine.py``).

With accounts, a request takes the short path if its account was identified before and has the right to what
it asks for. Whoever must be identified or refused takes the long one.

The responses for hot keys are cached, and later requests for them never get here (``api/cached_gets.py``).

Some reads turn out not to be plain: the key cannot be read, a precondition fails, or an ``mv`` key has
several large values. They begin anew on the long path.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TypeVar

from kvgossip.api.cached_gets import CachedGets
from kvgossip.api.http.allowed_hosts import AllowedHosts
from kvgossip.api.http.errors import problem_of
from kvgossip.api.http.finalize import end_request
from kvgossip.api.http.head import PlainHead
from kvgossip.api.http.keep_alive import keep_alive_lines
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import CONNECTION_CLOSE, Answer
from kvgossip.api.http_server.header_validation import Heads
from kvgossip.api.http_server.interfaces import Asker
from kvgossip.api.keys import kv, mv
from kvgossip.api.keys.etags import demand_of_write
from kvgossip.api.keys.precondition import explain_failure
from kvgossip.api.keys.writes import answer_write
from kvgossip.api.session import HEADER
from kvgossip.errors import KvGossipError, TokenError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind
from kvgossip.node.interface.results import Written
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import NO_CONDITION
from kvgossip.runtime.time_slices import SLICE_S
from kvgossip.service import operations
from kvgossip.service.caller import Caller
from kvgossip.service.errors import BUG_DETAIL, OperationError
from kvgossip.service.service import Service

READ_TOGETHER_MAX = 32
"""More gains little. With the largest values, this many take 64 MiB, as rows and as bodies."""

_KV = int(Kind.KV)
_READING = ("GET", "HEAD")
_PATHS: Mapping[int, str] = {_KV: "/v1/kv/", int(Kind.MV): "/v1/mv/"}
"""What metrics call the path of a key, by its first byte."""
_Asked = tuple[Request, Key, PlainHead, Caller, Asker]
"""A plain request with its key, headers and caller, and where its answer goes."""
T = TypeVar("T")

_log = logging.getLogger("kvgossip.api")


class FastPath:
    """The short path of one node, for all its connections."""

    def __init__(self, service: Service, heads: Heads, *, closes_after_s: float) -> None:
        self._service = service
        self._node = service.node
        self._connection = keep_alive_lines(closes_after_s)
        """The lines of an answer that say whether the connection stays open."""
        self._names = AllowedHosts(service.node)
        self._anybody = Caller(service.node)
        """The caller of all requests without a session, unless the node has accounts or TLS."""
        self._cached = CachedGets(service.node, heads, self._find_caller)
        self.answer_cached = self._cached.answer
        self._hot: Collection[Key] = ()
        """The keys that are being answered and whose responses are to be cached."""
        self._asked: list[_Asked] = []
        """The GETs and HEADs of this turn of the loop."""

    def announce_end(self) -> None:
        """From now on each answer says that the connection is closed after it."""
        self._connection = CONNECTION_CLOSE
        self._node.read_cache.clear()

    def begin(self, request: Request, asker: Asker) -> bool:
        """Begin to answer; ``asker`` is told later. False if the request must take the long path."""
        plain, key, method = request.head.plain, request.key, request.method
        if plain is None or key is None or request.body is None:
            return False
        caller: Caller | None = self._anybody
        if plain.session or self._node.guard is not None or self._node.settings.tls_cert is not None:
            caller = self._find_caller(plain, request.connection.client)
        if caller is None or not (caller.may_enter() if plain.session else self._node.is_ready):
            return False
        asked = (request, key, plain, caller, asker)
        if method == "PUT":
            return self._begin_put(asked, Value(request.body, plain.content_type))
        if method not in _READING:
            return False
        if not self._asked:
            asyncio.get_running_loop().call_soon(self._answer_asked)
        self._asked.append(asked)
        return True

    def _find_caller(self, plain: PlainHead, client: str) -> Caller | None:
        """None unless the request calls this node by its name, and its account and token are known."""
        node = self._node
        if (node.guard is not None or node.settings.tls_cert is not None) and not self._names.has(plain.host):
            return None
        permit = self._service.access.recognize(plain.authorization, client)
        try:
            session = self._service.sessions.read(plain.session) if plain.session else None
        except TokenError:
            return None
        return None if permit is None else Caller(self._node, permit, session)

    def _answer_asked(self) -> None:
        """Answer for one time slice. The rest waits for the next turn of the loop."""
        asked, self._asked = self._asked, []
        until_s = monotonic() + SLICE_S
        for start in range(0, len(asked), READ_TOGETHER_MAX):
            if start and monotonic() >= until_s:
                if not self._asked:
                    asyncio.get_running_loop().call_soon(self._answer_asked)
                self._asked[:0] = asked[start:]
                return
            self._answer_some(asked[start : start + READ_TOGETHER_MAX])

    def _answer_some(self, asked: list[_Asked]) -> None:
        views: Sequence[View | Exception]
        keys = [one[1] for one in asked]
        self._hot = () if self._connection is CONNECTION_CLOSE else self._node.read_cache.admit(keys)
        try:
            views = operations.read_many([one[3] for one in asked], keys)
        except Exception as error:
            views = [error] * len(asked)
        for one, view in zip(asked, views, strict=True):
            self._end(one, self._show, view)

    def _show(self, asked: _Asked, view: View | Exception) -> Answer | None:
        """The answer to a GET or HEAD. None if only the long path has one."""
        request, key, plain, _, _ = asked
        if not isinstance(view, View):
            return None
        try:
            if key[0] == _KV:
                return kv.show(view, plain.condition)
            answer = mv.show(self._node.secret, request, view, plain.condition)
        except (ProblemError, KvGossipError):
            return None
        return answer if isinstance(answer, Answer) else None

    def _begin_put(self, asked: _Asked, value: Value) -> bool:
        request, key, plain, caller, _ = asked
        condition, context = plain.condition, None
        try:
            if key[0] != _KV:
                context, condition = (
                    mv.read_context(self._node.secret, request, key),
                    demand_of_write(condition),
                )
            elif plain.context:
                return False  # it belongs to an ``mv`` key
            reply = partial(self._end, asked, self._show_written)
            operations.begin_put(caller, key, value, context, condition, reply)
        except Exception:
            return False
        return True

    def _show_written(self, asked: _Asked, outcome: operations.Outcome) -> Answer:
        """The answer to a PUT."""
        request, key, _, caller, _ = asked
        if isinstance(outcome, Written):
            return answer_write(caller, key, outcome, 201 if outcome.created else 204)
        assert isinstance(outcome, Exception)  # a PUT always writes
        problem = problem_of(outcome)
        if problem.problem is Problem.PRECONDITION_FAILED:
            with suppress(OperationError):  # an incomplete node does not report a missing key
                detail = explain_failure(request, operations.read(caller, key))
                problem = ProblemError(problem.problem, detail, headers=problem.headers)
        return problem.answer()

    def _end(self, asked: _Asked, show: Callable[[_Asked, T], Answer | None], outcome: T) -> None:
        """Count a request and send its answer. If there is a bug, that is a 500, as on the long path."""
        request, key, plain, caller, asker = asked
        method, path = request.method, _PATHS[key[0]]
        is_head = method == "HEAD"
        try:
            answer = show(asked, outcome)
            if answer is None:
                asyncio.get_running_loop().call_soon(asker.answer_by_router, request)
                return
            if plain.session:
                answer.add_headers({HEADER: caller.token()})
            end_request(self._node, path, method, answer)
            response = answer.encode(is_head=is_head, connection=self._connection)
            if (
                key in self._hot
                and method == "GET"
                and plain.condition is NO_CONDITION
                and isinstance(outcome, View)
            ):
                self._cached.store(request.target, outcome, answer.status, response)
            asker.answer_plain(response, is_last=False)
        except Exception:
            _log.exception("a request failed: %s %s", method, request.raw_path)
            self._node.measures.requests[path, method, 500] += 1
            answer = ProblemError(Problem.INTERNAL_ERROR, BUG_DETAIL, must_close=True).answer()
            asker.answer_plain(answer.encode(is_head=is_head, connection=CONNECTION_CLOSE), is_last=True)
