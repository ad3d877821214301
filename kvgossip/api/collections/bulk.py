"""Several elements in one request: ``POST /v1/set/{name}``, ``PATCH /v1/map/{name}``, and DELETE of all."""

import asyncio
from collections.abc import Collection

from kvgossip.api.collections.element import element_key, from_json, read_json
from kvgossip.api.collections.element_limit import names_more_than
from kvgossip.api.http.body import read_body
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.http.response import Answer, Json, json_line
from kvgossip.api.keys import write_acks as copies
from kvgossip.model.ids import Key, element_name
from kvgossip.node.write_path.operations import Write
from kvgossip.runtime.event_loop import without_collections
from kvgossip.service import operations, ranges
from kvgossip.service import validation as changes
from kvgossip.service.caller import Caller

CHANGES_MAX = 1_000
LARGE_BODY_BYTES = 64 * 1024
_OF_ONE = ("If-Match", "If-None-Match", "Idempotency-Key")


async def post_set(caller: Caller, request: Request, whole: Key, query: Query) -> Answer:
    """Add and remove members: ``{"add": […], "remove": […]}``. Raises ``ProblemError``."""
    _refuse_conditions(request, query)
    fields = await _read_object(request, is_set=True)
    if not fields.keys() <= {"add", "remove"} or not fields:
        detail = (
            'the body must list the members to add, remove or both, as in {"add": ["ada"], "remove": ["bob"]}'
        )
        raise ProblemError(Problem.BAD_BODY, detail)
    lists = {name: _texts(name, found) for name, found in fields.items()}
    if sum(map(len, lists.values())) > CHANGES_MAX:
        raise _too_many()
    added = {element_key(whole, name): None for name in lists.get("add", ())}
    removed = {element_key(whole, name): None for name in lists.get("remove", ())}
    both = added.keys() & removed.keys()
    if both:
        raise ProblemError(
            Problem.BAD_BODY, f"{_name(both)} appears in both add and remove; list it in only one"
        )
    writes = [*(changes.put(key, b"") for key in added), *(Write(key, None) for key in removed)]
    results = await operations.write_all(caller, writes)
    created = sum(written is not None and written.created for written in results[: len(added)])
    return json_line(
        {"added": created, "removed": sum(written is not None for written in results[len(added) :])}
    )


async def patch_map(caller: Caller, request: Request, whole: Key, query: Query) -> Answer:
    """Store and remove fields by a JSON merge patch (RFC 7396). Raises ``ProblemError``."""
    fields = await _read_object(request, is_set=False)
    if len(fields) > CHANGES_MAX:
        raise _too_many()
    writes = [
        Write(element_key(whole, name), None if value is None else from_json(value))
        for name, value in fields.items()
    ]
    _refuse_conditions(request, query)
    await operations.write_all(caller, writes)
    return Answer(204, {})


async def delete_all(caller: Caller, request: Request, whole: Key, query: Query) -> Answer:
    _refuse_conditions(request, query)
    done = await ranges.delete_range(caller, ranges.scan_elements(caller, whole))
    return json_line({"deleted": done.deleted, "kept": done.kept})


def _too_many() -> ProblemError:
    return ProblemError(
        Problem.TOO_MANY_CHANGES,
        f"one request can change at most {CHANGES_MAX} elements; split it into several requests",
        limit="changes_max",
        limit_value=CHANGES_MAX,
    )


def _refuse_conditions(request: Request, query: Query) -> None:
    if copies.PARAMETER in query:
        detail = "copies applies only to a request for a single element; remove it"
        raise ProblemError(Problem.BAD_PARAMETER, detail)
    for name in _OF_ONE:
        if name in request.headers:
            detail = f"{name} applies only to a request for a single element; remove the header"
            raise ProblemError(Problem.BAD_PRECONDITION, detail)


async def _read_object(request: Request, *, is_set: bool) -> dict[str, Json]:
    body = await read_body(request, problem=Problem.TOO_MANY_CHANGES, limit="value_bytes_max")
    try:
        text = body.decode("utf-8-sig")
        with without_collections():
            if names_more_than(text, CHANGES_MAX, is_set=is_set):
                raise _too_many()
        await _yield_if_large(body)
        with without_collections():
            fields = read_json(text)
    except (ValueError, RecursionError):
        fields = None
    if not isinstance(fields, dict):
        raise ProblemError(Problem.BAD_BODY, "the body is not a UTF-8 encoded JSON object")
    await _yield_if_large(body)
    return fields


async def _yield_if_large(body: bytes) -> None:
    """Let other requests run between the passes over a large body, each of which can take 40 ms."""
    if len(body) > LARGE_BODY_BYTES:
        await asyncio.sleep(0)


def _name(keys: Collection[Key]) -> str:
    return element_name(min(keys)).decode()


def _texts(name: str, found: Json) -> Collection[str]:
    """The members in a list, each once."""
    if isinstance(found, str):
        return (found,)
    if not isinstance(found, list) or not all(isinstance(text, str) for text in found):
        raise ProblemError(Problem.BAD_BODY, f"{name} must be an array of strings")
    return dict.fromkeys(map(str, found))
