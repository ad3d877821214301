"""The results of a replica's asynchronous operations, which ``Done`` effects deliver."""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple, NewType

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.replica.interface.status import ConvergenceReport, ReadQuorumReport, WriteAckReport

Ticket = NewType("Ticket", int)
"""The ID that a replica returns when an operation starts. The ``Done`` effect with the result repeats it."""


class Written(NamedTuple):
    """A local write that is durable.

    ``etag`` is the entry's version. ``created`` is True if the key had no live value on this node.
    ``context`` is the client's new causal context for an ``mv`` key, and None for a ``kv`` key.
    """

    dot: Dot
    timestamp: Timestamp
    etag: str
    created: bool
    context: VersionVector | None
    counter_value: int | None = None
    """The counter's value after an increment, or None for any other write."""
    expires_ms: int = 0
    """The expiry time of the key, set or map after an increment or a touch. 0 means never."""
    is_unrecorded: bool = False
    """True if the key keeps a version history, but this write could not be added to it."""
    sibling_count: int = 0
    """The number of live values that an ``mv`` key has after the write. 0 for other keys."""


class NoChange(NamedTuple):
    """There was no live value to delete or to touch."""


class RejectReason(Enum):
    """Why a local write was rejected. Nothing was stored, except possibly after ``OUTCOME_UNKNOWN``."""

    TOO_MANY_SIBLINGS = "too-many-siblings"
    ENTRY_TOO_LARGE = "entry-too-large"
    DISK_FULL = "disk-full"
    DISK_FAILED = "disk-failed"
    """The disk rejected the commit although it is not full. A later write may succeed."""
    DISK_STALLED = "disk-stalled"
    """An earlier commit has exceeded ``commit_timeout_ms``. Writes resume when it ends."""
    OUTCOME_UNKNOWN = "outcome-unknown"
    """The commit has stalled, or failed in such a way that the write may or may not be on disk."""
    READ_ONLY = "read-only"
    """The node accepts no writes until it restarts, as after a commit with an unknown outcome."""
    OVERLOADED = "overloaded"
    """Too many bytes are already waiting for the disk."""
    STAMPS_EXHAUSTED = "stamps-exhausted"
    """The entry already has the highest possible HLC timestamp, so no write can supersede it."""
    PRECONDITION_FAILED = "precondition-failed"
    NOT_A_NUMBER = "not-a-number"
    """An increment found a value that is not an integer."""
    OUT_OF_RANGE = "out-of-range"
    """An increment would overflow the counter."""
    KEY_REUSED = "key-reused"
    """The idempotency key of an increment was already used with a different amount."""


@dataclass(frozen=True, slots=True)
class Rejected:
    """A rejected local write. ``context`` is that of the request, because the client has seen nothing new."""

    reason: RejectReason
    detail: str
    context: VersionVector | None = None


WriteOutcome = Written | NoChange | Rejected | CorruptRowError | EncodingError
"""The result of one change. A corrupt row fails only the change that needs that row."""


@dataclass(frozen=True, slots=True)
class WriteOutcomes:
    """The results of changes that were submitted together, in order."""

    per_change: tuple[WriteOutcome, ...]

    @staticmethod
    def all_rejected(rejection: Rejected, count: int) -> WriteOutcomes:
        return WriteOutcomes((rejection,) * count)


@dataclass(frozen=True, slots=True)
class LeaveResult:
    """The result of a graceful leave, which was announced to ``notified_count`` live peers.

    ``unreplicated_count`` counts the writes that no remaining peer has confirmed, which may exist only on
    this node's disk. It is an upper bound, and 0 if the whole cluster is stopping.
    """

    notified_count: int
    unreplicated_count: int
    is_alone: bool = False
    """True if this node has never met another one, and nothing listens at its seeds. It is only logged."""


Result = (
    Written
    | NoChange
    | Rejected
    | WriteOutcomes
    | ConvergenceReport
    | WriteAckReport
    | ReadQuorumReport
    | LeaveResult
)
