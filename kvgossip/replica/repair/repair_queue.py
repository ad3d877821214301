"""Queues the outstanding work of an initiator and batches it into requests.

There are three kinds of work: ranges to compare, rows to fetch and rows to push. Ranges are compared depth
first, and comparison pauses while there is a backlog of repairs, so the queue stays short even if everything
differs. Pushes are deferred briefly so that they can share a message. A response to a transfer can reveal
further work, which ``FollowUp`` queues.

A range to transfer is given by inclusive bounds on the key hash, so ``(h, h)`` means the rows at the hash
``h``. That is one row unless keys collide. The ``local_keys`` of a request map each hash that it names to
this node's key there, if any.
"""

from collections import deque
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass
from itertools import islice

from kvgossip.config import Tuning
from kvgossip.errors import RemoteError
from kvgossip.model.encoding.entries import peek_timestamp
from kvgossip.model.gc.resurrection import ROW_DELETED, ROW_OUTDATED, ROW_REPLACED
from kvgossip.model.ids import Key, Kind, kind_of
from kvgossip.replica.flow_control.repair_batch import exchange_message_limits
from kvgossip.replica.repair.hash_ranges import (
    FULL_RANGE,
    HashRange,
    RangeView,
    pack_bounds,
    unpack_bounds,
    unpack_hashes,
)
from kvgossip.replica.repair.in_flight import NO_KEYS, KeysByHash
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Compare, Compared, Fetch, Fetched, Give, Given, InlineEntry, Offer

COMPARED_RANGES_MAX = 128
"""A request compares no more ranges than this, to bound the time that either side spends on it."""
FETCH_WEIGHT_MAX = 512
"""The most total weight in one ``Fetch``. A range's *weight* stands for the expected size of its rows.

A single hash weighs 1, a wider range 32, and a range queued by ``stream`` the whole budget.

Comparison pauses while the queued fetches weigh this much.
"""
FETCHED_RANGES_MAX = FETCH_WEIGHT_MAX
"""The most ranges in one ``Fetch``, since each weighs at least 1."""
_PUSH_BACKLOG_MAX = FETCH_WEIGHT_MAX
"""Comparison also pauses while this many pushes are queued."""
COMPARED_RANGE_BYTES = 256
FETCHED_HASH_BYTES = 384
"""The estimated response bytes per range or hash.

If congestion control allows only a small response, a request names only as many ranges or hashes as are
likely to fit in it. The rest would have to be requested again.
"""
_FULL_BATCH = 0
"""As the ``bytes_max`` of a request, lets the peer respond with as much as its settings allow."""
DEFERRED_PUSHES_MAX = 64
"""The most keys or ranges whose push is deferred until the comparisons finish."""

INITIAL_READ_COUNT = 4
"""The number of entries in the first read for a message, when their sizes are unknown.

Each further read doubles it, so little work is wasted if only a few entries fit.
"""
_PUSH_SCAN_ROWS = 256

type ReadRows = Callable[[Sequence[Key]], list[InlineEntry | Offer | None]]
"""Reads committed entries in their wire form. Raises ``CorruptRowError``."""
HashKey = Callable[[Key], int]
type DropEntry = Callable[[InlineEntry | Offer], bool]
"""Removes an entry that a peer reports as deleted. Returns False if a changed row may still hold it."""


@dataclass(frozen=True, slots=True)
class _FetchRange:
    """A range to fetch, resuming after the key ``after`` if its first rows have already arrived."""

    first: int
    last: int
    weight: int
    after: bytes = b""
    local_key: Key | None = None


class RepairQueue:
    def __init__(
        self, session: int, *, store: Store, load: ReadRows, view: RangeView, tuning: Tuning
    ) -> None:
        self._session = session
        self._view = view
        self._tuning = tuning
        self._to_compare: list[HashRange] = []
        self._to_fetch: deque[_FetchRange] = deque()
        self.pushes = PushQueue(session, store=store, load=load, tuning=tuning)
        self.uses_leaf_ranges = False
        self._has_just_pushed = False
        """Pushes and fetches take turns, so that both directions of the link are used."""

    def __len__(self) -> int:
        return len(self._to_compare) + len(self._to_fetch) + len(self.pushes)

    # -- queuing work

    def compare(self, ranges: list[HashRange]) -> None:
        self._to_compare += ranges

    def fetch(self, first: int, last: int, *, local_key: Key | None = None) -> None:
        """Queue a fetch of a range, or of a single hash at which this node stores ``local_key``."""
        self._to_fetch.append(_FetchRange(first, last, _weight(first, last), local_key=local_key))

    def stream(self, first: int, last: int) -> None:
        """Queue a fetch of a densely populated range, which gets a request of its own."""
        self._to_fetch.append(_FetchRange(first, last, FETCH_WEIGHT_MAX))

    def resume_fetch(
        self, remaining: list[tuple[int, int]], *, from_hash: int, after: bytes, local_keys: KeysByHash
    ) -> None:
        """Requeue the remainder of a truncated fetch, resuming its first range at the given position."""
        interrupted, *unstarted = remaining
        for first, last in reversed(unstarted):
            self._to_fetch.appendleft(
                _FetchRange(first, last, _weight(first, last), local_key=local_keys.get(first))
            )
        first, last = interrupted
        self._to_fetch.appendleft(
            _FetchRange(from_hash, last, _weight(first, last), after, local_keys.get(first))
        )

    def take_initial_ranges(self) -> list[HashRange]:
        """Remove the initial work, and return its ranges to compare. ``restart_at_root`` must follow."""
        ranges, self._to_compare = self._to_compare, []
        self.pushes.clear_ranges()
        return ranges

    def restart_at_root(self) -> None:
        """Replace the initial work, which a delta transfer or a journal comparison has made obsolete."""
        self._to_compare = [FULL_RANGE]
        self.pushes.clear_ranges()

    # -- requests

    def next_request(
        self, sequence: int, *, is_comparing: bool, message_bytes_max: int, may_push: bool, may_pull: bool
    ) -> tuple[Compare | Fetch | Give, KeysByHash] | None:
        """Return the next request and its local keys, or None if nothing can be sent now.

        ``message_bytes_max`` comes from congestion control. ``is_comparing`` means that an outstanding
        response may reveal more rows to push. ``may_push`` and ``may_pull`` say which directions the
        bandwidth limit allows. Raises ``CorruptRowError``.
        """
        is_turn_to_fetch, self._has_just_pushed = self._has_just_pushed, False
        if is_turn_to_fetch and may_pull and self._to_fetch:
            return self._build_fetch(sequence, message_bytes_max)
        if may_push and not self._should_defer_push(is_comparing):
            give = self.pushes.build_give(sequence, message_bytes_max)
            if give is not None:
                self._has_just_pushed = True
                return give, NO_KEYS
        if not may_pull:
            return None
        if self._to_compare and not self._has_backlog:
            return self._build_compare(sequence, message_bytes_max)
        if self._to_fetch:
            return self._build_fetch(sequence, message_bytes_max)
        return None

    @property
    def _has_backlog(self) -> bool:
        fetch_weight = sum(fetch.weight for fetch in self._to_fetch)
        return fetch_weight >= FETCH_WEIGHT_MAX or len(self.pushes) >= _PUSH_BACKLOG_MAX

    def _size_limit(self, message_bytes_max: int) -> int:
        return message_bytes_max if message_bytes_max < self._tuning.batch_bytes_max else _FULL_BATCH

    def _should_defer_push(self, is_comparing: bool) -> bool:
        """Return True while comparisons may still add rows to a small push.

        Pushing those rows separately would cost another request and response.
        """
        if len(self.pushes) >= DEFERRED_PUSHES_MAX:
            return False
        return is_comparing or bool(self._to_compare)

    def _build_compare(self, sequence: int, message_bytes_max: int) -> tuple[Compare, KeysByHash]:
        bytes_max = self._size_limit(message_bytes_max)
        count = _count_that_fits(bytes_max, item_bytes=COMPARED_RANGE_BYTES, at_most=COMPARED_RANGES_MAX)
        is_large = self.uses_leaf_ranges and len(self._to_compare) >= COMPARED_RANGES_MAX
        ranges = self._to_compare[-count:]
        del self._to_compare[-len(ranges) :]
        children, rows, listings = self._view.describe(ranges, is_large=is_large)
        local_keys = {row.hash: row.key for listing in listings for row in listing}
        return Compare(self._session, sequence, children, rows, bytes_max), local_keys

    def _build_fetch(self, sequence: int, message_bytes_max: int) -> tuple[Fetch, KeysByHash]:
        bytes_max = self._size_limit(message_bytes_max)
        weight_max = _count_that_fits(bytes_max, item_bytes=FETCHED_HASH_BYTES, at_most=FETCH_WEIGHT_MAX)
        head = self._to_fetch.popleft()
        batch = [head]
        weight = head.weight
        # Only the first range of a ``Fetch`` can resume after a key, so a resumed range ends the batch.
        while self._to_fetch and not self._to_fetch[0].after:
            weight += self._to_fetch[0].weight
            if weight > weight_max:
                break
            batch.append(self._to_fetch.popleft())
        ranges = pack_bounds([(fetch.first, fetch.last) for fetch in batch])
        local_keys = {fetch.first: fetch.local_key for fetch in batch if fetch.local_key is not None}
        return Fetch(self._session, sequence, ranges, head.after, bytes_max), local_keys


def _count_that_fits(bytes_max: int, *, item_bytes: int, at_most: int) -> int:
    if bytes_max == _FULL_BATCH:
        return at_most
    return min(bytes_max // item_bytes + 1, at_most)


def _weight(first: int, last: int) -> int:
    return 1 if first == last else FETCH_WEIGHT_MAX // 16


# -- pushes


@dataclass(slots=True)
class _PushRange:
    """A range to push, skipping the hashes in ``excluded`` and resuming after the key ``after``."""

    first: int
    last: int
    excluded: Container[int]
    after: Key | None = None


class PushQueue:
    """The keys and ranges that one session has yet to push.

    A range is scanned for its keys only when they are needed, so pushing the whole store to an empty peer
    takes one queue item and little memory. Entries are read last, when their ``Give`` is built. The peer
    responds only after it has fetched an offered entry, so a ``Give`` holds at most one offer.
    """

    def __init__(self, session: int, *, store: Store, load: ReadRows, tuning: Tuning) -> None:
        self._session = session
        self._store = store
        self._load = load
        self._tuning = tuning
        self.has_missed_row = False
        """True if a row was removed while it was queued."""
        self._ranges: deque[_PushRange] = deque()
        """Ranges that are expanded into ``_keys`` one scan at a time."""
        self._keys: deque[Key] = deque()
        self._newer_keys: deque[Key] = deque()
        """The keys from ``add_newer``, which the peer must check for hash collisions.

        A ``Give`` has no flag per entry, so it lists these keys first and says how many there are.
        """

    def __len__(self) -> int:
        return len(self._newer_keys) + len(self._keys) + len(self._ranges)

    def add_range(self, first: int, last: int, *, excluded: Container[int] = ()) -> None:
        self._ranges.append(_PushRange(first, last, excluded))

    def clear_ranges(self) -> None:
        self._ranges.clear()

    def add_keys(self, keys: list[Key]) -> None:
        self._keys.extend(keys)

    def add_newer(self, key: Key) -> None:
        """Queue a push of an entry whose timestamp is later than the peer's at the same hash.

        The two rows were compared by hash alone, so the peer checks that its row has the same key.
        """
        self._newer_keys.append(key)

    def build_give(self, sequence: int, bytes_max: int) -> Give | None:
        """Fill a push up to the batch limits or its first offer. Return None if no queued row exists."""
        entries: list[InlineEntry] = []
        offers: list[Offer] = []
        size = newer_count = 0
        rows_max = exchange_message_limits(self._tuning).rows_max
        read_count, is_full = INITIAL_READ_COUNT, False
        while not is_full:
            keys = self._next_key_queue()
            if not keys:
                break
            are_newer_keys = keys is self._newer_keys
            keys_to_read = list(islice(keys, min(read_count, rows_max - len(entries))))
            for item in self._load(keys_to_read):
                key = keys.popleft()
                if isinstance(item, InlineEntry):
                    entries.append(item)
                    size += len(key) + len(item.data)
                elif item is not None:
                    offers.append(item)
                else:
                    self.has_missed_row = True
                if are_newer_keys and item is not None:
                    newer_count += 1
                is_full = size >= bytes_max or len(entries) >= rows_max or bool(offers)
                if is_full:
                    break
            read_count *= 2
        if not entries and not offers:
            return None
        return Give(self._session, sequence, tuple(entries), tuple(offers), newer_count)

    def _next_key_queue(self) -> deque[Key]:
        """Return the key queue to drain next, newer keys first. It is empty if nothing is left to push."""
        if self._newer_keys:
            return self._newer_keys
        while self._ranges and not self._keys:
            push_range = self._ranges[0]
            rows = self._store.scan_positions(
                push_range.first, push_range.last, rows_max=_PUSH_SCAN_ROWS, after=push_range.after
            )
            self._keys += [key for key_hash, key in rows if key_hash not in push_range.excluded]
            if len(rows) < _PUSH_SCAN_ROWS:
                self._ranges.popleft()
            else:
                last_hash, last_key = rows[-1]
                push_range.first, push_range.after = last_hash, last_key
        return self._keys


# -- follow-up work


class FollowUp:
    """Queues the work that the response to a transfer reveals.

    That is the rest of a partial fetch, a row that has vanished or is stale, or a *hash collision*. To save
    bytes, listings omit the keys. If each node has one row at a hash, the two are assumed to be versions of
    one key, and only one of them is sent. Suppose that they are really key X here and key Y on the peer:

    * If X has the later timestamp, this node pushes X. The peer finds Y at the same hash and reports that in
      its response. ``fetch_colliding`` then fetches Y.
    * Otherwise the peer sends Y. ``push_colliding`` sees that X was expected at that hash, and pushes X.

    If the nodes have different numbers of rows at a hash, the comparison itself reveals the collision, and
    the node with fewer is sent all of the other's rows there (``merkle_diff.py``).
    """

    def __init__(self, repair_queue: RepairQueue, hash_key: HashKey, drop: DropEntry) -> None:
        self._repair_queue = repair_queue
        self._hash_key = hash_key
        self._drop = drop

    def push_colliding(self, response: Compared | Fetched, local_keys: KeysByHash) -> None:
        """Push the local rows at hashes where the peer returned a different key, since it may lack ours."""
        if not local_keys:
            return
        keys = [entry.key for entry in response.entries] + [offer.key for offer in response.offers]
        positions = [(self._hash_key(key), key) for key in keys]
        colliding = {
            key_hash for key_hash, key in positions if key_hash in local_keys and local_keys[key_hash] != key
        }
        for key_hash in sorted(colliding):
            self._repair_queue.pushes.add_range(key_hash, key_hash)

    def fetch_colliding(self, response: Given) -> None:
        """Fetch the peer's keys whose hashes collide with those of the entries that were pushed as newer.

        The peer looks for other keys among its committed rows, after the merge. Its report is therefore right
        despite concurrent updates, a rejected entry or a retransmitted push.
        """
        for key_hash in unpack_hashes(response.collisions):
            self._repair_queue.fetch(key_hash, key_hash)

    def fetch_remainder(self, request: Fetch, response: Fetched, local_keys: KeysByHash) -> None:
        """Queue what did not fit in a full response. Raises ``RemoteError`` if the peer's position is
        invalid.

        The response covers ``done_count`` ranges, and the next one up to ``next_hash`` and ``next_after``.
        """
        remaining = unpack_bounds(request.ranges)[response.done_count :]
        if not remaining:
            return
        first, last = remaining[0]
        if not first <= response.next_hash <= last:
            raise RemoteError("the response to a fetch ends outside the requested range")
        requested_from = (first, request.after)
        if response.done_count == 0 and (response.next_hash, response.next_after) <= requested_from:
            raise RemoteError("the response to a fetch does not continue from the requested position")
        self._repair_queue.resume_fetch(
            remaining, from_hash=response.next_hash, after=response.next_after, local_keys=local_keys
        )

    def push_vanished(self, request: Fetch, response: Fetched, local_keys: KeysByHash) -> None:
        """Push the local version of each requested row that the peer has garbage-collected in the meantime.

        The plan was to merge the peer's version, and to push the result back if it differs. With nothing to
        merge, the local version would never be pushed.
        """
        if not local_keys:
            return
        done = unpack_bounds(request.ranges)[: response.done_count]
        if request.after:  # an earlier response returned rows of the first range
            done = done[1:]
        keys = [entry.key for entry in response.entries] + [offer.key for offer in response.offers]
        received = {self._hash_key(key) for key in keys}
        # Only a range of a single hash has an entry in ``local_keys``, so its first bound identifies it.
        for key_hash, _ in done:
            if key_hash in local_keys and key_hash not in received:
                self._repair_queue.pushes.add_range(key_hash, key_hash)

    def drop_stale(self, give: Give, stale_decisions: bytes) -> bool:
        """Act on the pushed rows that the peer has identified as stale (``model/gc/resurrection.py``).

        A node that was restored from an old backup, for example, may push a key whose tombstone is already
        collected. ``stale_decisions`` has one byte per item of ``give``, or is empty if none is stale:

        * ``ROW_DELETED``: the key no longer exists.
        * ``ROW_REPLACED``: all or part of the pushed entry was deleted, and the peer has another entry.
        * ``ROW_OUTDATED``: the peer's entry replaces a pushed write, which may have been deleted.

        The peer has merged any live part of an entry, even an offered one, before it responds.

        Return True if a row has changed since it was pushed, and may therefore still hold a deleted write.
        """
        items: tuple[InlineEntry | Offer, ...] = (*give.entries, *give.offers)
        has_kept_row = False
        for item, decision in zip(items, stale_decisions, strict=False):
            must_drop = decision == ROW_DELETED or (
                decision == ROW_REPLACED and _should_drop_before_fetch(item)
            )
            if must_drop and not self._drop(item):
                has_kept_row = True
            if decision in (ROW_REPLACED, ROW_OUTDATED):
                key_hash = self._hash_key(item.key)
                self._repair_queue.fetch(key_hash, key_hash, local_key=item.key)
        return has_kept_row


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
    return peek_timestamp(item.key, item.data) != 0  # a counter has no LWW timestamp, which reads as 0
