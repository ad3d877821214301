"""Decides what to do if a peer sends a write that this node has applied before but no longer stores.

Such a write has two explanations. Either it was deleted and its tombstone garbage-collected, or this node has
lost the row. Accepting it would resurrect deleted data in the first case, and is a repair in the second.

The *GC horizon*, the agreed set of writes whose tombstones may be collected, tells the two apart. A peer that
has reached this node's horizon has applied all collected deletes, so its write is a repair. A peer that is
*behind* may have missed one, so its write counts as deleted. Only anti-entropy reveals whether the peer is
behind. Gossip does not.
"""

from enum import Enum, auto

from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.node.write_path.merge_job import FetchOrigin, Origin, RumorOrigin


class StalePolicy(Enum):
    """What happens to an entry that contains a seemingly deleted write."""

    ACCEPT = auto()
    """Merge it. There is no need to look for such writes."""
    SKIP_AND_SYNC = auto()
    """Skip it, and request an anti-entropy exchange with the sender, which will decide."""
    REJECT_AND_SYNC = auto()
    """The same, and also mark the running exchange as incomplete."""
    PUSH_TOMBSTONES = auto()
    """Recreate the tombstones, and push them to the sender."""
    REPORT_TO_SENDER = auto()
    """Merge only the rest of the entry, and tell the sender in the response to drop the write."""


def choose_policy(origin: Origin, remote: Entry, current_horizon_id: int) -> StalePolicy:
    """Choose by the message in which ``remote`` came: gossip, or a fetch or push of anti-entropy."""
    if isinstance(origin, RumorOrigin):
        # Duplicate gossip has already been dropped, so some write in this entry is new. If there are several,
        # such as a value and a later change of its TTL (a touch), the new one may bring a deleted one along.
        is_single_write = isinstance(remote, LwwRegister) and remote.touch is None
        return StalePolicy.ACCEPT if is_single_write else StalePolicy.SKIP_AND_SYNC
    if origin.horizon_id != current_horizon_id:
        # The horizon has advanced since the message arrived, as it can while a large entry is fetched. The
        # sender may or may not be behind the new one.
        return StalePolicy.REJECT_AND_SYNC
    if not origin.is_sender_behind:
        return StalePolicy.ACCEPT
    return StalePolicy.PUSH_TOMBSTONES if isinstance(origin, FetchOrigin) else StalePolicy.REPORT_TO_SENDER
