"""``/openapi.json``: the table of routes (``api/routes/``) as OpenAPI 3.1.

Here stands only what is the same for many routes. Schemathesis checks that a node answers with no status,
header or body that is not written down.
"""

import json
import re
from collections.abc import Iterable, Mapping

import kvgossip
from kvgossip.api.http.cors import READING
from kvgossip.api.http.problem import Problem
from kvgossip.api.http.response import Json
from kvgossip.api.routes.openapi_components import HEADERS, PARAMETERS, SCHEMAS, SECURITY_SCHEMES
from kvgossip.api.routes.route import Route
from kvgossip.api.session import HEADER

_ALWAYS = (
    "Cache-Control",
    "X-Content-Type-Options",
    "Content-Security-Policy",
    "X-Accel-Buffering",
    "Date",
    "Kv-Clock-Correction",
    "Vary",
    "Access-Control-Allow-Origin",
    "Access-Control-Expose-Headers",
)
_ON_PROBLEM = {"Kv-Context", "Retry-After", "Allow", "Accept-Encoding", "WWW-Authenticate"}

_CONNECTION = (
    Problem.BAD_REQUEST,
    Problem.BAD_TARGET,
    Problem.UNKNOWN_PARAMETER,
    Problem.UNKNOWN_PATH,
    Problem.TARGET_TOO_LONG,
    Problem.HEADERS_TOO_LARGE,
    Problem.INTERNAL_ERROR,
    Problem.TOO_MANY_CONNECTIONS,
    Problem.UNKNOWN_METHOD,
    Problem.HTTP_VERSION,
)
"""The problems that any request may be answered with."""
_OF_ACCOUNTS = (Problem.UNKNOWN_ACCOUNT, Problem.TOO_MANY_GUESSES, Problem.UNKNOWN_HOST)
_IN_PATH = re.compile(r"{(\w+)}")
_IS_OF_KEYS = re.compile(r"/v1/(kv|mv|set|map|keys|batch|history|revert)\b")
_OF_MANY = {"GET": "list", "HEAD": "headOfList", "DELETE": "deleteMany"}
"""What the methods do with ``/v1/kv`` and its like."""


def document(routes: Iterable[Route]) -> dict[str, Json]:
    paths: dict[str, dict[str, Json]] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "kvgossip",
            "version": kvgossip.__version__,
            "description": (
                "The HTTP API of kvgossip, an eventually consistent, leaderless key-value store built on"
                " CRDTs. See docs/HTTP.md, docs/TYPES.md, docs/HISTORY.md and docs/OPERATORS-API.md."
            ),
        },
        "paths": paths,
        "components": {"schemas": SCHEMAS, "headers": HEADERS, "securitySchemes": SECURITY_SCHEMES},
    }


def encode(routes: Iterable[Route]) -> bytes:
    return json.dumps(document(routes), separators=(",", ":")).encode() + b"\n"


def name_of(route: Route) -> str:
    """What generated clients call it: ``getKv``, ``listKv``, ``postClusterForget``."""
    words = re.findall(r"[a-z]+", _IN_PATH.sub("", route.path.removeprefix("/v1")))
    is_of_many = route.path in ("/v1/kv", "/v1/mv", "/v1/set", "/v1/map")
    method = _OF_MANY[route.method] if is_of_many else route.method.lower()
    if re.fullmatch(r"/v1/(history|revert)/[km]v", route.path):
        words.append("prefix")
    return method + "".join(word.capitalize() for word in words)


def _operation(route: Route) -> Json:
    names = (*_IN_PATH.findall(route.path), *route.headers, *route.query)
    shown: dict[str, Json] = {
        "summary": route.summary,
        "operationId": name_of(route),
        "tags": ["keys" if _IS_OF_KEYS.match(route.path) else "operators"],
        "security": _security(route),
        "parameters": [PARAMETERS[name] for name in names],
        "responses": _responses(route),
    }
    if route.body is not None:
        media, schema = route.body
        shown["requestBody"] = {"required": True, "content": {media: _schema(schema)}}
    return shown


def _security(route: Route) -> Json:
    """Any of the schemes, each with the rights that are needed. Without a list, nobody asks."""
    if route.rights is None:
        return []
    return [{scheme: [act.value for act in route.rights]} for scheme in SECURITY_SCHEMES]


def _responses(route: Route) -> Json:
    texts: dict[int, list[str]] = {}
    headers: dict[int, set[str]] = {}
    content: dict[int, dict[str, Json]] = {}
    for good in route.good:
        texts.setdefault(good.status, []).append(good.description)
        headers.setdefault(good.status, set()).update(good.headers)
        if good.schema is not None:
            content.setdefault(good.status, {})[good.media] = _schema(good.schema)
    refusals = [] if route.method in READING else [Problem.FOREIGN_PAGE]
    if route.rights is not None:
        refusals += _OF_ACCOUNTS
    if route.rights:
        refusals.append(Problem.MISSING_RIGHT)
    for problem in (*_CONNECTION, *refusals, *route.problems):
        texts.setdefault(problem.status, []).append(problem.type)
        headers.setdefault(problem.status, set()).update(_ON_PROBLEM)
        if route.method != "HEAD":
            content.setdefault(problem.status, {})["application/problem+json"] = _schema("Problem")
    in_all = {*_ALWAYS, HEADER, "Set-Cookie"} if HEADER in route.headers else _ALWAYS
    return {
        str(status): {
            "description": "\n\n".join(dict.fromkeys(texts[status])),
            "headers": {name: _header(name) for name in sorted({*headers[status], *in_all})},
            **({"content": content[status]} if status in content else {}),
        }
        for status in sorted(texts)
    }


def _header(name: str) -> Json:
    return {"$ref": f"#/components/headers/{name}"}


def _schema(name: str) -> Mapping[str, Json]:
    return {"schema": {"$ref": f"#/components/schemas/{name}"}} if name else {}
