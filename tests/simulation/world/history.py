"""The history of a run: every client write, with the outcome that the client observed.

A write is *acknowledged* (it must survive), *rejected* (it must never become visible), or *unknown* (the node
or its disk failed, so it may or may not have been applied). An acknowledged write becomes *erased* when an
operator replaces the last disk that stored it. The write may then reappear from a backup or an in-flight
frame, but need not.

Almost all bodies are unique, so a value identifies the operation that wrote it. A few are written repeatedly.

This is a history in Jepsen's sense. It is unrelated to the version history that ``history/`` tests.
"""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind
from kvgossip.replica.interface.results import Rejected, RejectReason, Written
from kvgossip.replica.writes.operations import Condition
from tests.simulation.world.registers import Register


class WriteOutcome(Enum):
    """The outcome of a write as its client knows it. Every write starts as ``PENDING``."""

    PENDING = "pending"
    ACKED = "acknowledged"
    REJECTED = "refused"
    UNKNOWN = "unknown"
    ERASED = "erased"


ObservedValues = frozenset[tuple[bytes, str]]
"""A set of (body, content type) pairs."""


def content_of(value: Value) -> tuple[bytes, str]:
    """Identify a value in ``ObservedValues``, regardless of its TTL."""
    return value.body, value.content_type


@dataclass(slots=True, eq=False)
class ClientWrite:
    """A put, or a delete if ``value`` is None."""

    number: int = field(init=False)
    node: str
    key: Key
    value: Value | None
    context: VersionVector | None
    before: Register | None
    """The entry that a read on the same node returned at invocation."""
    invoked_us: int
    condition: Condition | None = None
    observed: ObservedValues = frozenset()
    """The values of this key that the client had read or written when it obtained ``context``."""
    version_before: str | None = None
    """The ETag (row digest) of the key on the node's disk at invocation."""
    outcome: WriteOutcome = WriteOutcome.PENDING
    completed_us: int | None = None
    written: Written | None = None
    """The response, if ``outcome`` is ``ACKED`` or ``ERASED``."""
    rejection: RejectReason | None = None
    returned_context: VersionVector | None = None
    """The causal context that came with a rejection."""
    is_excused: bool = False
    """True if the node was down, frozen, starting or had a disk fault while the write was pending."""
    is_isolated: bool = False
    """True if the node could reach no other node at invocation."""

    @property
    def is_delete(self) -> bool:
        return self.value is None

    @property
    def is_blind_delete(self) -> bool:
        """True for a delete without a context, which removes all siblings that its node stores."""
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
    def timestamp(self) -> Timestamp:
        assert self.written is not None
        return self.written.timestamp

    def __str__(self) -> str:
        action = "delete" if self.value is None else f"put {self.value.body[:12]!r}"
        dot = f" as {self.dot}" if self.written is not None else ""
        return f"operation {self.number} ({action} of {self.key!r} at {self.node}, {self.outcome.value}{dot})"


class History:
    """All client writes of a run, indexed by key, dot and body."""

    def __init__(self, wall_ms: Callable[[], int] = lambda: 0) -> None:
        """``wall_ms`` returns the true wall-clock time."""
        self.wall_ms = wall_ms
        self.operations: list[ClientWrite] = []
        self.counter_operations: list[CounterOperation] = []
        """The operations on counters, sets and maps, which are checked separately."""
        self.read_count = 0
        self._by_key: defaultdict[Key, list[ClientWrite]] = defaultdict(list)
        self._deletes_by_key: defaultdict[Key, list[ClientWrite]] = defaultdict(list)
        self._by_dot: defaultdict[Dot, list[ClientWrite]] = defaultdict(list)
        self._by_body: defaultdict[bytes, list[ClientWrite]] = defaultdict(list)

    def invoke(self, operation: ClientWrite) -> None:
        operation.number = len(self.operations)
        self.operations.append(operation)
        self._by_key[operation.key].append(operation)
        if operation.value is None:
            self._deletes_by_key[operation.key].append(operation)
        else:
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
        operation.outcome = WriteOutcome.UNKNOWN

    def mark_erased(self, operation: ClientWrite) -> None:
        operation.outcome = WriteOutcome.ERASED

    def of_key(self, key: Key) -> list[ClientWrite]:
        """Return the operations on ``key``, in order of invocation."""
        return self._by_key.get(key, [])

    def deletes_of_key(self, key: Key) -> list[ClientWrite]:
        return self._deletes_by_key.get(key, [])

    def of_dot(self, dot: Dot) -> list[ClientWrite]:
        """The acknowledged operations that got ``dot``: several only if a retry was deduplicated."""
        return self._by_dot.get(dot, [])

    def of_body(self, body: bytes) -> list[ClientWrite]:
        return self._by_body.get(body, [])

    def all_keys(self) -> list[Key]:
        return sorted(self._by_key)

    def acked(self) -> list[ClientWrite]:
        return [operation for operation in self.operations if operation.outcome is WriteOutcome.ACKED]


# -- counters, sets and maps


COUNTER_PREFIX = b"\1sum/"
"""The prefix of the ``kv`` keys that clients increment. The first byte is ``Kind.KV``."""
_UNTRACKED_PREFIXES = (COUNTER_PREFIX, b"\1hot/", b"\2hot/")
"""Hot keys count as non-registers too, because the oracle would keep every large version of a register."""
_LAST_REGISTER = int(Kind.MV)


def is_non_register(key: Key) -> bool:
    """Return True for a counter, a hot key, and any key whose kind is neither ``kv`` nor ``mv``."""
    # The first byte of a key is its ``Kind``, and the two register kinds have the lowest numbers.
    return key[0] > _LAST_REGISTER or key.startswith(_UNTRACKED_PREFIXES)


class Op(Enum):
    INCREMENT = "add"
    PUT = "put"
    """Sets a value, or adds a member to a set."""
    DELETE = "delete"
    TOUCH = "touch"


@dataclass(slots=True, eq=False)
class CounterOperation:
    """A request on a counter, set member or map field.

    From ``dot`` and ``seen``, a checker can tell which increments a PUT or DELETE observed and removed,
    without trusting the stored entries.
    """

    key: Key
    op: Op
    value: int
    """The increment, the new value, or the expiry time for a ``TOUCH``."""
    dot: Dot
    seen: NodeClock
    """The node clock at that time, including writes that were accepted but not yet committed."""
    rejection: RejectReason | None = None
    was_noop: bool = False

    @property
    def may_be_applied(self) -> bool:
        """False if the node reported that the operation had no effect."""
        return not self.was_noop and self.rejection in (None, RejectReason.OUTCOME_UNKNOWN)
