"""Implements Maelstrom workloads as puts and scans of the replicated store.

Only workloads that eventual consistency can satisfy are supported. The store is neither a linearizable
register (``lin-kv``) nor a log.

* ``broadcast``, ``g-set``: each element is a key. Nothing is deleted, so the set is the union of all writes.
* ``g-counter``, ``pn-counter``: each node keeps its total in its own key, and a read sums all keys. Each key
  has one writer, so last-write-wins loses nothing. Like all data here, the total is lost with the process.
* ``unique-ids``: the ID is the dot of a write (its writer ID and sequence number), which is never reused.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from kvgossip.config import KEY_BYTES_MAX
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, format_id, make_key
from kvgossip.replica.interface.results import Written

Json = bool | int | float | str | None | list["Json"] | dict[str, "Json"]
Body = dict[str, Json]
Rows = Callable[[], list[tuple[Key, bytes]]]
"""All committed keys with their bytes."""


class BadRequestError(Exception):
    """The workload does not support a request. State is unchanged."""


@dataclass(frozen=True, slots=True)
class Put:
    """A write for a request, and a function that builds the response once it is durable."""

    key: Key
    value: Value
    make_response: Callable[[Written], Body]


class Workload:
    """The ``echo`` workload, and the base class of the others. It rejects unknown requests."""

    def __init__(self, node_id: str, rows: Rows) -> None:
        self._node_id = node_id
        self._rows = rows

    def handle(self, body: Body) -> Put | Body:
        """Return the response to a request, or the write to make first. Raises ``BadRequestError``."""
        if body["type"] == "echo":
            return {"type": "echo_ok", "echo": body["echo"]}
        raise BadRequestError(f"{body['type']} is not supported here")


class SetWorkload(Workload):
    """``broadcast`` and ``g-set``: they differ only in the names of fields."""

    def __init__(
        self, node_id: str, rows: Rows, *, add_type: str, element_field: str, read_field: str
    ) -> None:
        super().__init__(node_id, rows)
        self._add_type, self._element_field, self._read_field = add_type, element_field, read_field

    def handle(self, body: Body) -> Put | Body:
        if body["type"] == "read":
            return {"type": "read_ok", self._read_field: [json.loads(value) for _, value in self._rows()]}
        if body["type"] != self._add_type:
            return super().handle(body)
        text = json.dumps(body[self._element_field], sort_keys=True).encode()
        if len(text) >= KEY_BYTES_MAX:
            raise BadRequestError("the element exceeds the size limit of a key")
        response: Body = {"type": f"{self._add_type}_ok"}
        return Put(make_key(Kind.KV, text), Value(text), lambda written: response)


class CounterWorkload(Workload):
    """``g-counter`` and ``pn-counter``."""

    def __init__(self, node_id: str, rows: Rows) -> None:
        super().__init__(node_id, rows)
        self._total = 0

    def handle(self, body: Body) -> Put | Body:
        if body["type"] == "read":
            return {"type": "read_ok", "value": sum(int(value) for _, value in self._rows())}
        if body["type"] != "add":
            return super().handle(body)
        delta = body["delta"]
        if not isinstance(delta, int):
            raise BadRequestError("delta must be an integer")
        self._total += delta
        key = make_key(Kind.KV, self._node_id.encode())
        return Put(key, Value(b"%d" % self._total), lambda written: {"type": "add_ok"})


class UniqueIds(Workload):
    """``unique-ids``: each request overwrites one key, and returns the dot of that write as the ID."""

    def handle(self, body: Body) -> Put | Body:
        if body["type"] != "generate":
            return super().handle(body)
        return Put(make_key(Kind.KV, self._node_id.encode()), Value(b""), self._make_response)

    def _make_response(self, written: Written) -> Body:
        return {"type": "generate_ok", "id": f"{format_id(written.dot.writer)}-{written.dot.counter}"}


def make_workload(name: str, node_id: str, rows: Rows) -> Workload:
    """Create the named workload. Raises ``KeyError`` if it is not in ``WORKLOADS``."""
    return WORKLOADS[name](node_id, rows)


WORKLOADS: dict[str, Callable[[str, Rows], Workload]] = {
    "broadcast": partial(SetWorkload, add_type="broadcast", element_field="message", read_field="messages"),
    "echo": Workload,
    "g-counter": CounterWorkload,
    "g-set": partial(SetWorkload, add_type="add", element_field="element", read_field="value"),
    "pn-counter": CounterWorkload,
    "unique-ids": UniqueIds,
}
