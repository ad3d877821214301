"""An adaptive group-commit delay: the next commit waits for the clients that have just been answered.

The fixed CPU cost of a commit, and of the frames that replicate it, equals that of dozens of writes. Clients
often write again as soon as they get a response. If the next commit starts before all of them have, they
split into ever smaller groups. After it has answered several requests, the node therefore waits for as many
new ones, and the entries that peers send meanwhile join the same commit.

A write with ``copies`` counts as answered only once it is confirmed, so no commit waits for another node. Nor
does it wait unless most of the previous group came back in time, which clients at their own pace rarely do.

PostgreSQL's ``commit_delay`` and ``commit_siblings`` serve the same purpose, but sleep for a fixed time.
"""

REQUESTS_MIN = 4
"""Fewer clients are not worth waiting for."""
ROWS_MAX = 128
"""A commit of this many rows is large enough. Completing a larger one would block the loop longer."""
DELAY_S_MAX = 0.005


class CommitDelay:
    """Decides when the next commit may start. A *group* is the requests answered since the last delay."""

    def __init__(self) -> None:
        self._group_count = 0
        self._absent_count = 0
        """The size of the group, less the requests that have arrived since it began."""
        self._deadline_s: float | None = None
        """None unless a group is awaited."""
        self._do_clients_return = False

    def record_answered(self, count: int) -> None:
        """Count requests that have finished. -1 takes back a write that goes on to wait for its copies."""
        self._group_count += count
        self._absent_count += count

    def record_arrived(self, count: int) -> None:
        self._absent_count -= count

    def remaining_s(self, write_count: int, now_s: float) -> float:
        """Return how much longer a commit of ``write_count`` writes should wait at most, or 0."""
        if self._group_count >= REQUESTS_MIN:
            if self._deadline_s is None:
                self._deadline_s = now_s + DELAY_S_MAX
            remaining_s = self._deadline_s - now_s
            if self._absent_count > 0 and remaining_s > 0 and write_count < ROWS_MAX:
                return remaining_s if self._do_clients_return else 0.0
            is_in_time = remaining_s > -DELAY_S_MAX  # the loop itself may be late
            self._do_clients_return = is_in_time and 2 * self._absent_count <= self._group_count
        self._group_count = self._absent_count = 0
        self._deadline_s = None
        return 0.0
