"""When the next commit begins: at once, unless more writes are about to come.

A commit costs as much processor time as dozens of writes, whatever it holds. Clients that were just answered
often write again at once. If the next commit begins before they have, they form two groups that take turns on
the disk, and each write pays for twice as many commits. So after a commit of several rows, the next one waits
as long as each turn of the event loop brings more. The loop never rests meanwhile: the first turn that brings
nothing ends the wait. After a commit of one row nothing waits.

The writes are staged when the wait is over. That keeps its turns short, so clients that write at their own
pace soon leave one empty.

PostgreSQL has ``commit_delay`` and ``commit_siblings`` for the same purpose, but sleeps for a fixed time.
"""

ROWS_MIN = 4
"""After a commit of fewer rows there are too few writers to wait for."""
ROWS_MAX = 128
"""A commit of this many rows is large enough. More would hold the loop for longer at its end."""
DELAY_S_MAX = 0.005
"""No further turn is waited for after this time."""


class CommitDelay:
    """Is told what comes, and asked once in each turn of the loop."""

    def __init__(self) -> None:
        self._deadline_s: float | None = None
        """None while no commit is delayed."""
        self._has_new_input = False

    def handle_committed(self, row_count: int, now_s: float) -> None:
        """A commit has ended. Its answers go out in the next turn."""
        self._deadline_s = now_s + DELAY_S_MAX if ROWS_MIN <= row_count < ROWS_MAX else None
        self._has_new_input = True

    def record_input(self) -> None:
        """A write or a frame has come."""
        self._has_new_input = True

    def may_commit(self, write_count: int, now_s: float) -> bool:
        """True if a commit of ``write_count`` writes may begin. Else ask again in the next turn."""
        if (
            self._deadline_s is not None
            and self._has_new_input
            and write_count < ROWS_MAX
            and now_s < self._deadline_s
        ):
            self._has_new_input = False
            return False
        self._deadline_s = None
        return True
