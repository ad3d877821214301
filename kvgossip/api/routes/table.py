"""The complete route table, and the lookup of request paths.

Matching uses the raw path, never a normalized one (``api/http/query.py``). Each request needs one lookup,
which tries an exact match and then the prefixes of parameterized paths.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cache

from kvgossip.api.http.request import Request
from kvgossip.api.http.response import BufferedResponse
from kvgossip.api.routes import openapi
from kvgossip.api.routes.adapters import Handler, admin_endpoint
from kvgossip.api.routes.admin import ADMIN_ROUTES
from kvgossip.api.routes.collections import COLLECTION_ROUTES
from kvgossip.api.routes.history import HISTORY_ROUTES
from kvgossip.api.routes.keys import KEY_ROUTES
from kvgossip.api.routes.route import ANY_ACCOUNT, PUBLIC, ResponseSpec, Route, get_and_head, raw_response
from kvgossip.api.ui import handlers
from kvgossip.runtime.node import Node

# The pages of the web UI contain no data, so they are public.
_HEADERS = ("ETag", "Referrer-Policy")


def _page_routes(path: str, handler: Handler, summary: str) -> tuple[Route, ...]:
    ok = raw_response("text/html", "The HTML page", _HEADERS)
    not_modified = ResponseSpec(304, "The cached page is still current", _HEADERS)
    return get_and_head(path, admin_endpoint(handler), PUBLIC, summary, ok, not_modified)


UI_ROUTES: tuple[Route, ...] = (
    *get_and_head(
        "/",
        admin_endpoint(handlers.home),
        PUBLIC,
        "Redirect to the web UI",
        ResponseSpec(303, "A redirect to /ui", ("Location",), "text/plain", ""),
    ),
    *_page_routes("/ui", handlers.dashboard, "Serve the web UI"),
    *_page_routes(
        "/ui/lab", handlers.lab, "Serve the lab, which visualizes replication (requires --allow-faults)"
    ),
)


@dataclass(frozen=True, slots=True)
class Resource:
    label: str
    """The path without its parameter, used as a metrics label."""
    routes: Mapping[str, Route]


async def _get_openapi(node: Node, request: Request) -> BufferedResponse:
    return BufferedResponse(200, {"Content-Type": "application/json"}, _encoded_openapi())


@cache
def _encoded_openapi() -> bytes:
    return openapi.encode(ROUTES)


ROUTES: tuple[Route, ...] = (
    *KEY_ROUTES,
    *COLLECTION_ROUTES,
    *HISTORY_ROUTES,
    *ADMIN_ROUTES,
    *UI_ROUTES,
    *get_and_head(
        "/openapi.json",
        admin_endpoint(_get_openapi),
        ANY_ACCOUNT,
        "Get this OpenAPI document",
        ResponseSpec(200, "The OpenAPI document", schema="OpenApiDocument"),
    ),
)


def _group_by_path(routes: Iterable[Route]) -> dict[str, Resource]:
    by_path: dict[str, dict[str, Route]] = {}
    for route in routes:
        by_path.setdefault(route.prefix, {})[route.method] = route
    return {label: Resource(label, methods) for label, methods in by_path.items()}


BY_EXACT_PATH = _group_by_path(route for route in ROUTES if route.path == route.prefix)
BY_PREFIX = _group_by_path(route for route in ROUTES if route.path != route.prefix)
METHODS = frozenset(route.method for route in ROUTES)
UNKNOWN_RESOURCE = Resource("other", {})
"""All unknown paths share one label, which keeps clients from creating new metric series."""


def find_resource(path: str) -> Resource:
    """Return the resource for a path without a query string, or ``UNKNOWN_RESOURCE``."""
    resource = BY_EXACT_PATH.get(path)
    if resource is not None:
        return resource
    for prefix, candidate in BY_PREFIX.items():
        if path.startswith(prefix):
            return candidate
    return UNKNOWN_RESOURCE
