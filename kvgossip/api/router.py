"""From a request to its route: who asks, whether that may be, and what is counted and logged of it.

The route table (``api/routes/``) lists the endpoints, and the adapter that leads to each handler. Errors
become problem documents here.
"""

from typing import NoReturn

from kvgossip.api.access import ACT_DETAILS, REFUSALS, authenticate, permit_of
from kvgossip.api.http.allowed_hosts import AllowedHosts
from kvgossip.api.http.cors import READING, answer_preflight, check_name, check_page
from kvgossip.api.http.errors import drop_tracebacks, problem_of
from kvgossip.api.http.finalize import end_request
from kvgossip.api.http.methods import check_method
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Response
from kvgossip.api.http.target import split_target
from kvgossip.api.migration_hints import advise_on_path
from kvgossip.api.routes.route import NOBODY_ASKS
from kvgossip.api.routes.table import METHODS, NOWHERE, Place, find_place
from kvgossip.errors import KvGossipError
from kvgossip.model.permissions import Act
from kvgossip.service.service import Service

METRICS = "/metrics"
OTHER_METHOD = "other"
"""The label of methods that no path has. Clients cannot invent labels."""


class Router:
    """Answers the requests of one node."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._node = service.node
        self._names = AllowedHosts(service.node)

    async def handle(self, request: Request) -> Response:
        path, _, query = request.raw_path.partition("?")
        place = find_place(path)
        method = request.method if request.method in METHODS else OTHER_METHOD
        try:
            answer = await self._let_in(request, place, path, query)
        except (ProblemError, KvGossipError) as error:
            problem = problem_of(error)
            drop_tracebacks(error)
            answer = problem.answer()
            if problem.problem in REFUSALS and not request.content.is_eof():
                answer.force_close()  # nobody reads the rest of the body
        except ConnectionError:
            raise  # the client has gone
        except Exception:
            self._node.measures.requests[place.label, method, 500] += 1  # as ``connection.py`` will answer
            raise
        end_request(self._node, place.label, method, answer, request.headers)
        return answer

    async def _let_in(self, request: Request, place: Place, path: str, query: str) -> Response:
        """Find out who asks, and whether that may be; then answer."""
        pages, method, target = self._node.allowed_origins, request.method, request.raw_path
        if request.version.major != 1:
            raise ProblemError(
                Problem.HTTP_VERSION, "only HTTP/1.1 and HTTP/1.0 are supported", must_close=True
            )
        names = self._names if self._names.are_checked else None
        check_page(method, target, request.headers, pages, names)
        if method not in place.routes:
            preflight = answer_preflight(method, request.headers, pages)
            if preflight is not None:
                return preflight
            check_method(method)
        if "#" in target or not target.startswith("/"):
            path, query = split_target(target)
            place = find_place(path)
        if names is None or self._is_open(place, method):
            return await self._answer(request, place, path, query)
        check_name(target, request.headers, names)
        if self._node.guard is None:
            return await self._answer(request, place, path, query)
        permit = await authenticate(self._service.access, request)
        try:
            return await self._answer(request, place, path, query)
        finally:
            self._service.access.release(permit)

    def _is_open(self, place: Place, method: str) -> bool:
        """True if everybody may ask for it, under whatever name they call the node."""
        if place.label == METRICS and self._node.settings.open_metrics:
            return method in place.routes
        route = place.routes.get(method)
        return route is not None and route.rights is NOBODY_ASKS

    async def _answer(self, request: Request, place: Place, path: str, query: str) -> Response:
        """Let the route answer. What an operator has changed is written to the log."""
        method = request.method
        route = place.routes.get(method)
        if route is None:
            _refuse(place, path, method)
        rest = path[len(place.label) :]
        answer = await route.adapter.answer(self._service, route, request, rest, query)
        if method not in READING and Act.OPERATE in (route.rights or ()) and answer.status < 400:
            self._node.note_act(
                f"{method} {path}", permit_of(request).account_name, **(request.get(ACT_DETAILS) or {})
            )
        return answer


def _refuse(place: Place, path: str, method: str) -> NoReturn:
    """Raise ``ProblemError``: 404 for an unknown path, 405 for a method that a path does not have."""
    if place is NOWHERE:
        advice = advise_on_path(path) or "see /openapi.json for the list of endpoints"
        raise ProblemError(Problem.UNKNOWN_PATH, advice)
    allowed = ", ".join(place.routes)
    detail = f"this endpoint supports {allowed}, but not {method}"
    if method == "POST" and "PUT" in place.routes:
        detail += "; to store a value, use PUT (curl -T FILE, or curl -X PUT -d TEXT)"
    raise ProblemError(Problem.METHOD_NOT_ALLOWED, detail, headers={"Allow": allowed})
