"""Completes a Redis SET when the hash or set that it replaced arrives later.

A Redis hash is stored as a map, and a Redis string as a ``Kind.KV`` key, so both can exist under one name.
Suppose that node a runs ``HSET k f v`` during a partition, and node b then runs ``SET k text EX 60``. Node b
cannot delete a field that it has not seen, so the hash would be hidden for a minute and then reappear.
Node b therefore remembers its SET, and removes each element with an earlier timestamp when it arrives.
RENAME and COPY replace their target in the same way.

The stored rows cannot decide this. Over HTTP, a key and a map with the same name are unrelated, and a row
does not record which protocol wrote it. The node keeps a bounded log of its SETs instead
(``replica/replacement_log.py``). Once a SET has dropped out of that log, the elements are kept.

SET NX, INCR and APPEND replace nothing: they would have failed if their node had known of the hash. Nor does
a SET replace elements that were written after it. Those are acknowledged writes, so they are only hidden.
"""

from collections.abc import Callable, Iterable
from functools import partial

from kvgossip.model.causality.hlc import Timestamp, timestamp_ms
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.database_names import string_key_of
from kvgossip.model.ids import COLLECTIONS, Key, collection_of, is_element
from kvgossip.replica.replacement_log import ReplacementLog
from kvgossip.replica.replica import Replica
from kvgossip.replica.writes.operations import Write
from kvgossip.replica.writes.pending_batch import StagedRow
from kvgossip.replica.writes.transaction import Transaction
from kvgossip.runtime.clock import read_now
from kvgossip.runtime.writes.write_batcher import Reply, TransactionBody
from kvgossip.store.interface import RowChange, Store


class ReplacedCollections:
    """Call ``load`` before the first commit."""

    def __init__(
        self,
        replica: Replica,
        store: Store,
        transact: Callable[[TransactionBody, Reply], None],
        *,
        drift_ms_max: int,
    ) -> None:
        self._replica = replica
        self._store = store
        self._transact = transact
        self._drift_ms_max = drift_ms_max
        self.log: ReplacementLog

    def load(self) -> None:
        """Read the log from the store, at startup and again after a snapshot transfer."""
        self.log = ReplacementLog(self._store)

    def handle_committed(self, changes: Iterable[RowChange]) -> None:
        """Queue the removal of the elements that arrived for a hash or set which a SET has replaced."""
        for element in self.find_replaced(changes):
            self._transact(partial(self.remove, element), lambda _result: None)

    def find_replaced(self, changes: Iterable[RowChange]) -> list[Key]:
        """Return the committed elements that are older than a SET of their collection's name."""
        if self.log.is_empty:
            return []
        replaced = []
        for row in changes:
            # A key's first byte is its kind. Only a ``StagedRow`` carries the decoded entry.
            if row.key[0] in COLLECTIONS and is_element(row.key) and isinstance(row, StagedRow):
                is_from_peer = row.source is not None
                set_at = self.log.find(_string_key(row.key)) if is_from_peer else None
                if set_at is not None and _is_older_value(row.entry, set_at):
                    replaced.append(row.key)
        return replaced

    def remove(self, element: Key, transaction: Transaction) -> None:
        """Remove an element from ``find_replaced``, unless it has been rewritten since.

        Suppose that this node runs ``SET k`` and ``DEL k``, and a peer whose clock is an hour slow then runs
        ``HSET k``. The new field looks older than the SET, and removing it would lose an acknowledged write.
        Once the string is deleted, all elements are therefore kept if some member's clock is that far behind.
        """
        key = _string_key(element)
        set_at, string = self.log.find(key), transaction.rows.get(key)
        if set_at is None or string is None:
            return
        if string.is_tombstone and self._is_any_clock_far_behind(set_at):
            return
        is_set_stored = string.last_timestamp >= set_at  # its commit may have failed
        if is_set_stored and _is_older_value(transaction.rows.get(element), set_at):
            transaction.write([Write(element, None)])

    def _is_any_clock_far_behind(self, timestamp: Timestamp) -> bool:
        """Return True if a member may ignore ``timestamp`` as too far ahead, and date later writes before it.

        A node's HLC follows a peer's timestamp only if that is at most ``drift_ms_max`` ahead of its wall
        clock. A slower member could thus write a new element that looks older than the SET.
        """
        now = read_now()
        replicas = [status.member.replica for status in self._replica.members(now)]
        lowest_offset_ms = min(
            self._replica.wall_clock.offsets.offset_ms(replica) or 0 for replica in replicas
        )
        slowest_clock_ms = now.wall_ms + lowest_offset_ms
        # The timestamp can be ahead of this node's wall clock, so compare with the later of the two.
        local_ms = max(timestamp_ms(timestamp), now.wall_ms)
        return local_ms > slowest_clock_ms + self._drift_ms_max


def _is_older_value(entry: Entry | None, timestamp: Timestamp) -> bool:
    return entry is not None and not entry.is_tombstone and entry.last_timestamp < timestamp


def _string_key(element: Key) -> Key:
    return string_key_of(collection_of(element))
