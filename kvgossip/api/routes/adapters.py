"""Adapters between the router and the handlers: they parse the target and demand the route's permissions."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial

from kvgossip.api.access import permit_of
from kvgossip.api.http import query as max_wait
from kvgossip.api.http.cors import READING
from kvgossip.api.http.errors import problem_of
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query, parse_query, read_seconds
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Response
from kvgossip.api.http.target import decode_name, decode_percent
from kvgossip.api.keys import watch
from kvgossip.api.keys import write_acks as copies
from kvgossip.api.keys.items import NAMES
from kvgossip.api.keys.precondition import explain_failure
from kvgossip.api.migration_hints import HARMLESS, advise_on_parameter, advise_without_key
from kvgossip.api.routes.route import Route
from kvgossip.api.session import HEADER, SESSION, SessionReply, find_session
from kvgossip.model.ids import Key, Kind, make_collection_key, make_key, name_of
from kvgossip.runtime.node import Node
from kvgossip.service import operations
from kvgossip.service.access import Permit
from kvgossip.service.caller import STALENESS_S_MAX, WAIT_S, Caller
from kvgossip.service.errors import OperationError
from kvgossip.service.service import Service

STALENESS = "max-staleness"
OF_READS = (STALENESS, max_wait.PARAMETER)
"""Parameters of a read that is answered once. A watch takes none of them."""
Handler = Callable[[Node, Request], Awaitable[Response]]


class Scope(Enum):
    """What the target of a request names, and which key its handler is given."""

    KEY = auto()
    COLLECTION = auto()
    """A set or a map. An element is a parameter."""
    PREFIX = auto()
    """The keys of a kind that start with ``prefix``. The key is the kind and the prefix."""
    NONE = auto()
    """The handler is given an empty key, and demands the permissions itself."""


@dataclass(frozen=True, slots=True)
class Data:
    """An endpoint for keys, which runs for a ``Caller`` once the node can serve that."""

    handler: Callable[[Caller, Request, Key, Query], Awaitable[Response]]
    scope: Scope = Scope.NONE
    kind: Kind = Kind.KV
    can_watch: bool = True

    async def answer(
        self, service: Service, route: Route, request: Request, rest: str, text: str
    ) -> Response:
        permit, is_read = permit_of(request), route.method in READING
        key, query = self._read_target(route, request, rest, text, permit)
        if query and is_read and self.can_watch and self.scope is not Scope.NONE:
            if watch.is_wanted(query, also=(NAMES[self.kind],) if self.scope is Scope.COLLECTION else ()):
                return await watch.answer(Caller(service.node, permit), request, key, query, not rest)
            if self.scope is Scope.KEY:
                _parse(route, request, rest, text, OF_READS)
        session, *sent = find_session(service.sessions, request) if HEADER in route.headers else (None,)
        caller = Caller(service.node, permit, session, lambda: request.connection.is_lost)
        reply = None
        if session is not None:
            reply = request[SESSION] = SessionReply(caller, *sent)
        try:
            answer = await self._run(caller, request, key, query)
        except (ProblemError, OperationError) as error:
            raise self._explain(problem_of(error), caller, request, key) from None
        if reply is not None and isinstance(answer, Answer):  # a stream has sent its headers by itself
            answer.add_headers(reply.headers())
        return answer

    def _read_target(
        self, route: Route, request: Request, rest: str, text: str, permit: Permit
    ) -> tuple[Key, Query]:
        scope = self.scope
        if scope is Scope.NONE:
            return Key(b""), parse_query(text, route.query)
        if not rest and scope is Scope.KEY:
            raise ProblemError(Problem.BAD_KEY, advise_without_key(request.method, route.prefix[:-1]))
        if not rest and scope is Scope.COLLECTION:
            raise ProblemError(Problem.BAD_KEY, f"the name is missing: {route.method} {route.prefix}NAME")
        query = _parse(route, request, rest, text, route.query) if text else {}
        if scope is Scope.PREFIX:
            prefix = query.get("prefix", "").encode()
            permit.demand_range(route.rights or (), prefix)
            return Key(bytes([self.kind]) + prefix), query
        key = request.key or (make_key if scope is Scope.KEY else make_collection_key)(
            self.kind, decode_name(rest)
        )
        if permit.is_limited:
            permit.demand(route.rights or (), name_of(key))
        return key, query

    async def _run(self, caller: Caller, request: Request, key: Key, query: Query) -> Response:
        goal, staleness_s, wait_s = None, None, WAIT_S
        if query:
            goal = copies.read_goal(query)
            staleness_s = read_seconds(query, STALENESS, default=None, at_most=STALENESS_S_MAX)
            if caller.has_session or goal is not None or staleness_s is not None:
                wait_s = max_wait.read_max_wait(query)
        if staleness_s is not None or not caller.may_enter():
            await caller.enter(wait_s, staleness_s)
        answer = await self.handler(caller, request, key, query)
        if goal is not None:
            await copies.wait_for_copies(caller.node, answer, goal, wait_s)
        return answer

    def _explain(self, error: ProblemError, caller: Caller, request: Request, key: Key) -> ProblemError:
        """Add the session token to an error, and to a failed precondition its cause."""
        if self.scope is Scope.KEY and error.problem is Problem.PRECONDITION_FAILED:
            detail = explain_failure(request, operations.read(caller, key))
            error = ProblemError(error.problem, detail, headers=error.headers)
        reply = request.get(SESSION)
        if reply is not None and error.problem is Problem.BEHIND:
            error.headers = reply.headers_when_behind()
        elif reply is not None and error.problem not in (Problem.NOT_READY, Problem.STALE):
            error.headers = {**error.headers, **reply.headers()}
        return error


@dataclass(frozen=True, slots=True)
class Operator:
    """An endpoint about the node or the cluster. The handler is given the name in the path, and the query."""

    handler: Callable[[Node, Request, str, Query], Awaitable[Response]]

    async def answer(
        self, service: Service, route: Route, request: Request, rest: str, text: str
    ) -> Response:
        permit_of(request).demand(route.rights or ())
        query = parse_query(text, route.query)
        name = decode_percent(rest, Problem.BAD_TARGET).decode(errors="replace")
        return await self.handler(service.node, request, name, query)


def plain(handler: Handler) -> Operator:
    return Operator(lambda node, request, name, query: handler(node, request))


def named(handler: Callable[[Node, Request, str], Awaitable[Response]]) -> Operator:
    return Operator(lambda node, request, name, query: handler(node, request, name))


def with_query(handler: Callable[[Node, Request, Query], Awaitable[Response]]) -> Operator:
    return Operator(lambda node, request, name, query: handler(node, request, query))


def _parse(route: Route, request: Request, rest: str, text: str, known: tuple[str, ...]) -> Query:
    advise = partial(advise_on_parameter, request.method, route.prefix + rest)
    return parse_query(text, known, ignored=HARMLESS, advise=advise)
