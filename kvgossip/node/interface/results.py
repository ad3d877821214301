"""What a replica answers to its callers: the result of each ticket, once it is durable or decided."""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple, NewType

from kvgossip.errors import CorruptRowError, EncodingError
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.node.interface.status import ConvergenceReport, WriteAckReport

Ticket = NewType("Ticket", int)
"""Names one local write until its ``Done``."""


class Written(NamedTuple):
    """A local write is durable. ``etag`` is the entry's version; ``created``: no live value was here before.

    ``context`` is what the client has seen after this write, for ``mv`` keys; None for ``kv``.
    """

    dot: Dot
    stamp: Stamp
    etag: str
    created: bool
    context: VersionVector | None
    counter_value: int | None = None
    """What an ``add`` has made of a number; None for any other write."""
    expires_ms: int = 0
    """When the key, set or map ends now, after an ``add`` or a touch; 0 for never."""
    is_unrecorded: bool = False
    """True if a history policy covers the key, but the write could not be recorded."""


class NoChange(NamedTuple):
    """There was nothing to delete or to renew, so nothing was written."""


class RejectReason(Enum):
    """Why a local write stored nothing. After ``OUTCOME_UNKNOWN`` it may be stored all the same."""

    TOO_MANY_SIBLINGS = "too-many-siblings"
    ENTRY_TOO_LARGE = "entry-too-large"
    DISK_FULL = "disk-full"
    DISK_FAILED = "disk-failed"
    OUTCOME_UNKNOWN = "outcome-unknown"
    READ_ONLY = "read-only"
    OVERLOADED = "overloaded"
    STAMPS_EXHAUSTED = "stamps-exhausted"
    PRECONDITION_FAILED = "precondition-failed"
    NOT_A_NUMBER = "not-a-number"
    OUT_OF_RANGE = "out-of-range"
    KEY_REUSED = "key-reused"
    OLD_MEMBER = "old-member"


@dataclass(frozen=True, slots=True)
class Rejected:
    """A local write was refused. ``context`` is the one that came with it: its client has seen nothing
    new."""

    reason: RejectReason
    detail: str
    context: VersionVector | None = None


WriteOutcome = Written | NoChange | Rejected | CorruptRowError | EncodingError
"""What became of one change. A row that cannot be read fails the change of it, and no other."""


@dataclass(frozen=True, slots=True)
class WriteOutcomes:
    """What became of each of the changes that were begun together, in order."""

    per_change: tuple[WriteOutcome, ...]

    @staticmethod
    def all_rejected(rejection: Rejected, count: int) -> "WriteOutcomes":
        """Refuse each of ``count`` writes for one reason."""
        return WriteOutcomes((rejection,) * count)


@dataclass(frozen=True, slots=True)
class LeaveResult:
    """This node has announced that it leaves to ``told_count`` live peers.

    ``unshared_count``: the writes that no staying peer has confirmed, so they may be on this node's disk
    alone. It is an upper bound, and 0 if the whole cluster stops.
    """

    notified_count: int
    unreplicated_count: int
    is_alone: bool = False
    """True if this node has never met another one, and nothing listens at its seeds."""


Result = Written | NoChange | Rejected | WriteOutcomes | ConvergenceReport | WriteAckReport | LeaveResult
