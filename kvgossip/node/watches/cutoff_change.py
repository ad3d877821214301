"""Detects that a TTL arriving late from another node has revived or expired elements of a set or map.

When a set or map expires, the rows of its elements do not change. Readers just ignore the elements written
before that moment, the *cutoff* (``model/crdt/expiry.py``). A watch (a client's change feed) is notified only
of changed rows. It therefore remembers the cutoff that its client knows, and compares it with the stored one.
"""

from enum import Enum, auto
from typing import NamedTuple

from kvgossip.model.causality.hlc import STAMP_ZERO, Stamp, stamp_at
from kvgossip.model.ids import Key
from kvgossip.node.read_path.view import read_collection_expiry
from kvgossip.node.watches.source import WatchSource


class CutoffChange(Enum):
    NOTHING_TO_REPORT = auto()
    EXPIRY_UNDONE = auto()
    """The cutoff has moved back, so elements that the client considers expired are live again.

    The client was told that a set expired at 12:00. Then a renewal arrives that another node made at 11:30.
    """
    EXPIRY_REVEALED = auto()
    """Elements have expired under an earlier TTL of which the client never heard.

    1. At 12:00, a set's TTL runs out on another node. This node has not received that TTL.
    2. At 12:30, the set gets a TTL until 14:00 here. The client's cutoff is zero.
    3. The first TTL arrives, and the cutoff becomes 12:00. The members from before then are gone.
    """


class CutoffComparison(NamedTuple):
    change: CutoffChange
    new_cutoff: Stamp
    """The cutoff to remember for the client, in the token with which it can resume on any node."""


def compare_cutoff(
    source: WatchSource, collection: Key, client_cutoff: Stamp, wall_ms: int
) -> CutoffComparison:
    """Compare the stored cutoff of a set or map with the one that the client knows."""
    expiry = read_collection_expiry(source.rows, collection)
    if expiry is None:
        return CutoffComparison(CutoffChange.NOTHING_TO_REPORT, STAMP_ZERO)
    is_legacy_format = not expiry.ttl_history
    if is_legacy_format:
        # The client may resume on a node of release 0.4.0, which cannot read a token that has a cutoff.
        return CutoffComparison(CutoffChange.NOTHING_TO_REPORT, STAMP_ZERO)

    cutoff = expiry.read_cutoff(wall_ms)
    if cutoff < client_cutoff and not _is_garbage_collected(source, client_cutoff):
        return CutoffComparison(CutoffChange.EXPIRY_UNDONE, cutoff)
    if expiry.is_delete:  # the latest write deleted the collection, which is reported like any other write
        return CutoffComparison(CutoffChange.NOTHING_TO_REPORT, cutoff)
    # Comparing ``cutoff`` would also match when the current TTL runs out (at 14:00 in the example), which the
    # expiry timer already reports. ``previously_emptied_at`` is the cutoff without the current TTL.
    if expiry.previously_emptied_at > client_cutoff:
        return CutoffComparison(CutoffChange.EXPIRY_REVEALED, cutoff)
    return CutoffComparison(CutoffChange.NOTHING_TO_REPORT, cutoff)


def _is_garbage_collected(source: WatchSource, cutoff: Stamp) -> bool:
    """Return True if every node has removed the elements below ``cutoff``, so that none can return."""
    return cutoff <= stamp_at(source.horizon_state.effective.cleared_ms)
