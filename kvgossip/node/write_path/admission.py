"""Admission: whether a node currently accepts writes, from a client or from a peer.

It accepts none after a commit whose outcome is unknown, until a restart; nor while too much waits for the
disk. A client's write is refused as well while the identity of this start cannot be made durable.

When a commit is refused later on, writes are still accepted, because each may be the first that the disk
takes again. Until it takes one, the node says that it takes no writes.

While the store has no room for values, a client's value is refused before it is staged. Else the deletes that
are committed with it would be refused too, and nothing could free space.
"""

from kvgossip.node.interface.results import Refusal, Refused
from kvgossip.node.write_path.group_commit import GroupCommit


class Admission:
    """Open, not open yet, full for a moment, or closed until a restart."""

    def __init__(self, staging: GroupCommit, staged_bytes_max: int) -> None:
        self._staging = staging
        self._staged_bytes_max = staged_bytes_max
        self._closed_because: str | None = None
        self._last_refused: Refused | None = None
        """Why the last commit was refused; None if it was not."""
        self.is_started = False
        """True once the identity of this start is durable."""

    # -- inputs

    def handle_committed(self) -> None:
        self.is_started, self._last_refused = True, None

    def handle_refused(self, refusal: Refusal, detail: str) -> None:
        """The disk has refused a commit."""
        self._last_refused = Refused(refusal, detail)

    def close(self, why: str) -> None:
        """Take no more writes. The first reason stands."""
        if self._closed_because is None:
            self._closed_because = why

    def check_invariants(self) -> None:
        is_writing = self.is_closed and self._staging.is_writing
        assert not is_writing, "a node writes after a commit whose outcome is unknown"

    # -- queries

    @property
    def is_closed(self) -> bool:
        """True if nothing more is staged until a restart."""
        return self._closed_because is not None

    @property
    def read_only_because(self) -> str | None:
        """Why this node refuses writes, or values alone; None if it takes them."""
        if self._closed_because is not None:
            return self._closed_because
        refused = self._last_refused or self.refusal_of_values()
        return None if refused is None else refused.detail

    @property
    def trouble(self) -> str | None:
        """The name of ``read_only_because`` for members and metrics."""
        if self._closed_because is not None:
            return Refusal.READ_ONLY.value
        refused = self._last_refused or self.refusal_of_values()
        return None if refused is None else refused.reason.value

    def can_merge(self) -> bool:
        """False while nothing can be staged. The caller drops what came, and its sender tries again."""
        return self._closed_because is None and self._staging.bytes_staged <= self._staged_bytes_max

    def refusal_of_values(self) -> Refused | None:
        """Why a client's value is not taken now, although a delete may be."""
        why = self._staging.why_full
        if why is None:
            return None
        detail = (
            "the disk is full, so nothing was stored; deletes still work, and other writes will resume when"
            f" there is space ({why})"
        )
        return Refused(Refusal.DISK_FULL, detail)

    def refusal(self, *, has_begun: bool = False) -> Refused | None:
        """Why a client's write is not taken now.

        A transaction that ``has_begun`` may stage the whole limit once more, so other clients cannot cut it.
        """
        if self._closed_because is not None:
            return Refused(Refusal.READ_ONLY, self._closed_because)
        if not self.is_started and self._last_refused is not None:
            return self._last_refused
        if self._staging.bytes_staged > self._staged_bytes_max * (1 + has_begun):
            limit = self._staged_bytes_max
            return Refused(Refusal.OVERLOADED, f"{limit} bytes are already waiting for the disk: try again")
        return None
