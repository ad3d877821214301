"""Admission control: decides whether the node currently accepts writes from clients and peers.

All writes are rejected while too many bytes are waiting for the disk. If the outcome of a commit is unknown,
the node *closes*: it rejects all writes until it restarts. Client writes are also rejected while the first
commit after startup, which persists the node's identity, keeps failing.

If the disk rejects a later commit, writes are still admitted, because any of them may be the first to succeed
again. Until one does, the node reports itself as read-only, although it still attempts every write.

A commit that exceeds its time limit has *stalled*. All new writes are rejected until it ends. Nothing is
discarded, because the disk may still complete it: both batches keep their rows and dots, and are committed as
usual when the disk returns.

While the disk is full, a client write that stores a value is rejected before it is staged. Otherwise the
deletes in the same batch would fail with it, and nothing could free space.
"""

from collections.abc import Sequence

from kvgossip.errors import EncodingError
from kvgossip.model.encoding.entries import decode_entry
from kvgossip.model.health import HealthProblem
from kvgossip.model.ledger_row import is_urgent_entry
from kvgossip.replica.interface.results import Rejected, RejectReason, WriteOutcome
from kvgossip.replica.writes.group_commit import GroupCommit
from kvgossip.replica.writes.operations import Change, Increment
from kvgossip.wire.messages import InlineEntry

_HEALTH_PROBLEMS = {
    RejectReason.DISK_FULL: HealthProblem.DISK_FULL,
    RejectReason.DISK_STALLED: HealthProblem.DISK_STALLED,
}
_FIRST_ATTEMPT_PENDING = Rejected(
    RejectReason.OUTCOME_UNKNOWN,
    "an earlier increment with this idempotency key is waiting for the disk; retry it on this node only",
)


class Admission:
    def __init__(self, group_commit: GroupCommit, staged_bytes_max: int) -> None:
        self._group_commit = group_commit
        self._staged_bytes_max = staged_bytes_max
        self._closed_reason: str | None = None
        """Why all writes are rejected until a restart, such as a commit with an unknown outcome."""
        self._last_rejection: Rejected | None = None
        """Why the last commit failed, or None if it succeeded."""
        self.stall: Rejected | None = None
        """The rejection for new writes while the commit in flight is stalled."""
        self.ignores_full_disk = False
        """True during a long transaction that began while the disk had space, so it is not cut in half."""
        self.is_started = False
        """True once the first commit, which persists the new generation, is durable."""

    # -- inputs

    def handle_committed(self) -> None:
        self.is_started, self._last_rejection, self.stall = True, None, None

    def handle_commit_rejected(self, reason: RejectReason, detail: str) -> None:
        self._last_rejection, self.stall = Rejected(reason, detail), None

    def handle_commit_stalled(self, timeout_ms: int) -> None:
        detail = (
            f"a commit has been waiting for the disk for more than {timeout_ms / 1_000:g} s, so this node"
            " accepts no writes until the disk responds; use another node"
        )
        if self._group_commit.is_rehashing:
            detail = (
                "this node is recomputing its digests to join a cluster, and accepts no writes until that is"
                " done; use another node"
            )
        self.stall = Rejected(RejectReason.DISK_STALLED, detail)

    def close(self, reason: str) -> None:
        """Reject all further writes. Only the first reason is kept."""
        if self._closed_reason is None:
            self._closed_reason = reason

    def check_invariants(self) -> None:
        is_writing = self.is_closed and self._group_commit.is_writing
        assert not is_writing, "a node writes after a commit whose outcome is unknown"
        assert self.stall is None or self._group_commit.is_writing, "a stall has outlasted its commit"

    # -- queries

    @property
    def is_closed(self) -> bool:
        """True if nothing more is staged until a restart."""
        return self._closed_reason is not None

    @property
    def is_overloaded(self) -> bool:
        """True while writes are rejected because too many bytes are waiting for the disk."""
        rejection = self.rejection()
        return rejection is not None and rejection.reason is RejectReason.OVERLOADED

    def put_rejection(self) -> Rejected | None:
        """Return the rejection that a PUT would get now, if any. A delete may still be accepted."""
        return self.rejection() or self.disk_full_rejection()

    @property
    def read_only_reason(self) -> str | None:
        """Why writes are failing: the node is closed, a commit has stalled or failed, or the disk is full."""
        if self._closed_reason is not None:
            return self._closed_reason
        rejection = self.stall or self._last_rejection or self.disk_full_rejection()
        return None if rejection is None else rejection.detail

    @property
    def health_problem(self) -> HealthProblem | None:
        """The short code of ``read_only_reason``, which is gossiped to peers and shown in metrics."""
        if self._closed_reason is not None:
            return HealthProblem.READ_ONLY
        rejection = self.stall or self._last_rejection or self.disk_full_rejection()
        return (
            None if rejection is None else _HEALTH_PROBLEMS.get(rejection.reason, HealthProblem.DISK_FAILED)
        )

    def can_merge(self) -> bool:
        """Return True if a peer's entries can be staged. If not, they are dropped and the peer retries."""
        is_open = self._closed_reason is None and self.stall is None
        return is_open and self._group_commit.bytes_staged <= self._staged_bytes_max

    def disk_full_rejection(self) -> Rejected | None:
        """Return the rejection for a client's value if the disk is full. Deletes are not affected."""
        reason = self._group_commit.disk_full_reason
        if reason is None or self.ignores_full_disk:
            return None
        detail = (
            "the disk is full, so nothing was stored; deletes still work, and other writes will resume when"
            f" there is space ({reason})"
        )
        return Rejected(RejectReason.DISK_FULL, detail)

    def rejection(self, *, in_transaction: bool = False) -> Rejected | None:
        """Return the rejection for a client write, or None if it is admitted.

        A running transaction gets twice the byte limit, so that other clients cannot make it fail halfway.
        For the same reason, it may finish during a stall.
        """
        if self._closed_reason is not None:
            return Rejected(RejectReason.READ_ONLY, self._closed_reason)
        if self.stall is not None and not in_transaction:
            return self.stall
        if not self.is_started and self._last_rejection is not None:
            return self._last_rejection
        bytes_max = 2 * self._staged_bytes_max if in_transaction else self._staged_bytes_max
        if self._group_commit.bytes_staged > bytes_max:
            limit = self._staged_bytes_max
            return Rejected(
                RejectReason.OVERLOADED, f"{limit} bytes are already waiting for the disk: try again"
            )
        return None

    def reject_each(self, changes: Sequence[Change], rejection: Rejected) -> list[WriteOutcome]:
        """Return the outcomes of changes that were not admitted.

        A rejection tells a client that it may use another node. That is not true for the retry of an
        increment whose first attempt is staged here, because both nodes would count it.
        """
        return [_FIRST_ATTEMPT_PENDING if self._is_staged_retry(change) else rejection for change in changes]

    def _is_staged_retry(self, change: Change) -> bool:
        record_key = change.idempotency_key if isinstance(change, Increment) else None
        return record_key is not None and self._group_commit.has_staged(record_key)


def fits_full_disk(entry: InlineEntry) -> bool:
    """True for an entry that a node with a full disk accepts: a delete, or a change to an account."""
    try:
        return is_urgent_entry(entry.key, entry.data) or decode_entry(entry.key, entry.data).is_tombstone
    except EncodingError:
        return False
