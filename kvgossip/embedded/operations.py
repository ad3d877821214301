"""Runs the client's operations on the service of a node in the same process."""

import asyncio
from functools import partial
from typing import Any, get_args

from kvgossip.client.calls import too_few_copies, warn_if_unrecorded
from kvgossip.client.entry import Entry, Written
from kvgossip.client.http.operation import HistoryAction, Operation
from kvgossip.embedded import history
from kvgossip.embedded.results import entry_of, error_of, name_in, siblings_of
from kvgossip.model.ids import (
    COLLECTIONS,
    Key,
    Kind,
    collection_of,
    make_collection_key,
    make_element,
    make_key,
    name_of,
)
from kvgossip.model.tokens.causal_context import decode_context, encode_context
from kvgossip.node.interface import results
from kvgossip.node.read_path.view import View
from kvgossip.node.write_path.operations import Change, Write
from kvgossip.service import operations, ranges
from kvgossip.service import validation as changes
from kvgossip.service.caller import WAIT_S, Caller
from kvgossip.service.conditions import parse_condition
from kvgossip.service.errors import OperationError, Reason
from kvgossip.service.pipeline import Pipeline


async def run(caller: Caller, operation: Operation) -> Any:
    """Return the result that ``Operation`` describes. The caller has entered. Raises ``KvGossipError``."""
    match operation.action:
        case "get":
            return _result(caller, operation, operations.read(caller, _key_of(operation)))
        case "put" | "delete" | "add" | "touch":
            return await _write(caller, operation)
        case "batch":
            return await _run_batch(caller, operation)
        case "write":
            writes = [_change_of(caller, part) for part in operation.parts]
            done = await operations.write_all(caller, [one for one in writes if isinstance(one, Write)])
            return [None if written is None else Written(written.created) for written in done]
    if operation.action in get_args(HistoryAction):
        return await history.run(caller, operation)
    return await _run_on_range(caller, operation)


async def _write(caller: Caller, operation: Operation) -> Any:
    goal = None if operation.copies is None else changes.parse_copies(str(operation.copies))
    try:
        written = await operations.write(caller, _change_of(caller, operation))
    except OperationError as error:
        if operation.is_optional and error.reason is Reason.PRECONDITION_FAILED:
            return None
        raise
    if goal is None or written is None:
        return _result(caller, operation, written)
    copies = await caller.node.find_copies(written.dot, goal=goal, wait_ms=int(WAIT_S * 1_000))
    if copies.members and not copies.is_reached:
        raise too_few_copies(copies.count, len(copies.members))
    return _result(caller, operation, written, copies.count if copies.members else None)


async def _run_batch(caller: Caller, batch: Operation) -> list[Any]:
    def finish(part: Operation, outcome: object) -> tuple[Any, int]:
        return error_of(outcome) if isinstance(outcome, Exception) else _result(caller, part, outcome), 0

    async def add_all() -> None:
        try:
            for part in batch.parts:
                step: Key | Change | Exception
                try:
                    step = _key_of(part) if part.action == "get" else _change_of(caller, part)
                except Exception as error:
                    step = error
                await pipeline.add(step, partial(finish, part), len(part.body))
            await pipeline.flush()
        finally:
            pipeline.close()

    pipeline, found = Pipeline[Any](caller), []
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(add_all())
        while (taken := await pipeline.take_results()) is not None:
            found += taken
    return found


async def _run_on_range(caller: Caller, operation: Operation) -> Any:
    kind, action = Kind[operation.kind.upper()], operation.action
    is_names = kind in COLLECTIONS and operation.element is None
    if is_names:
        scan = ranges.scan_names(caller, kind, _bytes(operation.key))
    elif kind in COLLECTIONS:
        scan = ranges.scan_elements(caller, make_collection_key(kind, _bytes(operation.key)))
    else:
        scan = ranges.scan_keys(caller, kind, _bytes(operation.key))
    if action == "count":
        return await ranges.count(caller, scan)
    if action == "sum":
        return (await ranges.sum_numbers(caller, scan))[0]
    if action == "clear":
        done = await ranges.delete_range(caller, scan)
        warn_if_unrecorded(done.unrecorded)
        return done.deleted

    def describe(view: View) -> Any:
        name = name_of(collection_of(view.key)).decode() if is_names else name_in(view)
        if action == "names":
            return name
        found = siblings_of(caller.node.secret, view) if kind is Kind.MV else entry_of(name, view)
        return (name, found.value) if kind is Kind.MAP and isinstance(found, Entry) else found

    scan = ranges.resume(scan, operation.token)
    return await ranges.read_page(caller, scan, operation.number, describe, has_values=action == "items")


def _key_of(operation: Operation) -> Key:
    kind, name = Kind[operation.kind.upper()], _bytes(operation.key)
    if kind not in COLLECTIONS:
        return make_key(kind, name)
    whole = make_collection_key(kind, name)
    return whole if operation.element is None else make_element(whole, operation.element.encode())


def _change_of(caller: Caller, operation: Operation) -> Change:
    key, expires_ms = _key_of(operation), changes.expiry_after(caller.wall_ms(), operation.duration)
    if_match = None if operation.if_match is None else [operation.if_match]
    condition = parse_condition(if_match, ["*"] if operation.if_absent else None)
    if operation.action == "add":
        return changes.increment(key, operation.number, expires_ms, condition, operation.token)
    if operation.action == "touch":
        return changes.touch(key, expires_ms, condition)
    context = decode_context(caller.node.secret, key, operation.token) if operation.token else None
    if operation.action == "delete":
        return Write(key, None, context, condition)
    return changes.put(key, operation.body, str(operation.type), expires_ms, context, condition)


def _result(caller: Caller, operation: Operation, outcome: object, copies: int | None = None) -> Any:
    secret = caller.node.secret
    if isinstance(outcome, View):
        return siblings_of(secret, outcome) if operation.kind == "mv" else entry_of(name_in(outcome), outcome)
    if not isinstance(outcome, results.Written):
        return False if operation.action == "touch" else Written(False)
    if operation.action in ("add", "touch"):
        return outcome.number if operation.action == "add" else True
    context = "" if outcome.context is None else encode_context(secret, _key_of(operation), outcome.context)
    is_new = outcome.created and operation.action == "put"
    return Written(is_new, f'"{outcome.etag}"', copies, context, outcome.is_unrecorded)


def _bytes(text: str | bytes) -> bytes:
    return text.encode() if isinstance(text, str) else text
