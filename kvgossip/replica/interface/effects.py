"""The sans-I/O boundary: each input carries the current time, and each output is an effect."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from kvgossip.errors import CorruptRowError, EncodingError, ReadFailedError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.model.member import Member, MemberClaim
from kvgossip.replica.interface.results import Result, Ticket
from kvgossip.store.interface import CommitBatch
from kvgossip.wire.handling import Lane
from kvgossip.wire.messages import InlineEntry, LedgerAsk, LedgerTold, SentinelReferral


class Now(NamedTuple):
    monotonic_ms: int
    wall_ms: int
    suspended_ms: int = 0
    """How long the host has been suspended since boot. The monotonic clock does not count this time."""
    stepped_ms: int = 0
    """The total of the wall clock's large forward steps. Each is a paused virtual machine, or a clock change.

    In doubt, data counts as stale but not as expired, so ``asleep_ms`` includes them and ``steady_ms`` does
    not.
    """

    @property
    def asleep_ms(self) -> int:
        """How long the host may have been suspended in total."""
        return self.suspended_ms + self.stepped_ms

    @property
    def steady_ms(self) -> int:
        """The monotonic time including suspensions: a clock that is never adjusted and never stops."""
        return self.monotonic_ms + self.suspended_ms


@dataclass(frozen=True, slots=True)
class Commit:
    """Perform ``store.write(batch)``, then call ``handle_committed`` or ``handle_commit_failed``.

    The replica emits no other ``Commit`` before that call.
    """

    batch: CommitBatch


@dataclass(frozen=True, slots=True)
class Done:
    """The result of an operation, which may now be returned to the client."""

    ticket: Ticket
    result: Result


@dataclass(frozen=True, slots=True)
class Send:
    """Send ``data`` to the node at ``to``, at most once, and in order within its lane."""

    to: Address
    data: bytes
    lane: Lane

    @property
    def is_bulk(self) -> bool:
        """True unless this is a control frame. "Bulk" here includes ``WRITES`` and ``PUBSUB``."""
        return self.lane is not Lane.CONTROL


@dataclass(frozen=True, slots=True)
class Visible:
    """A trace event: after a commit, a read of each key returns these dots."""

    dots: Mapping[Key, tuple[Dot, ...]]


@dataclass(frozen=True, slots=True)
class Replicated:
    """Writes from peers have become readable. ``lags_ms`` has their ages, one for each changed row."""

    lags_ms: tuple[int, ...]


class ArrivalPath(Enum):
    CLIENT = "client"
    RUMOR = "rumor"
    EXCHANGE = "exchange"


@dataclass(frozen=True, slots=True)
class Arrived:
    """Updates of these keys have become readable. ``sender`` is the peer, or empty for a client write."""

    keys: tuple[Key, ...]
    path: ArrivalPath
    sender: Address


@dataclass(frozen=True, slots=True)
class Event:
    """A structured log event. It is emitted when something changes, not on every protocol round.

    ``name`` is a stable identifier such as ``member-alive``, and ``fields`` are plain values.
    """

    name: str
    fields: dict[str, str | int]


@dataclass(frozen=True, slots=True)
class MemberEvent(Event):
    """A membership change. ``name`` is ``member-`` followed by the kind of the ``MemberChange``.

    ``standing`` and ``member`` are snapshots from the time of the change, and may be outdated by now.
    """

    member: Member
    standing: MemberClaim


@dataclass(frozen=True, slots=True)
class LedgerMessage:
    """A peer's message about replicated accounts, which the runtime handles."""

    sender: Address
    replica: ReplicaId
    message: LedgerAsk | LedgerTold
    precedes_copy: bool = False
    """True if a command waits for this node to store the changes, although its first copy is incomplete."""


@dataclass(frozen=True, slots=True)
class LedgerRowsDropped:
    """Gossip has brought changes to accounts while the node could not stage anything."""

    entries: tuple[InlineEntry, ...]


@dataclass(frozen=True, slots=True)
class ChannelFrame:
    """A pub/sub frame that other nodes have forwarded from ``origin``. The runtime handles it."""

    origin: Address
    frame: bytes


type Notification = (
    Event
    | Visible
    | Replicated
    | Arrived
    | SentinelReferral
    | LedgerMessage
    | LedgerRowsDropped
    | ChannelFrame
)


@dataclass(frozen=True, slots=True)
class Notify:
    """Pass ``event`` to the driver, for logs, metrics or traces."""

    event: Notification


Effect = Commit | Done | Send | Notify


class EffectQueue:
    """The effects since the last ``take``, and the metric counters since the start.

    All components share one queue, so the effects are delivered in the order in which they were produced.
    """

    def __init__(self) -> None:
        self._effects: list[Effect] = []
        self.counters: dict[str, int] = {}

    def add(self, effect: Effect) -> None:
        self._effects.append(effect)

    def notify(self, event: Notification) -> None:
        self._effects.append(Notify(event))

    def log(self, name: str, **fields: str | int) -> None:
        self._effects.append(Notify(Event(name, fields)))

    def log_corrupt_row(self, error: CorruptRowError | EncodingError, **fields: str) -> None:
        """Count and log a row that cannot be read, because the read failed or its content is corrupt."""
        if isinstance(error, ReadFailedError):
            self.count("reads_failed")
            self.log("read-failed", reason=str(error), **fields)
        else:
            self.count("corrupt_rows")
            self.log("row-corrupt", reason=str(error), **fields)

    def count(self, name: str, by: int = 1) -> None:
        """Increment a counter. ``name`` must be a literal that ``runtime/telemetry/counters.py`` declares."""
        self.counters[name] = self.counters.get(name, 0) + by

    def take(self) -> list[Effect]:
        taken, self._effects = self._effects, []
        return taken
