"""The history of a run: every operation and every read, as clients saw them.

What a client knows of a write is its answer: *acknowledged* (it must survive), *refused* (it must never be
seen), or *unknown* (the node died, or its disk did: it may have happened or not). Nearly every body is
unique, so a value names the operation that wrote it; a few are written again and again. An acknowledged write
is *erased* if an operator replaced the last disk that held it: it may be seen again (from a backup, or a
frame under way), or never.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.node.interface.results import Rejected, RejectReason, Written
from kvgossip.node.write_path.operations import Condition
from kvgossip.sim.world.counter_operations import CounterOperation
from kvgossip.sim.world.registers import Register


class WriteOutcome(Enum):
    """What the client knows. ``PENDING`` becomes one of the others."""

    PENDING = "pending"
    ACKED = "acknowledged"
    REJECTED = "refused"
    UNKNOWN = "unknown"
    ERASED = "erased"


ObservedValues = frozenset[tuple[bytes, str]]
"""Bodies and content types."""


@dataclass(slots=True, eq=False)
class ClientWrite:
    """A put, or a delete if ``value`` is None."""

    number: int = field(init=False)
    node: str
    key: Key
    value: Value | None
    context: VersionVector | None
    """What the client sent: None for a write without a context."""
    before: Register | None
    """What a read at the same node showed at the moment of the call."""
    invoked_us: int
    condition: Condition | None = None
    """What the client demanded of the version that it replaces."""
    observed: ObservedValues = frozenset()
    """The values of this key that the client had been shown, or had written, when it got ``context``."""
    version_before: str | None = None
    """The version that the disk held at the moment of the call."""
    outcome: WriteOutcome = WriteOutcome.PENDING
    completed_us: int | None = None
    written: Written | None = None
    """The answer, if ``outcome`` is ``ACKED`` or ``ERASED``."""
    rejection: RejectReason | None = None
    returned_context: VersionVector | None = None
    """The context that a refusal returned."""
    is_excused: bool = False
    """Its node was down, frozen, starting, or had a bad disk while it waited."""
    is_isolated: bool = False
    """Its node could reach no other node when it was invoked."""

    @property
    def is_delete(self) -> bool:
        return self.value is None

    @property
    def is_blind_delete(self) -> bool:
        """True for a delete without a context: of an ``mv`` key it deletes whatever its node holds."""
        return self.value is None and self.context is None

    @property
    def was_acked(self) -> bool:
        """True if the write was acknowledged, even if it was erased later."""
        return self.written is not None

    @property
    def dot(self) -> Dot:
        assert self.written is not None
        return self.written.dot

    @property
    def stamp(self) -> Stamp:
        assert self.written is not None
        return self.written.stamp

    def __str__(self) -> str:
        action = "delete" if self.value is None else f"put {self.value.body[:12]!r}"
        dot = f" as {self.dot}" if self.written is not None else ""
        return f"operation {self.number} ({action} of {self.key!r} at {self.node}, {self.outcome.value}{dot})"


class History:
    """All operations, and where to find one: by key, by dot, by body."""

    def __init__(self, wall_ms: Callable[[], int] = lambda: 0) -> None:
        """``wall_ms``: what a correct wall clock shows."""
        self.wall_ms = wall_ms
        self.operations: list[ClientWrite] = []
        self.counter_operations: list[CounterOperation] = []
        """Of keys that are no registers."""
        self.read_count = 0
        self._by_key: defaultdict[Key, list[ClientWrite]] = defaultdict(list)
        self._by_dot: defaultdict[Dot, list[ClientWrite]] = defaultdict(list)
        self._by_body: defaultdict[bytes, list[ClientWrite]] = defaultdict(list)

    def invoke(self, operation: ClientWrite) -> None:
        operation.number = len(self.operations)
        self.operations.append(operation)
        self._by_key[operation.key].append(operation)
        if operation.value is not None:
            self._by_body[operation.value.body].append(operation)

    def acknowledge(self, operation: ClientWrite, written: Written, now_us: int) -> None:
        operation.outcome = WriteOutcome.ACKED
        operation.completed_us = now_us
        operation.written = written
        self._by_dot[written.dot].append(operation)

    def reject(self, operation: ClientWrite, rejected: Rejected, now_us: int) -> None:
        is_known = rejected.reason is not RejectReason.OUTCOME_UNKNOWN
        operation.outcome = WriteOutcome.REJECTED if is_known else WriteOutcome.UNKNOWN
        operation.completed_us = now_us
        operation.rejection, operation.returned_context = rejected.reason, rejected.context

    def mark_unknown(self, operation: ClientWrite) -> None:
        """The node died before it answered."""
        operation.outcome = WriteOutcome.UNKNOWN

    def mark_erased(self, operation: ClientWrite) -> None:
        """The last disk that held it is gone."""
        operation.outcome = WriteOutcome.ERASED

    def of_key(self, key: Key) -> list[ClientWrite]:
        """In order of invocation."""
        return self._by_key.get(key, [])

    def of_dot(self, dot: Dot) -> list[ClientWrite]:
        """The acknowledged operations that got ``dot``: more than one only if a write was repeated."""
        return self._by_dot.get(dot, [])

    def of_body(self, body: bytes) -> list[ClientWrite]:
        return self._by_body.get(body, [])

    def all_keys(self) -> list[Key]:
        """All keys ever written to, in order."""
        return sorted(self._by_key)

    def acked(self) -> list[ClientWrite]:
        return [operation for operation in self.operations if operation.outcome is WriteOutcome.ACKED]
