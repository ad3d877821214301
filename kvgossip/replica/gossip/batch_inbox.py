"""Remembers which batches this node has, and decides which of the announced ones it requests.

One rule keeps values from arriving twice, also after a partition: **a node requests only what it lacks, and
from one source at a time.**

* It has a batch if it knows the ID, or if its node clock covers the announced dots.
* While an origin's first rounds keep arriving, its later batches are probably on their way.
* It asks a second peer only after the first has had time to deliver.
* Anti-entropy is a source too. Delayed batches briefly wait for a repair, and a repair waits for requests.

Invariant: each table has at most ``REMEMBERED_MAX`` items. Forgetting one costs at most a duplicate.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import decode_clock
from kvgossip.model.ids import Address
from kvgossip.replica.flow_control.retransmission import SLOW_BYTES_PER_MS, STALL_MS_MAX
from kvgossip.replica.gossip.batch import ORIGIN_SHIFT
from kvgossip.replica.gossip.pushes import bytes_of
from kvgossip.replica.gossip.ring import SUCCESSOR_TIMEOUTS
from kvgossip.wire.messages import NO_ARC, RumorId, RumorPush

REMEMBERED_MAX = 8_192


@dataclass(slots=True)
class _BatchRequest:
    peer: Address
    sent_ms: int
    patience_ms: int
    """How long ``peer`` may take, after the request or after the last batch that it delivered on request."""


class _LatestPush(NamedTuple):
    batch_id: int
    next_by_ms: int


class BatchInbox:
    def __init__(
        self,
        tuning: Tuning,
        read_clock: Callable[[], NodeClock],
        waiting_since_ms: Callable[[int], int] = lambda now_ms: now_ms,
    ) -> None:
        """``read_clock`` returns the committed node clock.

        ``waiting_since_ms(now_ms)`` is the arrival of the oldest push that still waits for the disk, or now.
        """
        self._waiting_since_ms = waiting_since_ms
        self._tuning = tuning
        self._read_clock = read_clock
        self._stored: set[int] = set()
        self._stored_earlier: set[int] = set()
        self._committing_until_ms: dict[int, int] = {}
        """For each batch that has arrived, when to assume that its commit has failed, if it has ended."""
        self._deferred_until_ms: dict[int, int] = {}
        self._requests: dict[int, _BatchRequest] = {}
        self._delivered_ms: dict[Address, int] = {}
        """When each peer last delivered a requested batch."""
        self._latest_by_origin: dict[int, _LatestPush] = {}
        self._fetch_ms_max = (SUCCESSOR_TIMEOUTS + 1) * tuning.rumor_timeout_ms
        self._fetching_since_ms = -2 * self._fetch_ms_max

    def has(self, batch_id: int) -> bool:
        return batch_id in self._stored or batch_id in self._stored_earlier

    def has_writes_of(self, rumor: RumorId) -> bool:
        """Raises ``EncodingError``."""
        return self.has(rumor.id) or (
            bool(rumor.dots) and self._read_clock().includes(decode_clock(rumor.dots))
        )

    def is_fetching(self, now_ms: int) -> bool:
        """True while anti-entropy should wait for requested batches: for at most half of the time."""
        is_recent = now_ms < self._fetching_since_ms + self._fetch_ms_max
        current = (
            request for request in self._requests.values() if request.sent_ms >= self._fetching_since_ms
        )
        return is_recent and any(now_ms < self._overdue_ms(request) for request in current)

    def record_arrival(self, sender: Address, push: RumorPush, now_ms: int) -> None:
        """Even a duplicate shows that its sender is making progress."""
        tuning, batch_id, origin = self._tuning, push.sequence, push.sequence >> ORIGIN_SHIFT
        if not self.has(batch_id):
            _put(self._committing_until_ms, batch_id, now_ms + tuning.rumor_timeout_ms)
        if push.arc_end == NO_ARC or batch_id in self._requests:
            _put(self._delivered_ms, sender, now_ms)
        if push.arc_end != NO_ARC:
            gap_ms = max(tuning.rumor_interval_ms, push.wait_ms) + bytes_of(push.entries) // SLOW_BYTES_PER_MS
            _, next_by_ms = self._latest_by_origin.get(origin, (0, 0))
            next_by_ms = max(next_by_ms, now_ms + min(gap_ms, tuning.rumor_timeout_ms))
            _put(self._latest_by_origin, origin, _LatestPush(batch_id, next_by_ms))

    def record_stored(self, batch_id: int) -> bool:
        """Remember a batch. Return True if this node had requested it."""
        if len(self._stored) >= REMEMBERED_MAX:
            self._stored_earlier, self._stored = self._stored, set()
        self._stored.add(batch_id)
        self._committing_until_ms.pop(batch_id, None)
        return self._requests.pop(batch_id, None) is not None

    def try_request(self, sender: Address, rumor: RumorId, now_ms: int, *, is_repairing: bool) -> bool:
        """Return True if ``sender`` is to be asked for a batch that this node lacks."""
        if self._waiting_since_ms(now_ms) < self._committing_until_ms.get(rumor.id, 0):
            return False
        if is_repairing and rumor.dots and self._waits_for_repair(rumor.id, now_ms):
            return False
        earlier = self._requests.get(rumor.id)
        if earlier is None:
            if not rumor.is_offer and self._is_on_its_way(rumor.id, now_ms):
                return False
            patience_ms = 2 * self._tuning.rumor_interval_ms + rumor.size // SLOW_BYTES_PER_MS
        elif earlier.peer == sender:
            return True  # it can tell whether its push was lost
        elif now_ms < self._overdue_ms(earlier):
            return False
        else:
            patience_ms = 2 * earlier.patience_ms
        # The first peer gets at most one timeout, or the others' rumors would end before they are asked.
        limit_ms = self._tuning.rumor_timeout_ms if earlier is None else STALL_MS_MAX
        _put(self._requests, rumor.id, _BatchRequest(sender, now_ms, min(patience_ms, limit_ms)))
        if now_ms >= self._fetching_since_ms + 2 * self._fetch_ms_max:
            self._fetching_since_ms = now_ms
        return True

    def _waits_for_repair(self, batch_id: int, now_ms: int) -> bool:
        """A repair that lasts longer than a short heal must not hold up new writes."""
        if batch_id not in self._deferred_until_ms:
            _put(self._deferred_until_ms, batch_id, now_ms + self._tuning.rumor_timeout_ms // 2)
        return now_ms < self._deferred_until_ms[batch_id]

    def _overdue_ms(self, request: _BatchRequest) -> int:
        return max(request.sent_ms, self._delivered_ms.get(request.peer, 0)) + request.patience_ms

    def _is_on_its_way(self, batch_id: int, now_ms: int) -> bool:
        latest = self._latest_by_origin.get(batch_id >> ORIGIN_SHIFT)
        return latest is not None and batch_id > latest.batch_id and now_ms < latest.next_by_ms


def _put[K, V](table: dict[K, V], key: K, value: V) -> None:
    """A table fills up only with items about lost batches and departed nodes, and then starts anew."""
    if len(table) >= REMEMBERED_MAX:
        table.clear()
    table[key] = value
