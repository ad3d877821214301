"""A *journal comparison* finds recently changed rows in memory, without descending the Merkle tree.

Descending reads a leaf's worth of rows for each difference. After a partition, however, the two trees were
equal a moment ago, and each one's journal (``store/merkle_journal.py``) has the changes since then:

1. For each differing child of the root, a ``Compare`` has the initiator's last few sums.
2. The responder looks for one of them in its whole journal, and returns that sum and its own later changes.
3. The initiator fetches the rows that only the responder has changed, and pushes those that only it has
   changed. A row that both have changed differently is listed, so that only the newer version travels.
4. The Merkle comparison starts again at the root, and normally finds nothing.

A child has no common sum if the initiator has sent too few, or if a journal has overflowed or was lost in a
restart. To tell these cases apart cheaply, the initiator sends all its sums for a *sample* of such children.
If those match, the others get a second attempt of twice the depth that the sample needed.

Invariant: like a delta transfer, a journal comparison proves nothing. Truncated sums can collide, a journal
can have gaps, and after tombstone GC a later row need not be newer. Only step 4 justifies adopting a clock.
"""

import struct
from collections.abc import Iterable
from enum import Enum, auto

from kvgossip.errors import RemoteError
from kvgossip.replica.repair.hash_ranges import (
    FIRST_LEVEL_BITS,
    SINGLE_HASH_BITS,
    HashRange,
    checked_range,
    pack_ranges,
    unpack_ranges,
)
from kvgossip.replica.repair.repair_queue import RepairQueue
from kvgossip.store.interface import Store
from kvgossip.store.merkle_journal import JOURNAL_DEPTH
from kvgossip.store.merkle_tree import MerkleTree
from kvgossip.wire.messages import Compare, Compared, RangeChanges, RangeSums

FIRST_DEPTH = 16
"""The first attempt reaches back this many changes, which takes about the bytes of a child's fingerprints."""
CHILDREN_MAX = 64
"""The most children in one request."""
SUMS_MAX = CHILDREN_MAX * (FIRST_DEPTH + 1)
"""The most sums in one request. It bounds the rows that the initiator looks up for one response."""
SAMPLE_SIZE = SUMS_MAX // (JOURNAL_DEPTH + 1)
"""As many whole journals as fit in one request."""
CHANGES_BYTES_MAX = 48 << 10
"""The most bytes of changes in one response, apart from the last child's."""

_SUM = struct.Struct(">I")
_CHANGE = struct.Struct(">QI")


def is_worth_comparing(*, differing_children: int, row_count: int, rows_min: int, is_lan: bool) -> bool:
    """Return False if descending is as fast, because few children differ or the store is small.

    On other links than a LAN, round trips matter more than reads, and listings need fewer of them if much of
    a small store differs. ``rows_min`` is 4,096 except in the simulator, whose stores are small.
    """
    return differing_children > rows_min // 256 and row_count > (2 if is_lan else 8) * rows_min


class _JournalAttempt(Enum):
    FIRST = auto()
    SAMPLE = auto()
    SECOND = auto()


class JournalDiff:
    """The initiator's side of steps 1 and 3."""

    def __init__(
        self, session: int, children: Iterable[HashRange], *, store: Store, repair_queue: RepairQueue
    ) -> None:
        self._session = session
        self._store = store
        self._repair_queue = repair_queue
        self._attempt = _JournalAttempt.FIRST
        self._depth = FIRST_DEPTH
        self._waiting = [child.prefix for child in children]
        """The children that this attempt has yet to request."""
        self._unmatched: list[int] = []
        """The children for which the first attempt has failed, and that have older sums to try."""
        self._unanswered_count = 0
        self._depth_needed = 0
        """The most local changes since a common sum."""

    @property
    def has_requests(self) -> bool:
        return bool(self._waiting)

    def next_request(self, sequence: int, bytes_max: int) -> Compare:
        """Call this only if ``has_requests``. ``bytes_max`` limits the request and its response."""
        sums_max = min(bytes_max // _SUM.size, SUMS_MAX)
        count = max(sums_max // (self._depth + 1), 1)
        children, self._waiting = self._waiting[:count], self._waiting[count:]
        tree = self._store.tree
        sums = tuple(RangeSums(child, _pack_sums(tree.recent_sums(child, self._depth))) for child in children)
        self._unanswered_count += 1
        return Compare(self._session, sequence, (), (), bytes_max, sums)

    def handle_compared(self, request: Compare, response: Compared) -> None:
        """Queue the repairs that a response reveals. Raises ``RemoteError`` or ``CorruptRowError``."""
        requested = [each.prefix for each in request.sums]
        matched = [each.prefix for each in response.changes]
        deferred = [each.prefix for each in unpack_ranges(response.undescribed)]
        is_subset = len(matched + deferred) == len(set(matched + deferred).intersection(requested))
        if not is_subset or len(deferred) == len(requested):
            raise RemoteError("the response to a journal comparison does not fit its request")
        self._queue_repairs(response.changes)
        self._waiting += deferred
        if self._attempt is _JournalAttempt.FIRST:
            self._unmatched += filter(self._has_older_sums, sorted({*requested} - {*matched, *deferred}))
        self._unanswered_count -= 1
        if not self._unanswered_count and not self._waiting:
            self._begin_next_attempt()

    def _queue_repairs(self, changes: Iterable[RangeChanges]) -> None:
        changed_here: list[int] = []
        for each in changes:
            if len(each.added) > JOURNAL_DEPTH * _CHANGE.size:
                raise RemoteError(f"more than {JOURNAL_DEPTH} changes in the journal of one range")
            local = self._store.tree.changes_since(each.prefix, (each.base,))
            if local is None:  # local writes have displaced that sum in the meantime
                continue
            self._depth_needed = max(self._depth_needed, local.change_count)
            for key_hash, remote_added in _CHANGE.iter_unpack(each.added):
                local_added = local.added.pop(key_hash, None)
                if local_added is None:
                    self._repair_queue.fetch(key_hash, key_hash)
                elif local_added != remote_added:
                    self._repair_queue.compare([HashRange(key_hash, SINGLE_HASH_BITS)])
            changed_here += local.added
        found = self._store.scan_ranges([(each, each) for each in sorted(changed_here)], rows_max=1)
        self._repair_queue.pushes.add_keys([row.key for rows in found for row in rows])

    def _has_older_sums(self, child: int) -> bool:
        return len(self._store.tree.recent_sums(child, FIRST_DEPTH + 1)) > FIRST_DEPTH + 1

    def _begin_next_attempt(self) -> None:
        if self._attempt is _JournalAttempt.FIRST:
            self._attempt, self._depth, self._depth_needed = _JournalAttempt.SAMPLE, JOURNAL_DEPTH, 0
            self._waiting, self._unmatched = self._unmatched[:SAMPLE_SIZE], self._unmatched[SAMPLE_SIZE:]
        elif self._depth_needed:
            self._attempt = _JournalAttempt.SECOND
            self._depth = min(2 * max(self._depth_needed, FIRST_DEPTH), JOURNAL_DEPTH)
            self._waiting, self._unmatched = self._unmatched, []


def describe_changes(tree: MerkleTree, request: Compare) -> Compared:
    """Respond in step 2. Raises ``RemoteError`` if the request exceeds a limit or names no child."""
    sum_count = sum(len(each.sums) for each in request.sums) // _SUM.size
    if len(request.sums) > CHILDREN_MAX or sum_count > SUMS_MAX:
        raise RemoteError(f"more than {CHILDREN_MAX} journals or {SUMS_MAX} sums to compare")
    bytes_left = min(request.bytes_max or CHANGES_BYTES_MAX, CHANGES_BYTES_MAX)
    changes, deferred = [], []
    for each in request.sums:
        child = checked_range(each.prefix, FIRST_LEVEL_BITS)
        if bytes_left <= 0:
            deferred.append(child)
        elif found := tree.changes_since(child.prefix, {total for (total,) in _SUM.iter_unpack(each.sums)}):
            added = b"".join([_CHANGE.pack(*change) for change in sorted(found.added.items())])
            changes.append(RangeChanges(child.prefix, found.base, added))
            bytes_left -= len(added)
    undescribed = pack_ranges(deferred)
    return Compared(request.session, request.sequence, (), (), (), (), b"", undescribed, 0, tuple(changes))


def _pack_sums(sums: list[int]) -> bytes:
    return struct.pack(f">{len(sums)}I", *sums)
