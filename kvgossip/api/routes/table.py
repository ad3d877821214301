"""All routes, and which path a request means.

The raw path decides, never a normalised one (``api/http/target.py``). A path is looked up once for each
request: in a table if it stands for itself, else by the prefix that a name follows.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cache

from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer
from kvgossip.api.routes import openapi
from kvgossip.api.routes.adapters import plain
from kvgossip.api.routes.admin import OF_OPERATORS
from kvgossip.api.routes.collections import OF_COLLECTIONS
from kvgossip.api.routes.history import OF_HISTORY
from kvgossip.api.routes.keys import OF_KEYS
from kvgossip.api.routes.route import ANY_ACCOUNT, Good, Route, reading
from kvgossip.api.routes.ui import OF_PAGES
from kvgossip.runtime.node import Node


@dataclass(frozen=True, slots=True)
class Place:
    """A path, or a prefix that a name follows, with the route of each method."""

    label: str
    """What metrics call it, without the name."""
    routes: Mapping[str, Route]


async def _describe(node: Node, request: Request) -> Answer:
    return Answer(200, {"Content-Type": "application/json"}, _description())


@cache
def _description() -> bytes:
    return openapi.encode(TABLE)


TABLE: tuple[Route, ...] = (
    *OF_KEYS,
    *OF_COLLECTIONS,
    *OF_HISTORY,
    *OF_OPERATORS,
    *OF_PAGES,
    *reading(
        "/openapi.json",
        plain(_describe),
        ANY_ACCOUNT,
        "Get this OpenAPI document",
        Good(200, "The OpenAPI document", schema="Object"),
    ),
)


def _places(routes: Iterable[Route]) -> dict[str, Place]:
    found: dict[str, dict[str, Route]] = {}
    for route in routes:
        found.setdefault(route.prefix, {})[route.method] = route
    return {label: Place(label, methods) for label, methods in found.items()}


EXACT = _places(route for route in TABLE if route.path == route.prefix)
NAMED = _places(route for route in TABLE if route.path != route.prefix)
METHODS = frozenset(route.method for route in TABLE)
NOWHERE = Place("other", {})
"""For unknown paths. Clients cannot invent labels."""


def find_place(path: str) -> Place:
    """What ``path`` means, which has no query; ``NOWHERE`` if there is nothing."""
    place = EXACT.get(path)
    if place is not None:
        return place
    for prefix, named in NAMED.items():
        if path.startswith(prefix):
            return named
    return NOWHERE
