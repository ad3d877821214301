"""Queues the outstanding work of an anti-entropy session and batches it into requests.

There are three kinds of work: ranges to compare (``Compare``), rows to pull (``Fetch``) and rows to push
(``Give``). Ranges are compared depth first, and comparison pauses while there is a backlog of repairs, so the
queue stays short even if everything differs. Pushes are deferred briefly so that they can share a message.

``merkle_diff.py`` fills the queue, and ``initiator.py`` drains it. A range is given by inclusive bounds on
the key hash, so ``first == last`` is a single hash. The rows to push have their own queue
(``push_queue.py``).
"""

from collections import deque
from dataclasses import dataclass

from kvgossip.config import Tuning
from kvgossip.model.ids import Key
from kvgossip.protocol.anti_entropy.hash_ranges import HashRange, pack_bounds
from kvgossip.protocol.anti_entropy.local_ranges import RangeView
from kvgossip.protocol.anti_entropy.pending_request import NO_KEYS, KeysByHash
from kvgossip.protocol.anti_entropy.push_queue import PushQueue, ReadRows
from kvgossip.store.interface import Store
from kvgossip.wire.messages import Compare, Fetch, Give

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


@dataclass(frozen=True, slots=True)
class _FetchRange:
    """A range to fetch, resuming after the key ``after`` if its first rows have already arrived.

    ``weight`` determines how many ranges share a request. If the range is a single hash, ``local_key`` is
    this node's key at that hash. If the peer returns another key, the two keys have colliding hashes.
    """

    first: int
    last: int
    weight: int
    after: bytes = b""
    local_key: Key | None = None


class RepairQueue:
    """The ranges and keys to compare, fetch and push. ``next_request`` decides the order."""

    def __init__(
        self, session: int, *, store: Store, load: ReadRows, view: RangeView, tuning: Tuning
    ) -> None:
        self._session = session
        self._view = view
        self._tuning = tuning
        self._to_compare: list[HashRange] = []
        """A stack, so ranges are compared depth first."""
        self._to_fetch: deque[_FetchRange] = deque()
        self.pushes = PushQueue(session, store=store, load=load, tuning=tuning)

    def __len__(self) -> int:
        """Return the number of queued ranges and keys."""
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

    # -- requests

    def next_request(
        self, sequence: int, *, is_comparing: bool, message_bytes_max: int, may_push: bool, may_pull: bool
    ) -> tuple[Compare | Fetch | Give, KeysByHash] | None:
        """Return the next request, or None if nothing can be sent now.

        The request comes with the local keys at its hashes, to detect hash collisions in the response.

        ``message_bytes_max`` comes from congestion control. ``is_comparing`` means that an outstanding
        response may reveal more rows to push. ``may_push`` and ``may_pull`` say which directions the
        bandwidth limit allows. Raises ``CorruptRowError``.
        """
        if may_push and len(self.pushes) > 0 and not self._should_defer_push(is_comparing):
            give = self.pushes.build_give(sequence, message_bytes_max)
            if give is not None:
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
        """Return the size limit to put in a request."""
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
        ranges = self._to_compare[-count:]
        del self._to_compare[-count:]
        # A range is described by its children's fingerprints or, if it is small, by a listing of its rows.
        fingerprints, encoded_listings, listings = self._view.describe(ranges)
        local_keys = {row.hash: row.key for listing in listings for row in listing}
        return Compare(self._session, sequence, fingerprints, encoded_listings, bytes_max), local_keys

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
    """Return how many items to request for a response of ``bytes_max``."""
    if bytes_max == _FULL_BATCH:
        return at_most
    return min(bytes_max // item_bytes + 1, at_most)


def _weight(first: int, last: int) -> int:
    """Return a range's share of ``FETCH_WEIGHT_MAX``: 1 for a single hash, more for a larger range."""
    return 1 if first == last else FETCH_WEIGHT_MAX // 16
