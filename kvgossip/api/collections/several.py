"""Several elements in one request: ``POST /v1/set/{name}``, ``PATCH /v1/map/{name}``, and DELETE of all.

What one request writes is one commit on this node, unless it replaces very large values (``grouping.py``).
Other nodes may show a part of it for a moment. After an error nothing is stored, unless the error is
``outcome-unknown``.
"""

import asyncio
import json
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from kvgossip.api.access import permit_of
from kvgossip.api.collections.counting import names_more_than
from kvgossip.api.collections.element import element_key, end_of, from_json, read_json, see
from kvgossip.api.collections.grouping import group_into_commits
from kvgossip.api.http.answer import Answer, Json
from kvgossip.api.http.body import read_body
from kvgossip.api.http.errors import problem_of
from kvgossip.api.http.health import check_ready
from kvgossip.api.http.problem import Problem, ProblemError
from kvgossip.api.http.query import Query
from kvgossip.api.http.request import Request
from kvgossip.api.keys import copies
from kvgossip.api.keys.adding import change_one
from kvgossip.api.keys.walk import STEP_BYTES
from kvgossip.api.keys.whole_range import check_connected
from kvgossip.api.keys.written import refusal_of
from kvgossip.api.session import SIGHT
from kvgossip.errors import KvGossipError
from kvgossip.model.dot import Dot
from kvgossip.model.encoding import decode_entry
from kvgossip.model.ids import Key, element_name, elements_of, kind_of, name_of
from kvgossip.model.plain_encoding import peek_sibling
from kvgossip.model.tallies.end import End
from kvgossip.model.value import Value
from kvgossip.node.contract.results import Refused, Unneeded, Written
from kvgossip.node.writing.changes import Drop, Write
from kvgossip.runtime.loop import without_collections
from kvgossip.runtime.node import Node

CHANGES_MAX = 1_000
DELETED_TOGETHER = 500
"""How many elements a DELETE of all removes by one commit. Fewer take longer, more hold up other requests."""
LARGE_BODY_BYTES = 64 * 1024
NO_QUERY: Query = {}
_OF_ONE = ("If-Match", "If-None-Match", "Idempotency-Key")


@dataclass(slots=True)
class _Progress:
    """Of a DELETE of all. ``kept``: elements that were written after the request began."""

    is_dropped: bool = False
    deleted: int = 0
    kept: int = 0


async def post_set(node: Node, request: Request, whole: Key, query: Query) -> Answer:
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
    writes = [*(Write(key, Value(b"")) for key in added), *(Write(key, None) for key in removed)]
    outcomes = await _write(node, request, writes)
    created = sum(isinstance(found, Written) and found.created for found in outcomes[: len(added)])
    gone = sum(isinstance(found, Written) for found in outcomes[len(added) :])
    return _json({"added": created, "removed": gone})


async def patch_map(node: Node, request: Request, whole: Key, query: Query) -> Answer:
    """Store and remove fields by a JSON merge patch (RFC 7396). Raises ``ProblemError``."""
    fields = await _read_object(request, is_set=False)
    if len(fields) > CHANGES_MAX:
        raise _too_many()
    writes = [
        Write(element_key(whole, name), None if value is None else from_json(value))
        for name, value in fields.items()
    ]
    first, *others = await group_into_commits(node, writes)
    if others:
        _check_room(node, writes)
    await _write(node, request, first)
    try:
        for group in others:
            await _write(node, request, group)
    except (ProblemError, KvGossipError) as error:
        raise _partly_done(error) from None
    return Answer(204, {})


async def delete_all(node: Node, request: Request, whole: Key, query: Query) -> Answer:
    """Remove a set or map. What others add meanwhile stays, and is counted as kept. Raises ``ProblemError``.

    If it has an end, all that was written before is over at once, also what this node has not seen.
    """
    _refuse_conditions(request, query)
    progress, is_complete = _Progress(), False
    try:
        await _delete_elements(node, request, whole, progress)
        is_complete = True
    except (ProblemError, KvGossipError) as error:
        if not progress.is_dropped and not progress.deleted:
            raise
        raise _partly_done(error) from None
    finally:
        node.note_bulk_change(
            "collection-deleted",
            permit_of(request).account_name,
            kind=kind_of(whole).name.lower(),
            name=name_of(whole).decode(),
            count=progress.deleted,
            is_complete=is_complete,
        )
    return _json({"deleted": progress.deleted, "kept": progress.kept})


async def _delete_elements(node: Node, request: Request, whole: Key, progress: _Progress) -> None:
    held = node.replica.clock
    first, last = elements_of(whole)
    was = end_of(node, whole)
    progress.is_dropped = await change_one(node, Drop(whole)) is not None
    while True:
        check_connected(request)
        check_ready(node)
        rows = node.replica.scan_bytes(first, last, rows_max=DELETED_TOGETHER, bytes_max=STEP_BYTES)
        if not rows:
            return
        wall_ms, end = node.replica.wall_ms(node.now()), end_of(node, whole)
        writes = []
        for key, data in rows:
            dots = _shown_writes(key, data, end, wall_ms)
            if not dots:
                progress.deleted += progress.is_dropped and bool(_shown_writes(key, data, was, wall_ms))
            elif any(dot.counter <= held.greatest(dot.writer) for dot in dots):
                writes.append(Write(key, None))
            else:
                progress.kept += 1
        progress.deleted += sum(isinstance(found, Written) for found in await _write(node, request, writes))
        first = Key(rows[-1][0] + b"\0")
        await asyncio.sleep(0)


def _shown_writes(key: Key, data: bytes, end: End | None, wall_ms: int) -> tuple[Dot, ...]:
    """The writes that have made an element what it is; none if a read does not show it."""
    sibling = peek_sibling(data)
    if sibling is None:
        entry = decode_entry(key, data)
        return () if see(entry, end, wall_ms) is None else entry.value_dots()
    dot, stamp, has_value = sibling
    return (dot,) if has_value and (end is None or stamp >= end.cut(wall_ms)) else ()


async def _write(node: Node, request: Request, writes: Sequence[Write]) -> Sequence[Written | Unneeded]:
    """Write all in one commit. Raises ``ProblemError``: ``outcome-unknown`` if only some were stored."""
    _refuse_conditions(request)
    if not writes:
        return ()
    _check_room(node, writes)
    found = await node.change(writes)
    done = [outcome for outcome in found if isinstance(outcome, Written | Unneeded)]
    dots = [outcome.dot for outcome in done if isinstance(outcome, Written)]
    sight = request.get(SIGHT)
    if sight is not None:
        sight.add(dots)
    for write, outcome in zip(writes, found, strict=True):
        if not isinstance(outcome, Written | Unneeded):
            error = refusal_of(node.secret, write.key, outcome) if isinstance(outcome, Refused) else outcome
            raise _partly_done(error) if dots else error
    return done


def _check_room(node: Node, writes: Sequence[Write]) -> None:
    """Reject all of ``writes`` if the disk is too full for a value, or the removals alone would be stored."""
    refused = node.replica.refusal_of_values()
    if refused is not None and any(write.value is not None for write in writes):
        raise refusal_of(node.secret, writes[0].key, refused)


def _partly_done(error: Exception) -> ProblemError:
    problem = problem_of(error)
    if problem.problem is Problem.OUTCOME_UNKNOWN:
        return problem
    detail = "the request was only partly applied; repeat it to apply the rest"
    return ProblemError(Problem.OUTCOME_UNKNOWN, f"{detail} (cause: {problem.document['detail']})")


def _too_many() -> ProblemError:
    return ProblemError(
        Problem.TOO_MANY_CHANGES,
        f"one request can change at most {CHANGES_MAX} elements; split it into several requests",
        limit="changes_max",
        limit_value=CHANGES_MAX,
    )


def _refuse_conditions(request: Request, query: Query = NO_QUERY) -> None:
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


def _json(shown: dict[str, int]) -> Answer:
    return Answer(200, {"Content-Type": "application/json"}, json.dumps(shown).encode() + b"\n")
