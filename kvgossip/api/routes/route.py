"""What a row of the table of routes says: one method of one path, its handler, and all that it may answer.

The router, ``/openapi.json`` and the tables of paths in docs/ read these rows. Nothing else lists paths.
"""

from dataclasses import dataclass
from typing import Protocol

from kvgossip.api.http.problem import Problem
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Response
from kvgossip.model.permissions import Action
from kvgossip.service.service import Service

READ, WRITE, OBSERVE, OPERATE = (Action.READ,), (Action.WRITE,), (Action.OBSERVE,), (Action.OPERATE,)
ANY_ACCOUNT: tuple[Action, ...] = ()
PUBLIC = None
"""For what everybody may see, under whatever name they call the node."""


class Adapter(Protocol):
    """How a request reaches its handler (``api/routes/adapters.py``)."""

    async def dispatch(
        self, service: Service, route: "Route", request: Request, path_suffix: str, raw_query: str
    ) -> Response:
        """``rest`` is what follows the prefix of the path, and ``text`` the query; both as they were sent.

        Raises ``ProblemError`` or another ``KvGossipError``.
        """
        ...


@dataclass(frozen=True, slots=True)
class ResponseSpec:
    """An answer that is not a problem. ``schema`` is None without a body, and empty for any bytes."""

    status: int
    description: str
    headers: tuple[str, ...] = ()
    media: str = "application/json"
    schema: str | None = None


@dataclass(frozen=True, slots=True, eq=False)
class Route:
    """One method of one path. ``api/routes/openapi_components.py`` has the headers, parameters and schemas."""

    method: str
    path: str
    """With a name in braces where the path of a request has that of a key, a member or a write."""
    adapter: Adapter
    permissions: tuple[Action, ...] | None
    """What an account needs for it: all of these, for the key or the prefix that the request names."""
    summary: str
    responses: tuple[ResponseSpec, ...]
    problems: tuple[Problem, ...] = ()
    """Those that only some routes have. ``api/routes/openapi.py`` adds the others."""
    query: tuple[str, ...] = ()
    """The parameters that the query may have."""
    headers: tuple[str, ...] = ()
    """The headers of a request that change the answer."""
    body: tuple[str, str] | None = None
    """Media type and schema of the request's body."""

    @property
    def prefix(self) -> str:
        """The path without the name in braces: what metrics call it."""
        return self.path.partition("{")[0]


def get_and_head(
    path: str,
    adapter: Adapter,
    permissions: tuple[Action, ...] | None,
    summary: str,
    *responses: ResponseSpec,
    problems: tuple[Problem, ...] = (),
    query: tuple[str, ...] = (),
    headers: tuple[str, ...] = (),
) -> tuple[Route, Route]:
    """GET, and HEAD with the same answer but no body."""
    without_body = tuple(ResponseSpec(spec.status, spec.description, spec.headers) for spec in responses)
    return (
        Route("GET", path, adapter, permissions, summary, responses, problems, query, headers),
        Route(
            "HEAD",
            path,
            adapter,
            permissions,
            f"{summary} (headers only)",
            without_body,
            problems,
            query,
            headers,
        ),
    )
