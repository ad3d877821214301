"""Checks an OpenAPI document against real requests and responses, and against the needs of generators.

The document allows fields and values that later releases may add. The nodes under test are of this release,
so the checker allows only what the document lists.
"""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from jsonschema import Draft202012Validator, FormatChecker

from tests.api.server import resolved

JSON_LINES = "application/x-ndjson"
_FORMATS = FormatChecker(formats=())
_FORMATS.checks("int64")(lambda value: not isinstance(value, int) or -(1 << 63) <= value < 1 << 63)


class Body(NamedTuple):
    media: str
    data: bytes


class Exchange(NamedTuple):
    method: str
    path: str
    """The path template of the document, such as ``/v1/kv/{key}``."""
    target: str
    request: Body | None
    status: int
    response: Body | None


def operations(document: Any) -> dict[tuple[str, str], Any]:
    return {
        (method.upper(), path): operation
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }


def unexercised(document: Any, exchanges: list[Exchange]) -> set[tuple[str, str]]:
    """Return the operations that have no successful exchange."""
    return operations(document).keys() - {(each.method, each.path) for each in exchanges if each.status < 400}


def mismatches(document: Any, exchanges: list[Exchange]) -> Iterator[str]:
    """Yield each difference between the exchanges and the document."""
    by_endpoint, components = operations(document), {"schemas": _strict(document["components"]["schemas"])}
    for exchange in exchanges:
        operation = by_endpoint[exchange.method, exchange.path]
        label = f"{exchange.method} {exchange.target} ({exchange.status})"
        if exchange.status < 400:
            declared = resolved(document, operation.get("requestBody", {}))
            if exchange.request is not None:
                for error in _body_errors(components, declared, exchange.request):
                    yield f"{label}: request: {error}"
            elif declared.get("required"):
                yield f"{label}: request: the required body was not needed"
        if (response := operation["responses"].get(str(exchange.status))) is None:
            yield f"{label}: the status is not declared"
        elif exchange.response is not None:
            for error in _body_errors(components, resolved(document, response), exchange.response):
                yield f"{label}: response: {error}"


def defects(document: Any) -> Iterator[str]:
    """Yield each part of the document from which a generator would make an untyped or brittle client."""
    for (method, path), operation in operations(document).items():
        for holder in (operation.get("requestBody", {}), *operation["responses"].values()):
            for media, content in resolved(document, holder).get("content", {}).items():
                if _is_json(media) and not _is_typed(document, content.get("schema", {})):
                    yield f"{method} {path}: {media} has no real schema"
    for pointer, part in _objects(document):
        types = part.get("type", ())
        types = (types,) if isinstance(types, str) else types if isinstance(types, list) else ()
        for type_, format_ in (("integer", "int64"), ("number", "double")):
            if type_ in types and part.get("format") != format_:
                yield f"{pointer}: the format is not {format_}"
        if "object" in types and "properties" in part and part.get("additionalProperties") is not True:
            yield f"{pointer}: later fields are not allowed"


def _is_json(media: str) -> bool:
    return media == "application/json" or media.endswith("+json")


def _is_typed(document: Any, schema: Any) -> bool:
    schema = resolved(document, schema)
    if alternatives := schema.get("anyOf") or schema.get("oneOf"):
        return all(_is_typed(document, alternative) for alternative in alternatives)
    if schema.get("type") == "array":
        return _is_typed(document, schema.get("items", {}))
    if schema.get("type") == "object":
        return bool(schema.get("properties")) or isinstance(schema.get("additionalProperties"), dict)
    return "type" in schema


def _objects(part: Any, pointer: str = "#") -> Iterator[tuple[str, dict[str, Any]]]:
    if isinstance(part, dict):
        yield pointer, part
    if isinstance(part, dict | list):
        for name, child in part.items() if isinstance(part, dict) else enumerate(part):
            yield from _objects(child, f"{pointer}/{name}")


def _strict(schema: Any) -> Any:
    """Return a copy that rejects the fields and values that ``schema`` does not list."""
    schema = json.loads(json.dumps(schema))
    for _, part in _objects(schema):
        if "properties" in part and part.get("additionalProperties", True) is True:
            part["additionalProperties"] = False
        if "x-extensible-enum" in part:
            part["enum"] = [*part["x-extensible-enum"], None]  # ``type`` decides about null
    return schema


def _body_errors(components: Any, holder: Any, body: Body) -> Iterator[str]:
    content = holder.get("content", {})
    if body.media not in content:
        if "*/*" not in content:
            yield f"{body.media} is not declared"
        return
    schema = content[body.media].get("schema")
    if _is_json(body.media):
        instance = json.loads(body.data)
    elif body.media == JSON_LINES and schema and resolved({"components": components}, schema).get("items"):
        instance = [json.loads(line) for line in body.data.splitlines()]
    else:
        return
    root = {**_strict(schema or {}), "components": components}
    for error in Draft202012Validator(root, format_checker=_FORMATS).iter_errors(instance):
        causes = "; ".join(cause.message for cause in error.context) or error.message
        yield f"{error.json_path}: {causes}"
