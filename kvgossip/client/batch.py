"""Batches: many operations in one request. If one is rejected, the others are still applied."""

import json
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Self

from kvgossip.client.arguments import duration_text
from kvgossip.client.asking.request import Call, Reply, Request, describe_problem, expect
from kvgossip.client.asking.targets import key_text
from kvgossip.client.durations import Duration
from kvgossip.client.entry import Entry, Written
from kvgossip.client.errors import NotReached, Refused, refused
from kvgossip.client.values import encode

SMALL_BYTES = 32 << 10
"""The sockets on both sides hold so much, so it can be sent before an answer is read."""
Reader = Callable[[dict[str, Any]], Any]


class Operations:
    """Collects operations in order. An argument of the wrong type raises at once, before anything is sent."""

    def __init__(self) -> None:
        self._lines: list[bytes] = []
        self._readers: list[Reader] = []
        self._is_read_only = True

    def get(self, key: str, default: Any = None) -> Self:
        """Add a read to the batch. Its result is the value, or ``default`` if the key has none."""

        def read(answer: dict[str, Any]) -> Any:
            return default if answer["status"] == 404 else Entry.of_json(key, answer).value

        return self._add({"op": "get", "key": key_text(key)}, read)

    def set(self, key: str, value: object, *, ttl: Duration | None = None, type: str | None = None) -> Self:  # noqa: A002
        """Add a write to the batch, with an optional TTL and content type. Its result is a ``Written``."""
        body, own_type = encode(value)
        operation: dict[str, Any] = {"op": "put", "key": key_text(key), "type": type or own_type}
        try:
            operation["value"] = body.decode()
        except UnicodeDecodeError:
            operation["value_base64"] = b64encode(body).decode()
        return self._add(operation | ({} if ttl is None else {"ttl": _ttl_field(ttl)}), _read_written)

    def delete(self, key: str) -> Self:
        """Add a delete to the batch. Its result is a ``Written``."""
        return self._add({"op": "delete", "key": key_text(key)}, _read_written)

    def __len__(self) -> int:
        return len(self._lines)

    def _add(self, operation: dict[str, Any], read: Reader) -> Self:
        self._lines.append(line_of(operation))
        self._readers.append(read)
        self._is_read_only &= operation["op"] == "get"
        return self

    def _call(self, *, raise_errors: bool) -> Call[list[Any]]:
        readers = list(self._readers)
        return batch_call(self._lines, readers, raise_errors=raise_errors, may_repeat=self._is_read_only)


class Batch(Operations):
    """Operations that are sent in one request. It is not a transaction: each succeeds or fails by itself.

    >>> kv.batch().set("a", 1).get("b").run()
    """

    def __init__(self, do: Callable[[Call[list[Any]]], list[Any]]) -> None:
        super().__init__()
        self._do = do

    def run(self, *, raise_errors: bool = True) -> list[Any]:
        """Send the batch, and return one result for each operation, in order.

        Every operation is attempted, and then the first error is raised. With ``raise_errors=False``, each
        error appears in the list in place of its result.
        """
        return self._do(self._call(raise_errors=raise_errors)) if self._lines else []


class AsyncBatch(Operations):
    """Operations that are sent in one request. It is not a transaction: each succeeds or fails by itself.

    >>> await kv.batch().set("a", 1).get("b").run()
    """

    def __init__(self, do: Callable[[Call[list[Any]]], Awaitable[list[Any]]]) -> None:
        super().__init__()
        self._do = do

    async def run(self, *, raise_errors: bool = True) -> list[Any]:
        """Send the batch, and return one result for each operation, in order.

        Every operation is attempted, and then the first error is raised. With ``raise_errors=False``, each
        error appears in the list in place of its result.
        """
        return await self._do(self._call(raise_errors=raise_errors)) if self._lines else []


def line_of(operation: dict[str, Any]) -> bytes:
    return json.dumps(operation, ensure_ascii=False).encode() + b"\n"


def batch_call(
    lines: Sequence[bytes], readers: Sequence[Reader], *, raise_errors: bool = True, may_repeat: bool = False
) -> Call[list[Any]]:
    """Send operations in one request. Each reader turns the response to its line into a result."""
    headers = {"Content-Type": "application/x-ndjson"}
    if sum(map(len, lines)) <= SMALL_BYTES:
        request = Request("POST", "/v1/batch", b"".join(lines), headers, may_repeat=may_repeat)
    else:
        request = Request("POST", "/v1/batch", None, headers, parts=list(lines), may_repeat=may_repeat)

    def read(reply: Reply) -> list[Any]:
        expect(reply, 200)
        answers = [json.loads(line) for line in reply.body.splitlines()]
        found = [_result(answer, readers[answer["line"] - 1]) for answer in answers if "line" in answer]
        if len(found) < len(readers):
            raise NotReached(
                f"the batch response ended early, with {len(found)} of {len(readers)} results",
                may_be_done=True,
            )
        errors = [result for result in found if isinstance(result, Refused)]
        if errors and raise_errors:
            raise errors[0]
        return found

    return Call(request, read)


def _result(answer: dict[str, Any], read: Reader) -> Any:
    problem = answer.get("problem")
    if problem is None or answer["status"] == 404:
        return read(answer)
    name = str(problem["type"]).removeprefix("/problems/")
    return refused(describe_problem(problem), status=answer["status"], problem=name)


def _ttl_field(ttl: object) -> float | str:
    """Return a TTL for JSON. The node checks its range, so that only this operation fails."""
    text = duration_text("ttl", ttl)
    return float(text) if text.replace(".", "", 1).isdecimal() else text


def _read_written(answer: dict[str, Any]) -> Written:
    return Written(answer["status"] == 201, answer.get("etag", ""))
