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
from kvgossip.node.interface.results import Refusal, Refused, Written
from kvgossip.node.write_path.operations import Condition
from kvgossip.sim.world.counter_operations import TallyChange
from kvgossip.sim.world.registers import Register


class Outcome(Enum):
    """What the client knows. ``PENDING`` becomes one of the others."""

    PENDING = "pending"
    ACKED = "acknowledged"
    REFUSED = "refused"
    UNKNOWN = "unknown"
    ERASED = "erased"


Shown = frozenset[tuple[bytes, str]]
"""Bodies and content types."""


@dataclass(slots=True, eq=False)
class Operation:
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
    shown: Shown = frozenset()
    """The values of this key that the client had been shown, or had written, when it got ``context``."""
    version_before: str | None = None
    """The version that the disk held at the moment of the call."""
    outcome: Outcome = Outcome.PENDING
    answered_us: int | None = None
    written: Written | None = None
    """The answer, if ``outcome`` is ``ACKED`` or ``ERASED``."""
    refusal: Refusal | None = None
    context_back: VersionVector | None = None
    """The context that a refusal returned."""
    is_excused: bool = False
    """Its node was down, frozen, starting, or had a bad disk while it waited."""
    is_alone: bool = False
    """Its node could reach no other node when it was invoked."""

    @property
    def is_delete(self) -> bool:
        return self.value is None

    @property
    def is_blind_delete(self) -> bool:
        """True for a delete without a context: of an ``mv`` key it deletes whatever its node holds."""
        return self.value is None and self.context is None

    @property
    def was_answered(self) -> bool:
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
        what = "delete" if self.value is None else f"put {self.value.body[:12]!r}"
        dot = f" as {self.dot}" if self.written is not None else ""
        return f"operation {self.number} ({what} of {self.key!r} at {self.node}, {self.outcome.value}{dot})"


class History:
    """All operations, and where to find one: by key, by dot, by body."""

    def __init__(self, wall_ms: Callable[[], int] = lambda: 0) -> None:
        """``wall_ms``: what a correct wall clock shows."""
        self.wall_ms = wall_ms
        self.operations: list[Operation] = []
        self.changes: list[TallyChange] = []
        """Of keys that are no registers."""
        self.read_count = 0
        self._by_key: defaultdict[Key, list[Operation]] = defaultdict(list)
        self._by_dot: defaultdict[Dot, list[Operation]] = defaultdict(list)
        self._by_body: defaultdict[bytes, list[Operation]] = defaultdict(list)

    def invoke(self, operation: Operation) -> None:
        operation.number = len(self.operations)
        self.operations.append(operation)
        self._by_key[operation.key].append(operation)
        if operation.value is not None:
            self._by_body[operation.value.body].append(operation)

    def acknowledge(self, operation: Operation, written: Written, now_us: int) -> None:
        operation.outcome = Outcome.ACKED
        operation.answered_us = now_us
        operation.written = written
        self._by_dot[written.dot].append(operation)

    def refuse(self, operation: Operation, refused: Refused, now_us: int) -> None:
        is_known = refused.reason is not Refusal.OUTCOME_UNKNOWN
        operation.outcome = Outcome.REFUSED if is_known else Outcome.UNKNOWN
        operation.answered_us = now_us
        operation.refusal, operation.context_back = refused.reason, refused.context

    def lose(self, operation: Operation) -> None:
        """The node died before it answered."""
        operation.outcome = Outcome.UNKNOWN

    def erase(self, operation: Operation) -> None:
        """The last disk that held it is gone."""
        operation.outcome = Outcome.ERASED

    def of_key(self, key: Key) -> list[Operation]:
        """In order of invocation."""
        return self._by_key.get(key, [])

    def of_dot(self, dot: Dot) -> list[Operation]:
        """The acknowledged operations that got ``dot``: more than one only if a write was repeated."""
        return self._by_dot.get(dot, [])

    def of_body(self, body: bytes) -> list[Operation]:
        return self._by_body.get(body, [])

    def all_keys(self) -> list[Key]:
        """All keys ever written to, in order."""
        return sorted(self._by_key)

    def acked(self) -> list[Operation]:
        return [operation for operation in self.operations if operation.outcome is Outcome.ACKED]
