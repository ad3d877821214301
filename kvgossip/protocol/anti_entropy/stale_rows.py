"""Drops the local rows that an anti-entropy peer has identified as deleted long ago.

Suppose that this node was restored from an old backup. It pushes a key (in a ``Give``) that the cluster has
since deleted, and whose tombstone is already garbage-collected. The peer finds the write in its version
vector but not in its store, and concludes that the row is *stale*. Its response has one decision per pushed
entry (``model/gc/resurrection.py``), of which two need action here:

* ``ROW_DELETED``: the key no longer exists.
* ``ROW_REPLACED``: all or part of the pushed entry was deleted, and the peer has another entry for the key.

A pushed item is an ``InlineEntry``, which has the entry's bytes, or an ``Offer``, which only names a large
entry for the peer to fetch.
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
        # An LWW register holds a single value, so all of it is stale. Other types may be partly live, and the
        # merge with the peer's entry keeps that part.
        if _is_lww_register(item):
            self._drop(item)
        # Pull the peer's entry. A fetch takes an inclusive range of key hashes, here a range of one.
        key_hash = self._hash_key(item.key)
        self._repair_queue.fetch(key_hash, key_hash, local_key=item.key)


def _is_lww_register(item: InlineEntry | Offer) -> bool:
    """Return True for an LWW register. An offer has no bytes to inspect, so any ``kv`` offer counts as one.

    A large counter is thus dropped whole. The peer has merged its live part, which the fetch brings back.
    """
    # ``peek_stamp`` returns 0 for every entry other than a ``kv`` LWW register.
    is_register = isinstance(item, Offer) or bool(peek_stamp(item.key, item.data))
    return kind_of(item.key) is Kind.KV and is_register
