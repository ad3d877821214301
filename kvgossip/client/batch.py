"""Batches: many operations in one request. If one is rejected, the others are still applied.

The request and the response are JSON Lines, with one line per operation.
"""

import json
import re
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Self

from kvgossip.client.arguments import Duration, duration_text
from kvgossip.client.calls import unconfirmed_write_error
from kvgossip.client.entry import Entry, WriteResult
from kvgossip.client.errors import RequestError, UnreachableError, rejection_error
from kvgossip.client.http.request import (
    ELEMENT_NAMES,
    Call,
    ClientOperation,
    HttpResponse,
    Request,
    describe_problem,
    expect_status,
)
from kvgossip.client.http.urls import key_text
from kvgossip.client.values import encode

_ESCAPED = re.compile(rb'[\x00-\x1f"\\]')
"""The bytes that JSON must escape, which makes each up to six times as long."""
SMALL_BODY_BYTES_MAX = 32 << 10
"""A body of up to this size fits in the socket buffers, so it can be sent before reading the response."""
type BatchLine = tuple[bytes, ClientOperation]
"""The encoded form of an operation in a request body, and the operation itself."""


class BatchBuilder:
    """Collects operations in order. An argument of the wrong type raises at once, before anything is sent."""

    def __init__(self) -> None:
        self._lines: list[BatchLine] = []
        self._defaults: dict[int, Any] = {}
        """The default value of each read, by its position in the batch."""

    def get(self, key: str, default: Any = None) -> Self:
        """Add a read to the batch. Its result is the value, or ``default`` if the key has none."""
        self._add(ClientOperation("get", "kv", key_text(key)))
        self._defaults[len(self) - 1] = default
        return self

    def set(self, key: str, value: object, *, ttl: Duration | None = None, type: str | None = None) -> Self:  # noqa: A002
        """Add a write, with an optional TTL and content type. Its result is a ``WriteResult``."""
        body, inferred_type = encode(value)
        duration = None if ttl is None else duration_text("ttl", ttl)  # the node checks its range
        return self._add(
            ClientOperation("put", "kv", key_text(key), None, body, type or inferred_type, duration)
        )

    def delete(self, key: str) -> Self:
        """Add a delete to the batch. Its result is a ``WriteResult``."""
        return self._add(ClientOperation("delete", "kv", key_text(key)))

    def __len__(self) -> int:
        return len(self._lines)

    def _add(self, operation: ClientOperation) -> Self:
        self._lines.append(encode_line(operation))
        return self

    def _build_call(self, *, raise_errors: bool) -> Call[list[Any]]:
        defaults = dict(self._defaults)

        def values_of(results: list[Any]) -> list[Any]:
            return [
                result.value if isinstance(result, Entry) else defaults[index] if result is None else result
                for index, result in enumerate(results)
            ]

        # Only reads have a default. A batch of nothing but reads is safe to resend after a lost response.
        return batch_call(
            self._lines, values_of, raise_errors=raise_errors, may_retry=len(defaults) == len(self)
        )


class Batch(BatchBuilder):
    """Operations that are sent in one request. It is not a transaction: each succeeds or fails by itself.

    >>> kv.batch().set("a", 1).get("b").run()
    """

    def __init__(self, do: Callable[[Call[list[Any]]], list[Any]]) -> None:
        super().__init__()
        self._execute = do

    def run(self, *, raise_errors: bool = True) -> list[Any]:
        """Send the batch, and return one result for each operation, in order.

        Every operation is attempted, and then the first error is raised. With ``raise_errors=False``, each
        error appears in the list in place of its result.
        """
        return self._execute(self._build_call(raise_errors=raise_errors)) if self._lines else []


class AsyncBatch(BatchBuilder):
    """Operations that are sent in one request. It is not a transaction: each succeeds or fails by itself.

    >>> await kv.batch().set("a", 1).get("b").run()
    """

    def __init__(self, do: Callable[[Call[list[Any]]], Awaitable[list[Any]]]) -> None:
        super().__init__()
        self._execute = do

    async def run(self, *, raise_errors: bool = True) -> list[Any]:
        """Send the batch, and return one result for each operation, in order.

        Every operation is attempted, and then the first error is raised. With ``raise_errors=False``, each
        error appears in the list in place of its result.
        """
        return await self._execute(self._build_call(raise_errors=raise_errors)) if self._lines else []


def encode_line(operation: ClientOperation) -> BatchLine:
    fields: dict[str, Any] = {"op": operation.action, "key": operation.key}
    if operation.element is not None:
        fields |= {"kind": operation.kind, ELEMENT_NAMES[operation.kind]: operation.element}
    # Only a put of a value has a content type.
    if operation.type:
        fields |= {"type": operation.type, **_value_field(operation.body)}
    if (ttl := operation.duration) is not None:
        # A TTL that is not a number is sent as it is, so that the node rejects only this line.
        fields["ttl"] = float(ttl) if ttl.replace(".", "", 1).isdecimal() else ttl
    return json.dumps(fields, ensure_ascii=False).encode() + b"\n", operation


def _value_field(body: bytes) -> dict[str, str]:
    """Encode a value as text, or as base64 if it is binary or JSON escaping could make it too long."""
    with suppress(UnicodeDecodeError):
        if len(body) <= SMALL_BODY_BYTES_MAX or not _ESCAPED.search(body):
            return {"value": body.decode()}
    return {"value_base64": b64encode(body).decode()}


def batch_call[T](
    lines: Sequence[BatchLine],
    convert: Callable[[list[Any]], T],
    *,
    raise_errors: bool = True,
    may_retry: bool = False,
) -> Call[T]:
    """Build a call that sends operations in one request. ``convert`` receives their results or errors.

    ``may_retry`` permits a retry even if a node may already have applied the batch.
    """
    encoded, operations = [line for line, _ in lines], [operation for _, operation in lines]
    is_small = sum(map(len, encoded)) <= SMALL_BODY_BYTES_MAX
    request = Request(
        "POST",
        "/v1/batch",
        b"".join(encoded) if is_small else None,
        {"Content-Type": "application/x-ndjson"},
        body_chunks=None if is_small else encoded,
        may_retry=may_retry,
        operation=ClientOperation("batch", "", "", parts=operations),
    )

    def finish(results: list[Any]) -> T:
        errors = [result for result in results if isinstance(result, RequestError)]
        if errors and raise_errors:
            raise errors[0]
        return convert(results)

    def read(response: HttpResponse) -> T:
        expect_status(response, 200)
        items = [json.loads(line) for line in response.body.splitlines()]
        # ``line`` counts from 1. A trailing session token or final error has no line number.
        results = [_parse_result(item, operations[item["line"] - 1]) for item in items if "line" in item]
        if len(results) < len(operations):
            message = f"the batch response ended early, with {len(results)} of {len(operations)} results"
            raise UnreachableError(message, maybe_applied=True)
        return finish(results)

    return Call(request, read, finish)


def line_lacks_copies(item: dict[str, Any]) -> bool:
    """``HttpResponse.lacks_copies`` for a result line."""
    return item.get("problem", {}).get("stored") is True


def _parse_result(
    item: dict[str, Any], operation: ClientOperation
) -> Entry | WriteResult | RequestError | None:
    problem, status = item.get("problem"), item["status"]
    if line_lacks_copies(item):
        return unconfirmed_write_error(item.get("copies"), item.get("missing", ""))
    if problem is not None and status != 404:
        name = str(problem["type"]).removeprefix("/problems/")
        return rejection_error(describe_problem(problem), status=status, problem=name)
    if operation.action != "get":
        return WriteResult(status == 201, item.get("etag", ""), is_unrecorded=item.get("unrecorded", False))
    return None if status == 404 else Entry.of_json(item.get("field", operation.key), item)
