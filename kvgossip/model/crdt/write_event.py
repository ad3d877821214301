"""``WriteEvent``: what the pure CRDT update functions need to know about a local write."""

from typing import NamedTuple

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp
from kvgossip.model.crdt.expiry import Expiry
from kvgossip.model.crdt.expiry_writes import next_expiry


class WriteEvent(NamedTuple):
    """The dot (unique ID), HLC timestamp and wall time of a local write.

    The caller chooses a timestamp above all those in the entry and in ``collection_expiry``.
    """

    dot: Dot
    stamp: Stamp
    wall_ms: int
    collection_expiry: Expiry | None = None
    """For a write to a set member or map field, the TTL of the whole set or map."""
    use_ttl_history: bool = True
    """Whether all nodes can read a TTL history (``ttl_history.py``). Releases up to 0.4.0 cannot."""

    @property
    def collection_cutoff(self) -> Stamp:
        """The timestamp below which writes are gone, because the whole set or map expired or was deleted."""
        expiry = self.collection_expiry
        return STAMP_ZERO if expiry is None else expiry.read_cutoff(self.wall_ms)

    def set_ttl(self, old: Expiry | None, at_ms: int) -> Expiry:
        """Return ``old`` after this write sets its time to ``at_ms``. What has expired stays expired."""
        return next_expiry(
            old, self.dot, self.stamp, at_ms, wall_ms=self.wall_ms, use_ttl_history=self.use_ttl_history
        )
