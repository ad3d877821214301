"""Numbers the commits of a data directory, so that a node can recognize a state that it has been in.

A node clock may omit stored writes (``clock_omissions.py``), and so cannot prove that a node has what it
returned to a session itself. The session's token therefore names the last commit of the node that issued it.
A store never loses what it has committed, so any store that has that commit can serve the session.

Commits are numbered within a *run*, which is one start of a node and has a random ID. A restored or copied
directory starts a new run, and never reaches the later commits of the run from which it was taken.
"""

from struct import Struct

from kvgossip.model.tokens.session_token import CommitPosition
from kvgossip.store.interface import Store

META_POSITION = "position"
"""The position of the latest commit. A directory of release 0.9.0 or older lacks this record."""
META_EARLIER_POSITIONS = "earlier-positions"
"""The last position of each earlier run, oldest first."""
EARLIER_RUNS_MAX = 64
"""The node clock alone decides about a token from an older run."""
_POSITION = Struct(">QQ")


class CommitPositions:
    def __init__(self, store: Store, run: int) -> None:
        stored = (store.get_meta(META_EARLIER_POSITIONS) or b"") + (store.get_meta(META_POSITION) or b"")
        self._earlier: dict[int, int] = dict(list(_POSITION.iter_unpack(stored))[-EARLIER_RUNS_MAX:])
        self._run = run
        self._begun_number = 0
        """The number of a failed commit is not used again, because it may have reached the disk."""
        self._committed_number = 0

    @property
    def latest(self) -> CommitPosition | None:
        """The position of the state that readers see. None before the first commit of this run."""
        return CommitPosition(self._run, self._committed_number) if self._committed_number else None

    def has_reached(self, position: CommitPosition) -> bool:
        run, number = position
        return number <= (self._committed_number if run == self._run else self._earlier.get(run, -1))

    def begin_commit(self, meta: dict[str, bytes | None], *, has_rows: bool) -> None:
        """Add the records of the next commit to ``meta``. One that changes no row keeps the position."""
        if not has_rows and self._begun_number == self._committed_number > 0:
            return
        self._begun_number += 1
        meta[META_POSITION] = _POSITION.pack(self._run, self._begun_number)
        if not self._committed_number:
            meta[META_EARLIER_POSITIONS] = b"".join(_POSITION.pack(*each) for each in self._earlier.items())

    def finish_commit(self) -> None:
        self._committed_number = self._begun_number

    def forget_earlier_runs(self) -> None:
        """Call this before the first commit if the store has lost rows."""
        assert not self._begun_number
        self._earlier = {}
