"""A client that writes counters, sets, maps and TTLs to all nodes while some are stopped and started.

Two counters are incremented at every node, concurrently. Everything else is a record with a fixed sequence of
writes. Each write goes to a random node with the session of the previous one, so one version continues what
another one began, and the result is known. A record is dropped once a write to it has an unknown outcome.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from http.client import HTTPException
from random import Random
from threading import Event
from typing import NamedTuple

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import Client, Response

PAUSE_S = 0.01
SHARED_COUNTERS = {
    "/v1/kv/typed/visits": "/v1/kv/typed/visits?add=1",
    "/v1/map/typed/totals?field=visits": "/v1/map/typed/totals?field=visits&add=1",
}
"""The target that increments each counter, by the target that reads it."""


class ReadResult(NamedTuple):
    """The result of a GET. ``value`` is None if the record does not exist."""

    value: bytes | None
    expires_ms: str | None = None

    @staticmethod
    def of(response: Response) -> ReadResult:
        if response.status == 404:
            return ReadResult(None)
        return ReadResult(response.body, response.headers.get("kv-expires"))


class WriteStep(NamedTuple):
    """A write, and the value of the record afterwards. ``{}`` stands for the number of the record."""

    method: str
    target: str
    value: bytes | None


_COUNTER, _LEASE = "/v1/kv/typed/counter/{}", "/v1/kv/typed/lease/{}"
_MEMBER, _FIELD = "/v1/set/typed/set?member={}", "/v1/map/typed/map?field={}"
_SESSION = "/v1/map/typed/session/{}"
SEQUENCES = {
    _COUNTER: (
        WriteStep("POST", f"{_COUNTER}?add=5&ttl=3600", b"5"),
        WriteStep("POST", f"{_COUNTER}?add=-2", b"3"),
        WriteStep("DELETE", _COUNTER, None),
        WriteStep("POST", f"{_COUNTER}?add=1", b"1"),
    ),
    _MEMBER: (
        WriteStep("PUT", _MEMBER, b""),
        WriteStep("DELETE", _MEMBER, None),
        WriteStep("PUT", f"{_MEMBER}&ttl=3600", b""),
    ),
    _FIELD: (
        WriteStep("PUT", _FIELD, b"7"),
        WriteStep("POST", f"{_FIELD}&add=1", b"8"),
        WriteStep("DELETE", _FIELD, None),
    ),
    _LEASE: (
        WriteStep("PUT", f"{_LEASE}?ttl=3600", b"held"),
        WriteStep("POST", f"{_LEASE}?ttl=7200", b"held"),
        WriteStep("POST", f"{_LEASE}?ttl=never", b"held"),
    ),
    f"{_SESSION}?field=user": (
        WriteStep("PUT", f"{_SESSION}?field=user", b"ada"),
        WriteStep("POST", f"{_SESSION}?ttl=3600", b"ada"),
        WriteStep("DELETE", _SESSION, None),
    ),
}
"""The writes of each kind of record, by the target that reads it."""
ALL_KINDS = (*SHARED_COUNTERS, *SEQUENCES)


@dataclass(slots=True)
class Record:
    kind: str
    number: int
    steps_done: int = 0
    session: str = "new"
    expected: ReadResult = field(default_factory=lambda: ReadResult(None))

    @property
    def target(self) -> str:
        return self.kind.format(self.number)


class TypedClient:
    """Writes from one thread, and remembers what every node must show once the cluster has converged."""

    def __init__(self) -> None:
        self._random = Random("typed")
        self._connections: dict[str, Client] = {}
        self._records: list[Record] = []
        self._record_count = 0
        self._acknowledged: Counter[tuple[str, str]] = Counter()
        """By node and kind of record, or shared counter."""
        self._unknown: Counter[str] = Counter()
        """Increments of each shared counter that may have been stored."""
        self._rejected: list[str] = []

    def work(self, nodes: Sequence[NodeProcess], stopped: Event) -> None:
        """Write until ``stopped``."""
        while not stopped.wait(PAUSE_S):
            node, kind = self._random.choice(nodes), self._random.choice(ALL_KINDS)
            if kind in SHARED_COUNTERS:
                self._increment(node, kind)
            else:
                self._advance(node, self._next_record(kind))
        for connection in self._connections.values():
            connection.close()

    def acknowledged_by(self, node: NodeProcess) -> Counter[str]:
        """How many writes of each kind a node has acknowledged."""
        return Counter({kind: self._acknowledged[node.name, kind] for kind in ALL_KINDS})

    def check_no_loss(self, node: NodeProcess) -> None:
        """Assert that a node shows every acknowledged write, and has counted nothing twice."""
        assert not self._rejected, f"{len(self._rejected)} requests were refused: {self._rejected[:5]}"
        client = Client(node)
        for counter in SHARED_COUNTERS:
            minimum = sum(count for (_, kind), count in self._acknowledged.items() if kind == counter)
            total = int(ReadResult.of(client.call("GET", counter)).value or 0)
            assert minimum <= total <= minimum + self._unknown[counter], f"{node.name}: {counter}"
        for record in self._records:
            actual = ReadResult.of(client.call("GET", record.target))
            assert actual == record.expected, f"{node.name} shows {actual} for {record}"
        client.close()

    def _next_record(self, kind: str) -> Record:
        """An unfinished record or a new one. Some stay at each step, so that every step is checked."""
        unfinished = [r for r in self._records if r.kind == kind and r.steps_done < len(SEQUENCES[kind])]
        if unfinished and self._random.random() < 0.6:
            return self._random.choice(unfinished)
        self._record_count += 1
        self._records.append(Record(kind, self._record_count))
        return self._records[-1]

    def _increment(self, node: NodeProcess, counter: str) -> None:
        try:
            self._write(node, counter, "POST", SHARED_COUNTERS[counter], None, "new")
        except _OutcomeUnknownError:
            self._unknown[counter] += 1

    def _advance(self, node: NodeProcess, record: Record) -> None:
        step = SEQUENCES[record.kind][record.steps_done]
        body = step.value if step.method == "PUT" else None
        target = step.target.format(record.number)
        try:
            response = self._write(node, record.kind, step.method, target, body, record.session)
            if response is None:
                return
            expires_ms = None if step.value is None else response.headers.get("kv-expires")
            if step.method == "PUT" and "ttl=" in target:  # the response to a PUT does not name the expiry
                expires_ms = self._read_expiry(node, record)
        except _OutcomeUnknownError:
            self._records.remove(record)
            return
        record.steps_done += 1
        record.session = response.headers["kv-session"]
        record.expected = ReadResult(step.value, expires_ms)

    def _read_expiry(self, node: NodeProcess, record: Record) -> str:
        """Raises ``_OutcomeUnknownError`` if the node has stopped."""
        try:
            response = self._client(node).call("GET", record.target)
        except (OSError, HTTPException) as error:
            raise _OutcomeUnknownError from error
        if response.status == 503:
            raise _OutcomeUnknownError
        return response.headers.get("kv-expires", "missing")

    def _write(
        self, node: NodeProcess, kind: str, method: str, target: str, body: bytes | None, session: str
    ) -> Response | None:
        """The acknowledgement, or None if nothing was stored. Raises ``_OutcomeUnknownError``."""
        try:
            response = self._client(node).call(method, target, body, {"Kv-Session": session})
        except ConnectionRefusedError:
            return None
        except (OSError, HTTPException) as error:
            raise _OutcomeUnknownError from error
        if response.status < 300:
            self._acknowledged[node.name, kind] += 1
            return response
        if response.status != 503:
            self._rejected.append(f"{node.name}: {method} {target}: {response.problem}")
        elif response.problem == "outcome-unknown" or method == "DELETE":  # a whole map may be half deleted
            raise _OutcomeUnknownError
        return None

    def _client(self, node: NodeProcess) -> Client:
        return self._connections.setdefault(node.name, Client(node))


class _OutcomeUnknownError(Exception):
    """The write may or may not have been stored."""
