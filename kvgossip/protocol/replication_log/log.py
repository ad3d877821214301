"""An in-memory replication log, which a node sends to each of a few peers, in order.

A single-key rumor is tracked for each peer. The log keeps only one position per peer, which
acknowledgments advance, so the bookkeeping per write does not grow with the number of peers. Only the number
of frames does.

For example, the log holds the positions 10 to 19:

* Peer B has acknowledged those before 18, and is pushed the rest (``log_sender.py``).
* Peer C stopped responding at 10, or was declared down. It is sent nothing, but its entries are retained.
* When C returns, it resumes at 20, and 10 to 19 are replayed alongside new writes (``log_replay.py``).
* If the log grows too large first, C's entries are dropped.

It is a ``WriteSender``, so only its pacing peers limit what it takes (``gossip/backpressure.py``).

Anti-entropy always follows a return, so the log may safely be truncated, or lost in a restart.

Invariants: the log has at most ``BACKLOG_BYTES_MAX`` bytes and ``rumors_hot_max`` entries. For the cursor of
each live peer, ``start <= acked <= sent <= end``.
"""

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from itertools import count

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, Key, ReplicaId, StartNumber
from kvgossip.protocol.flow_control.retransmission import PushTimer
from kvgossip.protocol.gossip.backpressure import Recipient, Room, measure_room
from kvgossip.protocol.gossip.pushes import Coalescer
from kvgossip.protocol.gossip.write_buffer import WriteBuffer, WritePacer
from kvgossip.protocol.outbox import Outbox
from kvgossip.protocol.replication_log.log_replay import CONNECT_GRACE_MS, LogReplay
from kvgossip.protocol.replication_log.log_sender import LogCursor, LogPeer, LogSender
from kvgossip.wire.messages import NOT_ALL_REACHABLE, InlineEntry, RelayReport, RumorAnswer
from kvgossip.wire.push_kinds import (
    LOG_SEQUENCE_BASE,
    REPLAY_SEQUENCE_BASE,
    PushKind,
    push_kind,
)

HEAL_INTERVAL_MS = 3 * CONNECT_GRACE_MS
"""Anti-entropy waits for stalled peers at most this often, so a flapping link cannot starve it."""
ORIGIN_GRACE_MS = 500
"""How long anti-entropy waits for other writers to start their replays to a returning peer."""


class ReplicationLog:
    """The entries that some peer may still lack, and each peer's position in them."""

    def __init__(
        self,
        tuning: Tuning,
        outbox: Outbox,
        start_number: StartNumber,
        is_limited: Callable[[Address], bool] = lambda _: False,
    ) -> None:
        """``is_limited`` tells whether a bandwidth limit applies to repair with a peer.

        If such a peer has missed many writes, they are left to anti-entropy instead of being replayed.
        """
        self._is_limited = is_limited
        self._tuning = tuning
        self._outbox = outbox
        # ``start_number`` is a random 64-bit ID of this process. Cutting it to 61 bits keeps the positions
        # well below ``REPLAY_SEQUENCE_BASE``. An acknowledgment for an earlier process matches none of them.
        process_offset = start_number >> 3
        self._buffer = WriteBuffer(tuning, LOG_SEQUENCE_BASE + process_offset)
        self._replay_sequences = count(REPLAY_SEQUENCE_BASE + process_offset)
        self._cursors: dict[Address, LogCursor] = {}
        self._down_positions: dict[ReplicaId, int] = {}
        """The retained positions of the members that are down."""
        self.unable_to_store: Container[Address] = ()
        """The peers that announce a problem with their disk. They are sent the log, but never waited for."""
        self.may_replay = True
        """If False, what a returning peer has missed is left to anti-entropy."""
        self._coalescer = Coalescer(tuning)
        self._pacer = WritePacer(tuning)
        self._sender = LogSender(tuning, outbox, self._buffer, self._pacer)
        self.peers_to_sync: list[Address] = []
        """Live peers that have skipped entries and need anti-entropy. Drained by ``take_peers_to_sync``."""
        self.useful_count = 0
        """The number of deliveries that were new to the receiving peer."""
        self._replayed_to_former_peers = 0
        self._healed_ms = -HEAL_INTERVAL_MS
        """When a frame from a stalled peer last suggested that a partition has healed."""
        self._replays_expected_ms = -HEAL_INTERVAL_MS

    @property
    def has_peers(self) -> bool:
        return bool(self._cursors or self._down_positions)

    @property
    def end(self) -> int:
        """The position of the next entry."""
        return self._buffer.end

    @property
    def hot_count(self) -> int:
        """The number of entries that some responsive peer has not acknowledged."""
        positions = [cursor.acked for cursor in self._cursors.values() if not cursor.is_unresponsive]
        return self._buffer.end - min(positions, default=self._buffer.end)

    @property
    def unreplicated_count(self) -> int:
        """The number of entries that even the most up-to-date live peer still lacks.

        A node that stops together with its whole cluster waits for this to reach 0.
        """
        counts = [self._count_missing(cursor) for cursor in self._cursors.values()]
        return min((missing for missing in counts if missing is not None), default=0)

    @property
    def sent_count(self) -> int:
        replayed = sum(cursor.replay.sent_count for cursor in self._cursors.values())
        return self._sender.sent_count + replayed + self._replayed_to_former_peers

    def room(self, now_ms: int) -> Room:
        buffer, cursors = self._buffer, self._pacing_cursors()
        backlogs = [
            (cursor.allowance.size(now_ms), buffer.bytes_from(cursor.acked), cursor.delay_ms(now_ms))
            for cursor in cursors
        ]
        backlog_start = min([cursor.acked for cursor in cursors], default=buffer.end)
        return measure_room(backlogs, backlog_start, self._tuning)

    def is_in_backlog(self, key: Key, room: Room) -> bool:
        return self._buffer.has_key_from(room.backlog_start, key)

    def is_acked_by_any(self, start: int, end: int) -> bool:
        """Return True if some peer has acknowledged these positions, or if no peer is live."""
        cursors = self._cursors.values()
        return not cursors or any(cursor.start <= start and end <= cursor.acked for cursor in cursors)

    def is_skipped_by_all(self, position: int) -> bool:
        return all(cursor.start > position for cursor in self._cursors.values())

    def recipients_lacking(self, position: int) -> list[Recipient]:
        return [
            Recipient(cursor.peer.address, cursor.peer.replica, cursor.round_trip_ms)
            for cursor in self._pacing_cursors()
            if cursor.acked <= position
        ]

    def has_lost_pushes(self, address: Address) -> bool:
        """Return True if the latest pushes to one of the peers were given up as lost."""
        return self._cursors[address].timeouts > 0

    def is_replaying(self, now_ms: int) -> bool:
        """Return True while a backlog is being replayed to some peer, or is likely to be soon."""
        if not self.may_replay:
            return False
        if now_ms < self._replays_expected_ms + ORIGIN_GRACE_MS:
            return True
        is_healing = now_ms < self._healed_ms + CONNECT_GRACE_MS
        return any(
            now_ms < cursor.replay.busy_until_ms or (is_healing and cursor.is_stalled(now_ms))
            for cursor in self._cursors.values()
        )

    def is_delivering(self, address: Address, missing_count: int, now_ms: int) -> bool:
        """True while a burst of writes is on its way to a slow peer, which anti-entropy would send again.

        ``missing_count`` is this node's row count minus the peer's. If the undelivered entries are too few to
        close that gap, as when the peer has just joined, anti-entropy is needed and the result is False.
        """
        cursor = self._cursors.get(address)
        if cursor is None or not cursor.is_in_slow_burst(now_ms):
            return False
        return missing_count <= self._buffer.end - cursor.acked

    # -- inputs

    def set_peers(
        self,
        live: Sequence[LogPeer],
        *,
        down: Collection[ReplicaId],
        members: int,
        now_ms: int,
        is_confirming: bool,
        is_failover: bool = False,
    ) -> None:
        """Set the peers that receive the log, and the ``down`` members for which it is retained.

        ``members`` is a hash of the zone's live members. Confirmations carry it, so that a receiver can check
        that "all peers" means the same nodes to both sides. ``is_confirming`` is False if no receiver waits
        for them. ``is_failover`` means that the only relay to have failed is being replaced.
        """
        previous, self._cursors = self._cursors, {}
        positions = self._down_positions | {cursor.peer.replica: cursor.acked for cursor in previous.values()}
        for peer in live:
            cursor = previous.get(peer.address)
            if peer.relayed_group is not None and (cursor is None or cursor.peer != peer):
                cursor = self._new_relay_cursor(peer, previous.values() if is_failover else (), now_ms)
            elif cursor is None or cursor.peer != peer:
                # A returning member is replayed the log from its old position. A new member has no replay.
                position = positions.get(peer.replica, self._buffer.end)
                cursor = self._new_cursor(peer, position)
                self._resume_peer(cursor, now_ms)
            self._cursors[peer.address] = cursor
        removed = [cursor for address, cursor in previous.items() if self._cursors.get(address) is not cursor]
        self._replayed_to_former_peers += sum(cursor.replay.sent_count for cursor in removed)
        self._down_positions = {replica: positions[replica] for replica in down if replica in positions}
        self._sender.set_peers(self._cursors.values(), members, is_confirming=is_confirming)
        self._confirm_and_truncate(now_ms)

    def add(
        self, entries: Sequence[InlineEntry], superseded: Mapping[int, tuple[Dot, ...]], now_ms: int
    ) -> None:
        start = self._buffer.end
        self._buffer.append(entries, superseded)
        self._pacer.record_writes(len(entries), size=self._buffer.bytes_from(start), now_ms=now_ms)
        self._sender.schedule_round(self._coalescer.record_update(now_ms))
        if self._buffer.is_oversized:
            self._enforce_size_limit(now_ms)

    def send_due(self, now_ms: int) -> None:
        """Send the entries that were just added, unless they wait for more."""
        self._sender.send_due(now_ms)

    def close(self, now_ms: int) -> None:
        """Disable the log until the next ``set_peers``, leaving undelivered entries to anti-entropy."""
        self.peers_to_sync += [
            address for address, cursor in self._cursors.items() if cursor.acked < self._buffer.end
        ]
        self.set_peers((), down=(), members=NOT_ALL_REACHABLE, now_ms=now_ms, is_confirming=False)

    def request_repair(self) -> None:
        self.peers_to_sync += self._cursors

    def take_peers_to_sync(self) -> list[Address]:
        taken, self.peers_to_sync = self.peers_to_sync, []
        return taken

    def flush_now(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        self._sender.flush_to = self._buffer.end
        self._sender.schedule_send(now_ms)

    def end_pause(self, now_ms: int) -> None:
        """Stop pausing between rounds, because a client is waiting for replica acknowledgments."""
        self._pacer.suspend(now_ms)
        if self._sender.send_at_ms is not None:
            self._sender.schedule_round(now_ms + self._tuning.rumor_coalesce_ms)
            self._sender.send_due(now_ms)

    def handle_ack(self, sender: Address, ack: RumorAnswer, now_ms: int) -> None:
        """Advance the peer's position. An ack that is late, duplicated or of the wrong length is ignored."""
        cursor = self._cursors.get(sender)
        if cursor is None:
            return
        if push_kind(ack.sequence) is PushKind.REPLAY:
            if cursor.replay.handle_ack(ack, now_ms):
                self.useful_count += ack.was_new.count(1)
            return
        push = cursor.find_unacked_push(ack)
        if push is None:
            if cursor.is_loss_proven_by(ack):
                self._sender.rewind(cursor, now_ms)
            return
        cursor.record_acked(push, now_ms)
        self.useful_count += ack.was_new.count(1)
        self._confirm_and_truncate(now_ms)
        # The ack has made room for a push. Send it now, unless a round is already scheduled and the unsent
        # entries do not fill a batch yet.
        if self._sender.send_at_ms is None or self._buffer.has_full_batch(cursor.sent):
            self._sender.send(cursor, now_ms)
        elif cursor.sent < self._buffer.end:
            self._sender.schedule_after_ack(now_ms)

    def handle_relay_report(self, sender: Address, report: RelayReport, now_ms: int) -> None:
        cursor = self._cursors.get(sender)
        if cursor is not None and report.end <= self._buffer.end:  # or else it is for an earlier process
            cursor.record_relayed(report)
            self._sender.update_confirmation(now_ms)

    def handle_peer_activity(self, sender: Address, now_ms: int) -> bool:
        """Resume sending to a peer from which a frame arrived. Return True if it was unresponsive."""
        cursor = self._cursors.get(sender)
        if cursor is None:
            return False
        if now_ms >= self._healed_ms + HEAL_INTERVAL_MS and cursor.is_stalled(now_ms):
            # Start all replays together. Otherwise anti-entropy over the first link to recover would carry
            # the writes of third nodes, which those nodes then replay as well.
            self._healed_ms = now_ms
            self._sender.probe_stalled(now_ms)
        if not cursor.is_unresponsive:
            cursor.replay.handle_peer_activity(now_ms)
            return False
        self._resume_peer(cursor, now_ms)
        self._confirm_and_truncate(now_ms)
        return True

    def expect_other_replays(self, now_ms: int) -> None:
        """Let anti-entropy wait briefly, because a returning peer has missed the logs of other nodes."""
        if self._cursors and now_ms >= self._replays_expected_ms + HEAL_INTERVAL_MS:
            self._replays_expected_ms = now_ms

    def handle_reconnected(self, to: Address, now_ms: int) -> None:
        """Retransmit at once. The peer's first frame on the new connection resumes a replay."""
        self._retransmit(to, now_ms)

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """Schedule a retransmission, because frames to ``to`` may have been lost."""
        self._retransmit(to, now_ms + self._tuning.rumor_interval_ms)

    def _retransmit(self, to: Address, at_ms: int) -> None:
        cursor = self._cursors.get(to)
        if cursor is not None:
            cursor.replay.handle_lost()
            if cursor.pushes:
                self._sender.rewind(cursor, at_ms)

    def handle_timer(self, now_ms: int) -> None:
        for cursor in self._cursors.values():
            if cursor.pushes and cursor.timer.deadline_ms <= now_ms:
                self._sender.time_out(cursor, now_ms)
            cursor.replay.handle_timer(now_ms)
        self._sender.handle_timer(now_ms)

    def next_deadline_ms(self) -> int | None:
        timers = (self._sender.send_at_ms, self._sender.probe_at_ms, self._sender.confirm_at_ms)
        deadlines = [due_ms for due_ms in timers if due_ms is not None]
        for cursor in self._cursors.values():
            if cursor.pushes:
                deadlines.append(cursor.timer.deadline_ms)
            if cursor.replay.deadline_ms is not None:
                deadlines.append(cursor.replay.deadline_ms)
        return min(deadlines, default=None)

    def check_invariants(self) -> None:
        self._buffer.check_invariants()
        assert not self._buffer.is_oversized
        assert all(
            self._buffer.first <= position <= self._buffer.end for position in self._down_positions.values()
        )
        for cursor in self._cursors.values():
            assert max(self._buffer.first, cursor.start) <= cursor.acked <= cursor.sent <= self._buffer.end
            cursor.check_invariants()
            can_progress = cursor.pushes or self._sender.send_at_ms is not None or cursor.is_unresponsive
            assert can_progress or cursor.sent == self._buffer.end, "writes that nothing will send"

    def _pacing_cursors(self) -> list[LogCursor]:
        return [
            cursor
            for address, cursor in self._cursors.items()
            if not cursor.is_unresponsive and address not in self.unable_to_store
        ]

    # -- replay

    def _new_cursor(self, peer: LogPeer, position: int) -> LogCursor:
        replay = LogReplay(
            peer.address,
            self._tuning,
            self._outbox,
            self._replay_sequences,
            features=peer.features,
        )
        timer = PushTimer(peer.address, self._tuning.rumor_timeout_ms, self._outbox.backlog)
        cursor = LogCursor(peer, replay, timer, start=position, acked=position, sent=position)
        cursor.is_relay = peer.relayed_group is not None
        cursor.relayed_from = cursor.relayed_to = position
        return cursor

    def _new_relay_cursor(self, peer: LogPeer, previous: Collection[LogCursor], now_ms: int) -> LogCursor:
        """Let a relay continue where the previous relay of its group has stopped, unless others fail too.

        Rumors have probably delivered those entries, except for the ones that lost a conflict. In a
        partition, however, they would pass from relay to relay, and repeat what anti-entropy delivers.
        """
        replaced = [cursor for cursor in previous if cursor.peer.relayed_group == peer.relayed_group]
        if not replaced or any(cursor.is_stalled(now_ms) for cursor in previous if cursor is not replaced[0]):
            return self._new_cursor(peer, self._buffer.end)
        self._sender.schedule_send(now_ms)
        return self._new_cursor(peer, replaced[0].acked)

    def _resume_peer(self, cursor: LogCursor, now_ms: int) -> None:
        """Move a returning peer to the end of the log, and replay the entries that it missed."""
        missed_entries = self._buffer.entries_from(cursor.acked) if self.may_replay else []
        cursor.skip_to(self._buffer.end)
        cursor.timeouts = cursor.retry_at_ms = 0
        cursor.replay.begin(missed_entries, now_ms, is_limited=self._is_limited(cursor.peer.address))

    def _count_missing(self, cursor: LogCursor) -> int | None:
        """Return how many entries a live peer lacks, or None if that is unknown.

        Suppose that C joined at position 20, while B has acknowledged only those before 15. C has skipped the
        entries from 15 to 19. Unless they are being replayed to it, the log cannot tell whether C has them.
        """
        has_skipped_entries = cursor.start > self._sender.acked_by_all
        replay_count = len(cursor.replay)
        if has_skipped_entries and replay_count == 0:
            return None
        return self._buffer.end - cursor.acked + replay_count

    # -- truncation

    def _confirm_and_truncate(self, now_ms: int) -> None:
        self._sender.update_confirmation(now_ms)
        oldest_needed = min([self._sender.acked_by_all, *self._down_positions.values()])
        self._buffer.drop_before(oldest_needed)

    def _enforce_size_limit(self, now_ms: int) -> None:
        """Shrink an oversized log. The peers furthest behind skip to its end and rely on anti-entropy."""
        while self._buffer.is_oversized:
            # Give up on every member, down or live, that still needs the oldest entry.
            self._down_positions = {
                replica: position
                for replica, position in self._down_positions.items()
                if position > self._buffer.first
            }
            for cursor in self._cursors.values():
                if cursor.acked == self._buffer.first:
                    cursor.pushes.clear()
                    cursor.skip_to(self._buffer.end)
                    if not cursor.is_unresponsive:
                        self.peers_to_sync.append(cursor.peer.address)
            self._confirm_and_truncate(now_ms)
