"""Admission: whether a node currently accepts writes, from a client or from a peer.

It accepts none after a commit whose outcome is unknown, until a restart; nor while too much waits for the
disk. A client's write is refused as well while the identity of this start cannot be made durable.

When a commit is refused later on, writes are still accepted, because each may be the first that the disk
takes again. Until it takes one, the node says that it takes no writes.

While the store has no room for values, a client's value is refused before it is staged. Else the deletes that
are committed with it would be refused too, and nothing could free space.
"""

from kvgossip.node.interface.results import Rejected, RejectReason
from kvgossip.node.write_path.group_commit import GroupCommit


class Admission:
    """Open, not open yet, full for a moment, or closed until a restart."""

    def __init__(self, group_commit: GroupCommit, staged_bytes_max: int) -> None:
        self._group_commit = group_commit
        self._staged_bytes_max = staged_bytes_max
        self._closed_reason: str | None = None
        self._last_rejection: Rejected | None = None
        """Why the last commit was refused; None if it was not."""
        self.is_started = False
        """True once the identity of this start is durable."""

    # -- inputs

    def handle_committed(self) -> None:
        self.is_started, self._last_rejection = True, None

    def handle_commit_rejected(self, reason: RejectReason, detail: str) -> None:
        """The disk has refused a commit."""
        self._last_rejection = Rejected(reason, detail)

    def close(self, reason: str) -> None:
        """Take no more writes. The first reason stands."""
        if self._closed_reason is None:
            self._closed_reason = reason

    def check_invariants(self) -> None:
        is_writing = self.is_closed and self._group_commit.is_writing
        assert not is_writing, "a node writes after a commit whose outcome is unknown"

    # -- queries

    @property
    def is_closed(self) -> bool:
        """True if nothing more is staged until a restart."""
        return self._closed_reason is not None

    @property
    def read_only_reason(self) -> str | None:
        """Why this node refuses writes, or values alone; None if it takes them."""
        if self._closed_reason is not None:
            return self._closed_reason
        rejection = self._last_rejection or self.disk_full_rejection()
        return None if rejection is None else rejection.detail

    @property
    def health_problem(self) -> str | None:
        """The name of ``read_only_because`` for members and metrics."""
        if self._closed_reason is not None:
            return RejectReason.READ_ONLY.value
        rejection = self._last_rejection or self.disk_full_rejection()
        return None if rejection is None else rejection.reason.value

    def can_merge(self) -> bool:
        """False while nothing can be staged. The caller drops what came, and its sender tries again."""
        return self._closed_reason is None and self._group_commit.bytes_staged <= self._staged_bytes_max

    def disk_full_rejection(self) -> Rejected | None:
        """Why a client's value is not taken now, although a delete may be."""
        reason = self._group_commit.disk_full_reason
        if reason is None:
            return None
        detail = (
            "the disk is full, so nothing was stored; deletes still work, and other writes will resume when"
            f" there is space ({reason})"
        )
        return Rejected(RejectReason.DISK_FULL, detail)

    def rejection(self, *, in_transaction: bool = False) -> Rejected | None:
        """Why a client's write is not taken now.

        A transaction that ``has_begun`` may stage the whole limit once more, so other clients cannot cut it.
        """
        if self._closed_reason is not None:
            return Rejected(RejectReason.READ_ONLY, self._closed_reason)
        if not self.is_started and self._last_rejection is not None:
            return self._last_rejection
        if self._group_commit.bytes_staged > self._staged_bytes_max * (1 + in_transaction):
            limit = self._staged_bytes_max
            return Rejected(
                RejectReason.OVERLOADED, f"{limit} bytes are already waiting for the disk: try again"
            )
        return None
