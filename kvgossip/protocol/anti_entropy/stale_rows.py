"""Drops the local rows that an anti-entropy peer has identified as deleted long ago.

Suppose that this node was restored from an old backup. It pushes a key (in a ``Give``) that the cluster has
since deleted, and whose tombstone is already garbage-collected. The peer finds the write in its version
vector but not in its store, and concludes that the row is *stale*. Its response has one decision per pushed
entry (``model/gc/resurrection.py``), of which two need action here:

* ``ROW_DELETED``: the key no longer exists. This node drops its row.
* ``ROW_REPLACED``: all or part of the pushed entry was deleted, and the peer has another entry for the key.
  This node fetches that entry.

A small entry is pushed with its bytes, as an ``InlineEntry``. A large one is only named, by an ``Offer``, and
the peer downloads it. In both cases the peer has merged any live part of the entry before it responds.
"""

from collections.abc import Callable

from kvgossip.model.encoding.entries import peek_stamp
from kvgossip.model.gc.resurrection import ROW_DELETED, ROW_REPLACED
from kvgossip.model.ids import Kind, kind_of
from kvgossip.protocol.anti_entropy.hash_collisions import HashKey
from kvgossip.protocol.anti_entropy.repair_queue import RepairQueue
from kvgossip.wire.messages import (
    Give,
    InlineEntry,
    Offer,
)

DropEntry = Callable[[InlineEntry | Offer], None]
"""Removes an entry that a peer reports as deleted, unless the row has changed since."""


class StaleRowCleaner:
    """Applies the peer's decisions on behalf of the initiator of one exchange."""

    def __init__(self, drop: DropEntry, repair_queue: RepairQueue, hash_key: HashKey) -> None:
        self._drop = drop
        self._repair_queue = repair_queue
        self._hash_key = hash_key

    def apply_decisions(self, give: Give, stale_decisions: bytes) -> None:
        """``stale_decisions`` has one byte per item of ``give``, or is empty if none is stale."""
        items: tuple[InlineEntry | Offer, ...] = (*give.entries, *give.offers)
        for item, decision in zip(items, stale_decisions, strict=False):
            if decision == ROW_DELETED:
                self._drop(item)
            elif decision == ROW_REPLACED:
                self._replace(item)

    def _replace(self, item: InlineEntry | Offer) -> None:
        if _should_drop_before_fetch(item):
            self._drop(item)
        # Pull the peer's entry. A fetch takes an inclusive range of key hashes, here a range of one.
        key_hash = self._hash_key(item.key)
        self._repair_queue.fetch(key_hash, key_hash, local_key=item.key)


def _should_drop_before_fetch(item: InlineEntry | Offer) -> bool:
    """Return True if the stale row is, or could be, a last-write-wins (LWW) register.

    Such a register holds a single value, which could win the merge with the fetched entry by its timestamp.
    For other types, that merge removes the deleted part and keeps the rest.
    """
    if kind_of(item.key) is not Kind.KV:  # a ``KV`` key holds either an LWW register or a counter
        return False
    if isinstance(item, Offer):
        # The type is unknown without the bytes. Dropping a counter is unnecessary but safe, because the fetch
        # brings its live part back.
        return True
    return peek_stamp(item.key, item.data) != 0  # a counter has no LWW timestamp, which reads as 0
