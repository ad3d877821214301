"""Detects that a TTL from another node has changed which elements of a watched set or map are expired.

Elements count as expired if they were written before the collection's *cutoff* (``model/crdt/expiry.py``).
Their rows do not change when the cutoff moves, so the watch is not notified of them. For example, a client
was told that a set expired at noon, and then a renewal from 11:30 arrives: the elements are live again.
"""

from enum import Enum, auto

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.ids import Key
from kvgossip.node.read_path.view import read_collection_expiry
from kvgossip.node.watches.source import WatchSource


class CutoffChange(Enum):
    NOTHING_TO_REPORT = auto()
    EXPIRY_UNDONE = auto()
    """Elements that the client considers expired are live again."""
    EXPIRY_REVEALED = auto()
    """An earlier TTL, of which the client never heard, has run out."""


class CutoffTracker:
    """Compares the stored cutoff of ``collection`` with the one that the client knows."""

    def __init__(self, source: WatchSource, collection: Key) -> None:
        self._source = source
        self._collection = collection
        self.client_cutoff = STAMP_ZERO

    def refresh(self, wall_ms: int) -> CutoffChange:
        """Bring ``client_cutoff`` up to date, and return what the client must be told."""
        expiry = read_collection_expiry(self._source.rows, self._collection)
        if expiry is None or not expiry.ttl_history:
            # There is no TTL, or it is in the format of release 0.4.0, which cannot read a token's cutoff.
            self.client_cutoff = STAMP_ZERO
            return CutoffChange.NOTHING_TO_REPORT
        previous = self.client_cutoff
        self.client_cutoff = expiry.read_cutoff(wall_ms)
        if self.client_cutoff < previous and not self._is_garbage_collected(previous):
            return CutoffChange.EXPIRY_UNDONE
        # ``previously_emptied_at`` stems from earlier TTLs and from deletes, but a delete is reported as a
        # write.
        if expiry.previously_emptied_at > previous and not expiry.is_delete:
            return CutoffChange.EXPIRY_REVEALED
        return CutoffChange.NOTHING_TO_REPORT

    def _is_garbage_collected(self, cutoff: Stamp) -> bool:
        """Return True if every node has removed the elements below ``cutoff``, so that none can return."""
        return cutoff <= stamp_at(self._source.horizon_state.effective.cleared_ms)
