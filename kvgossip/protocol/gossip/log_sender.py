"""Sends the entries of the replication log, and retransmits lost ones, much as TCP does.

``LogBuffer`` stores the entries, and each peer has a ``LogCursor`` with three positions in it::

    ... skipped ... | acknowledged | in flight | unsent ...
                  start          acked        sent

The sequence number of a push is the position after its last entry. If a push is lost, the cursor is
*rewound*, and everything from ``acked`` on is sent again (go-back-N). Those entries are the peer's *backlog*,
and the peer keeps up while they are within its allowance.

All peers share one send timer. When it fires, a *round* sends every peer the entries that are waiting for it.
Three delays let writes share a push:

* A round starts ``rumor_coalesce_ms`` (2 ms by default) after a write.
* If writes are frequent and peers respond slowly, ``LogPacer`` pauses between rounds.
* While a push is in flight, entries that do not fill another one wait until ``PARTIAL_BATCH_DELAY_MS`` after
  it was sent, much as in Nagle's algorithm.

Every push carries the latest confirmation, with a fingerprint of the live members. If no push follows soon
after the acknowledgments, an empty one is sent. ``deferred_rumors.py`` is the receiving side.
"""

from collections import deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from statistics import median_low
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key, ReplicaId
from kvgossip.protocol.flow_control.allowance import Allowance
from kvgossip.protocol.flow_control.congestion_window import CongestionWindow
from kvgossip.protocol.flow_control.repair_batch import HIGH_LATENCY_BATCHES_MAX
from kvgossip.protocol.flow_control.retransmission import PushTimer
from kvgossip.protocol.gossip.log_replay import LOG_BYTES_MAX, WINDOW_BYTES_MAX, LogReplay, bytes_of
from kvgossip.protocol.gossip.pushes import (
    NO_ACK_SEQUENCE,
    PUSHES_MAX,
    SUPERSEDED_DOT_BYTES,
    TIMEOUTS_MAX,
    encode_superseded,
)
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import (
    NOT_ALL_REACHABLE,
    DeliveryConfirmation,
    InlineEntry,
    RumorAnswer,
    RumorPush,
)

PARTIAL_BATCH_DELAY_MS = 20
"""Keeps a steady stream of writes from filling a peer's window with tiny pushes."""
PROBE_INTERVAL_MS = 200
PROBES_MAX = 30
"""After a timeout, stalled peers are probed this many times, so that all writers notice a heal together."""
WAIT_ROUND_TRIPS = 4
"""Peers are asked to wait for a delivery confirmation for this many round trips to the slowest peer."""
CONFIRM_DELAY_DIVISOR = 5
"""A confirmation waits ``rumor_interval_ms`` divided by this for a push to piggyback on."""


class LogSender:
    def __init__(self, tuning: Tuning, outbox: Outbox, buffer: "LogBuffer", pacer: "LogPacer") -> None:
        self._tuning = tuning
        self._outbox = outbox
        self._buffer = buffer
        self._pacer = pacer
        self._cursors: Collection[LogCursor] = ()
        self._members_fingerprint = NOT_ALL_REACHABLE
        self.acked_by_all = buffer.end
        """All live peers have acknowledged the log up to this position."""
        self.confirm_at_ms: int | None = None
        """When to send the latest confirmation to the peers that no push has carried it to."""
        self.send_at_ms: int | None = None
        """When the next round is due, or None if none is scheduled."""
        self.sent_count = 0
        """The number of entries sent, summed over all peers and including retransmissions."""
        self.probe_at_ms: int | None = None
        self._probes_left = 0

    def set_peers(self, cursors: "Collection[LogCursor]", members_fingerprint: int) -> None:
        self._cursors = cursors
        self._members_fingerprint = members_fingerprint

    def schedule_send(self, at_ms: int) -> None:
        if self.send_at_ms is None or at_ms < self.send_at_ms:
            self.send_at_ms = at_ms

    def schedule_round(self, now_ms: int) -> None:
        """Schedule a push to every peer, after the coalescing delay and the pacer's pause."""
        self.schedule_send(max(now_ms + self._tuning.rumor_coalesce_ms, self._pacer.pause_ends_ms))

    def handle_timer(self, now_ms: int) -> None:
        if self.probe_at_ms is not None and self.probe_at_ms <= now_ms:
            self.probe_stalled(now_ms)
        if self.send_at_ms is not None and self.send_at_ms <= now_ms:
            self.send_at_ms = None
            self._pacer.record_round([cursor.round_trip_ms for cursor in self._cursors], now_ms)
            for cursor in self._cursors:
                self.send(cursor, now_ms)
        if self.confirm_at_ms is not None and self.confirm_at_ms <= now_ms:
            self.confirm_at_ms = None
            # The pushes of a paused round will carry the confirmation, which then needs no other message.
            is_round_paused = self.send_at_ms == self._pacer.pause_ends_ms
            if not is_round_paused:
                self._send_confirmations()

    def send(self, cursor: "LogCursor", now_ms: int) -> None:
        cursor.track_burst(self._buffer.end, self._tuning, now_ms)
        while cursor.sent < self._buffer.end and cursor.has_capacity and not cursor.is_unresponsive:
            in_flight = cursor.pushes
            if in_flight and not self._buffer.has_full_batch(cursor.sent):
                ready_ms = in_flight[-1].sent_ms + PARTIAL_BATCH_DELAY_MS
            else:
                ready_ms = cursor.retry_at_ms  # in the past, unless a rewind has postponed sending
            if now_ms < ready_ms:
                self.schedule_send(ready_ms)
                return
            self._push_next_batch(cursor, now_ms)

    def time_out(self, cursor: "LogCursor", now_ms: int) -> None:
        """Send a probe if the pushes may still be queued on a busy link, and otherwise retransmit them."""
        self._keep_probing(cursor, now_ms)
        may_still_be_queued = cursor.timer.extend(now_ms)
        if may_still_be_queued:
            self.probe(cursor)
        else:
            self.rewind(cursor, now_ms)

    def probe(self, cursor: "LogCursor") -> None:
        if cursor.pushes:
            cursor.probed_up_to = cursor.sent  # the probe says nothing about pushes that are sent after it
        self._outbox.send(cursor.peer.address, RumorPush(cursor.sent, entries=(), offers=()))

    def rewind(self, cursor: "LogCursor", retry_at_ms: int) -> None:
        """Retransmit a small backlog once. Leave any other to a replay, which the peer's next frame starts.

        The peer would gossip retransmitted entries, and anti-entropy would not wait for them.
        """
        cursor.rewind(retry_at_ms)
        if cursor.is_unresponsive or self._has_large_backlog(cursor):
            cursor.timeouts = TIMEOUTS_MAX
            self._keep_probing(cursor, retry_at_ms)
            self.probe(cursor)
        else:
            self.schedule_send(retry_at_ms)

    def probe_stalled(self, now_ms: int) -> None:
        stalled = [cursor for cursor in self._cursors if cursor.is_stalled(now_ms)]
        for cursor in stalled:
            self.probe(cursor)
        self._probes_left -= 1
        self.probe_at_ms = now_ms + PROBE_INTERVAL_MS if stalled and self._probes_left > 0 else None

    def _keep_probing(self, cursor: "LogCursor", now_ms: int) -> None:
        if self._has_large_backlog(cursor):
            self._probes_left = PROBES_MAX
            if self.probe_at_ms is None:
                self.probe_at_ms = now_ms + PROBE_INTERVAL_MS

    def _has_large_backlog(self, cursor: "LogCursor") -> bool:
        return self._buffer.end - cursor.acked > self._tuning.hot_after_exchange_max

    def _push_next_batch(self, cursor: "LogCursor", now_ms: int) -> None:
        entries, superseded = self._buffer.batch_at(cursor.sent)
        cursor.record_sent(entries, now_ms)
        self.sent_count += len(entries)
        confirmation = self._build_confirmation()
        cursor.confirmation_sent_up_to = confirmation.acked_to
        push = RumorPush(
            sequence=cursor.sent,
            entries=entries,
            offers=(),  # the log holds only inline entries
            superseded=encode_superseded(superseded),
            confirmation=confirmation,
        )
        self._outbox.send(cursor.peer.address, push)

    # -- confirmations

    def update_confirmation(self, now_ms: int) -> None:
        """Recompute ``acked_by_all``, and schedule a confirmation if it has advanced."""
        acked_by_all = min((cursor.acked for cursor in self._cursors), default=self._buffer.end)
        # A single peer has no other node to gossip to, so it needs no confirmation.
        if acked_by_all > self.acked_by_all and self.confirm_at_ms is None and len(self._cursors) > 1:
            self.confirm_at_ms = now_ms + self._tuning.rumor_interval_ms // CONFIRM_DELAY_DIVISOR
        self.acked_by_all = acked_by_all

    def _build_confirmation(self) -> DeliveryConfirmation:
        """Return the range of positions that every live peer has acknowledged.

        It begins at the highest ``start``, because that peer may lack earlier entries. While pushes to some
        peer are being lost, nothing is confirmed, and ``NOT_ALL_REACHABLE`` makes the receivers gossip.
        """
        cursors = self._cursors
        if any(cursor.timeouts for cursor in cursors):
            return DeliveryConfirmation(NOT_ALL_REACHABLE, acked_from=0, acked_to=0)
        wait_ms = WAIT_ROUND_TRIPS * max(cursor.round_trip_ms for cursor in cursors)
        return DeliveryConfirmation(
            self._members_fingerprint, max(cursor.start for cursor in cursors), self.acked_by_all, wait_ms
        )

    def _send_confirmations(self) -> None:
        if len(self._cursors) < 2:  # a single peer has no other node to gossip to
            return
        confirmation = self._build_confirmation()
        for cursor in self._cursors:
            # Send only a range that is nonempty and new to the peer.
            if confirmation.acked_to > max(confirmation.acked_from, cursor.confirmation_sent_up_to):
                cursor.confirmation_sent_up_to = confirmation.acked_to
                push = RumorPush(NO_ACK_SEQUENCE, entries=(), offers=(), confirmation=confirmation)
                self._outbox.send(cursor.peer.address, push)


# -- one peer's progress


SLOW_LINK_MS = 500
"""A link is slow if acknowledgments take this long, whatever its base latency."""
BURST_MS_MAX = 60_000
"""A burst of writes postpones anti-entropy with a slow peer for at most this long."""


class LogPeer(NamedTuple):
    address: Address
    replica: ReplicaId
    supports_wait_hint: bool = False
    """True if the peer's release can be asked to postpone anti-entropy during a replay."""


@dataclass(slots=True)
class _Push:
    """A push that is unacknowledged, or that follows an unacknowledged one."""

    sequence: int
    count: int
    size: int
    sent_ms: int
    bytes_in_flight: int
    """The size of this push and of those that were in flight ahead of it."""
    is_acked: bool = False


@dataclass(slots=True)
class LogCursor:
    """One peer's positions in the log, and its pushes in flight.

    A *burst* begins when the peer has more unacknowledged entries than fit in one push, and ends when only a
    few remain. While a burst crosses a slow link, anti-entropy waits, because it would send the same entries.
    """

    peer: LogPeer
    replay: LogReplay
    timer: PushTimer
    start: int
    """The position at which the peer joined, returned or skipped ahead. It may lack earlier entries."""
    acked: int
    """The position after the last entry that the peer has acknowledged without a gap."""
    sent: int
    confirmation_sent_up_to: int = 0
    """The end of the last confirmed range that the peer was sent."""
    pushes: deque[_Push] = field(default_factory=deque)
    window: CongestionWindow = field(default_factory=lambda: CongestionWindow(WINDOW_BYTES_MAX))
    probed_up_to: int | None = None
    """The value of ``sent`` at the last probe, or None after a rewind."""
    round_trip_ms: int = 0
    """The smoothed acknowledgment delay. It rises immediately and decays gradually."""
    unacked_since_ms: int | None = None
    """When the oldest push that has had no acknowledgment was sent, even if it was given up as lost."""
    allowance: Allowance = field(default_factory=Allowance)
    timeouts: int = 0
    """How many times in a row the pushes to this peer were given up as lost."""
    burst_started_ms: int | None = None
    retry_at_ms: int = 0
    """No push is sent before this time."""

    @property
    def is_unresponsive(self) -> bool:
        return self.timeouts >= TIMEOUTS_MAX

    @property
    def bytes_in_flight(self) -> int:
        return sum(push.size for push in self.pushes)

    @property
    def has_capacity(self) -> bool:
        """True if the peer may be sent another push.

        Only a high-latency link may exceed ``PUSHES_MAX``, within its congestion window. It has the same
        limit as a replay, because each push holds up to one batch.
        """
        if len(self.pushes) < PUSHES_MAX:
            return True
        is_open = self.window.is_high_latency and len(self.pushes) < HIGH_LATENCY_BATCHES_MAX
        return is_open and self.bytes_in_flight < self.window.size

    def is_stalled(self, now_ms: int) -> bool:
        """True if pushes were lost, or the oldest has waited much longer than acknowledgments usually do."""
        if self.timeouts:
            return True
        return bool(self.pushes) and now_ms - self.pushes[0].sent_ms > SLOW_LINK_MS + 2 * self.round_trip_ms

    def delay_ms(self, now_ms: int) -> int:
        """Return how long the peer takes to acknowledge: its round trip, or the current wait if longer."""
        waited_ms = 0 if self.unacked_since_ms is None else now_ms - self.unacked_since_ms
        return max(self.round_trip_ms, waited_ms)

    def find_unacked_push(self, ack: RumorAnswer) -> _Push | None:
        for push in self.pushes:
            if push.sequence == ack.sequence and push.count == len(ack.was_new) and not push.is_acked:
                return push
        return None

    def is_loss_proven_by(self, ack: RumorAnswer) -> bool:
        """True if ``ack`` answers a probe, although earlier pushes are unacknowledged.

        A probe's sequence number is the value of ``sent`` when it left. The pushes before that position, or
        their acknowledgments, were lost.
        """
        is_for_empty_push = len(ack.was_new) == 0
        if not is_for_empty_push or self.probed_up_to is None:
            return False
        return self.acked < ack.sequence <= self.probed_up_to

    def skip_to(self, position: int) -> None:
        """Move past entries that the peer has not acknowledged."""
        self.start = self.acked = self.sent = position

    def record_sent(self, entries: Sequence[InlineEntry], now_ms: int) -> None:
        self.sent += len(entries)
        if not self.pushes:
            self.timer.restart(now_ms)
        if self.unacked_since_ms is None:
            self.unacked_since_ms = now_ms
        size = bytes_of(entries)
        self.pushes.append(_Push(self.sent, len(entries), size, now_ms, self.bytes_in_flight + size))

    def record_acked(self, push: _Push, now_ms: int) -> None:
        """Measure the round trip of ``push``, and advance ``acked`` up to the first unacknowledged push."""
        push.is_acked = True
        delay_ms = now_ms - push.sent_ms
        self.window.handle_response(
            push.size, delay_ms=delay_ms, in_flight=self.bytes_in_flight, now_ms=now_ms
        )
        self.round_trip_ms = max(delay_ms, self.round_trip_ms * 7 // 8)
        self.allowance.record_delivery(push.bytes_in_flight, delay_ms=delay_ms, now_ms=now_ms)
        pushes = self.pushes
        while pushes and pushes[0].is_acked:
            self.acked = pushes.popleft().sequence
            self.timeouts = 0
            self.timer.restart(now_ms)
        self.unacked_since_ms = pushes[0].sent_ms if pushes else None

    def rewind(self, retry_at_ms: int) -> None:
        """Resend from ``acked``. ``TIMEOUTS_MAX`` rewinds in a row mark the peer as unresponsive."""
        self.pushes.clear()
        self.sent = self.acked
        self.probed_up_to = None
        self.retry_at_ms = retry_at_ms
        self.timeouts += 1

    def track_burst(self, log_end: int, tuning: Tuning, now_ms: int) -> None:
        unacked_count = log_end - self.acked
        # Bursts have no setting of their own for "a few entries", so this borrows that of anti-entropy.
        caught_up_count = tuning.hot_after_exchange_max
        if unacked_count <= caught_up_count:
            self.burst_started_ms = None
        elif self.burst_started_ms is None and unacked_count > tuning.batch_rows_max:
            self.burst_started_ms = now_ms

    def is_in_slow_burst(self, now_ms: int) -> bool:
        """True while anti-entropy should wait: a recent burst is crossing a slow link without loss."""
        if self.burst_started_ms is None or self.timeouts or not self.pushes:
            return False
        # Before the first acknowledgment, the latency is neither low nor high, and the link counts as slow.
        is_slow = not self.window.is_low_latency or self.round_trip_ms >= SLOW_LINK_MS
        is_recent = now_ms < self.burst_started_ms + BURST_MS_MAX
        return is_slow and is_recent

    def check_invariants(self) -> None:
        assert self.acked + sum(push.count for push in self.pushes) == self.sent
        assert len(self.pushes) <= HIGH_LATENCY_BATCHES_MAX
        self.replay.check_invariants()


# -- the entries


COALESCED_BYTES_MAX = 256 << 10
"""Writes wait to share a push until they reach this size, at which the cost per message is negligible."""


class LogBuffer:
    """The entries from position ``first`` up to ``end``. Dropping older entries changes no position.

    The log takes the place of rumors in a small cluster, so their limit, ``rumors_hot_max``, applies to it.
    """

    def __init__(self, tuning: Tuning, first_position: int) -> None:
        self._tuning = tuning
        self.first = self.end = first_position
        self._entries: list[InlineEntry] = []
        self._superseded: dict[int, tuple[Dot, ...]] = {}
        """By position, the dots that an entry has superseded within its own commit. Few entries have any.

        If one commit writes a key twice, only the second write is logged.
        """
        self._byte_offsets = [0]
        """For each position from ``first`` to ``end``, the total size of the entries logged before it."""
        self._latest_positions: dict[Key, int] = {}
        """Where each key was last logged, before ``_indexed_end``. Built on demand, while a peer lags."""
        self._indexed_end = first_position

    @property
    def is_oversized(self) -> bool:
        return len(self._entries) > self._tuning.rumors_hot_max or self.bytes_from(self.first) > LOG_BYTES_MAX

    def append(self, entries: Sequence[InlineEntry], superseded: Mapping[int, tuple[Dot, ...]]) -> None:
        """Append committed local writes. ``superseded`` is keyed by the index in ``entries``."""
        for index, dots in superseded.items():
            self._superseded[self.end + index] = dots
        self._entries += entries
        self.end += len(entries)
        sizes = [len(key) + len(data) for key, data in entries]
        start_offset = self._byte_offsets.pop()  # ``accumulate`` yields it again as its first item
        self._byte_offsets += accumulate(sizes, initial=start_offset)

    def bytes_from(self, position: int) -> int:
        """Return the size of the entries from ``position`` to the end."""
        return self._byte_offsets[-1] - self._byte_offsets[position - self.first]

    def has_full_batch(self, start: int) -> bool:
        """Return True if so much follows ``start`` that a push gains nothing by waiting for more writes."""
        return (
            self.end - start >= self._tuning.batch_rows_max or self.bytes_from(start) >= COALESCED_BYTES_MAX
        )

    def has_key_from(self, position: int, key: Key) -> bool:
        """Return True if a version of ``key`` is logged at ``position`` or later."""
        if self._indexed_end < self.end:
            start = max(self._indexed_end, self.first)
            keys = [entry.key for entry in self.entries_from(start)]
            self._latest_positions.update(zip(keys, range(start, self.end), strict=True))
            self._indexed_end = self.end
        return self._latest_positions.get(key, -1) >= position

    def entries_from(self, position: int) -> list[InlineEntry]:
        return self._entries[position - self.first :]

    def batch_at(self, start: int) -> tuple[tuple[InlineEntry, ...], list[tuple[int, tuple[Dot, ...]]]]:
        """Return the entries of one push, and their superseded dots by index.

        The last entry may take the push beyond ``batch_bytes_max``, so even a large entry can be sent.
        """
        index, bytes_max = start - self.first, self._tuning.batch_bytes_max
        entries = self._entries[index : index + self._tuning.batch_rows_max]
        if not self._superseded and self.bytes_from(start) < bytes_max:  # the common case
            return tuple(entries), []
        superseded: list[tuple[int, tuple[Dot, ...]]] = []
        size = 0
        for offset, (key, data) in enumerate(entries):
            if size >= bytes_max:
                return tuple(entries[:offset]), superseded
            size += len(key) + len(data)
            if dots := self._superseded.get(start + offset):
                superseded.append((offset, dots))
                size += SUPERSEDED_DOT_BYTES * len(dots)
        return tuple(entries), superseded

    def drop_before(self, position: int) -> None:
        first = self.first
        if position <= first:
            return
        del self._byte_offsets[: position - first]
        del self._entries[: position - first]
        self.first = position
        if len(self._latest_positions) > 2 * len(self._entries):  # most of the index is obsolete
            self._latest_positions, self._indexed_end = {}, position
        if self._superseded:
            for dropped in range(first, position):
                self._superseded.pop(dropped, None)

    def check_invariants(self) -> None:
        assert self.end - self.first == len(self._entries) <= self._tuning.rumors_hot_max
        assert bytes_of(self._entries) == self.bytes_from(self.first) <= LOG_BYTES_MAX
        assert all(self.first <= position < self.end for position in self._superseded)


# -- pacing


BUSY_WRITES = 8
"""A node is busy if it accepts this many writes within ``rumor_interval_ms``."""
SLOW_CLUSTER_MS = 20
"""A cluster is slow if more than half of the peers take this long to acknowledge."""
PAUSE_ROUND_TRIPS = 2
"""The length of a pause, in multiples of the peers' median round-trip time."""
PAUSE_PERCENT_MAX = 80
"""The longest pause, as a percentage of ``rumor_interval_ms``.

After a whole interval without a push, the peers would assume that this node may have crashed, and gossip its
writes themselves (``deferred_rumors.py``).
"""


class LogPacer:
    """Decides when the next round may start: if peers respond slowly, a busy node sends fewer, larger pushes.

    A frame and its acknowledgment cost both nodes about as much as ten entries. Slow acknowledgments mean
    that the peers are short of CPU, are waiting for their disks, or are far away. The node then pauses
    between rounds, which delays its writes by up to that pause. It never pauses at a low write rate, or while
    a client waits for replica acknowledgments.
    """

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self._window_ends_ms = 0
        self._window_count = 0
        """The writes in the current counting window, which is ``rumor_interval_ms`` long."""
        self._busy_until_ms = 0
        self._suspended_until_ms = 0
        self._waiting_count = self._waiting_bytes = 0
        """The number and size of the writes since the last round."""
        self.pause_ends_ms = 0
        """The earliest time for the next round. A time in the past, such as 0, means no pause."""

    def record_writes(self, count: int, *, size: int, now_ms: int) -> None:
        """Count writes that are queued for the next round. A full batch ends the pause."""
        interval_ms = self._tuning.rumor_interval_ms
        if now_ms >= self._window_ends_ms:
            self._window_ends_ms, self._window_count = now_ms + interval_ms, 0
        self._window_count += count
        if self._window_count >= BUSY_WRITES:
            self._busy_until_ms = self._window_ends_ms + interval_ms
        self._waiting_count += count
        self._waiting_bytes += size
        if self._waiting_count >= self._tuning.batch_rows_max or self._waiting_bytes >= COALESCED_BYTES_MAX:
            self.pause_ends_ms = 0

    def record_round(self, round_trips_ms: Collection[int], now_ms: int) -> None:
        """Set the pause that follows a round of pushes, given the peers' round-trip times."""
        self._waiting_count = self._waiting_bytes = 0
        is_busy = now_ms < self._busy_until_ms
        is_suspended = now_ms < self._suspended_until_ms
        if not round_trips_ms or not is_busy or is_suspended:
            return
        round_trip_ms = median_low(round_trips_ms)
        if round_trip_ms >= SLOW_CLUSTER_MS:
            pause_ms_max = self._tuning.rumor_interval_ms * PAUSE_PERCENT_MAX // 100
            self.pause_ends_ms = now_ms + min(PAUSE_ROUND_TRIPS * round_trip_ms, pause_ms_max)

    def suspend(self, now_ms: int) -> None:
        """Disable pacing for a while, because a client is waiting for replica acknowledgments."""
        self.pause_ends_ms = 0
        self._suspended_until_ms = now_ms + self._tuning.rumor_interval_ms
