"""The log of own writes: in a small cluster a node sends what its clients wrote to every peer, in order.

A rumor keeps track of each version and each peer. The log keeps one *position* for each peer, and an answer
moves it. So a write costs the same however many peers there are, apart from the frames.

**All have it.** Each push says up to which position all live peers have answered, and names them by a
fingerprint. Whoever knows the same members need not pass those writes on (``protocol/gossip/deferred_rumors.py``). If no
push follows soon, an empty one says it.

**Healing.** The position of a peer that is silent or down stays, and so does the log behind it. When the peer
is back, it goes on at the end, and gets what it has missed beside the new writes (``protocol/gossip/log_replay.py``). An
exchange follows in any case, so the log may be too short, or lost with a restart.

**Slow links.** A distant peer may have more pushes in flight, within a window (``protocol/flow_control/congestion_window.py``). After
a timeout on a busy link (``protocol/flow_control/retransmission.py``), an empty push follows them as a probe. The peer
acknowledges in order, so the pushes are sent again only if the probe is acknowledged before them.

A push is a ``RumorPush`` whose sequence is the position behind its last entry. Positions begin at a number
that differs for each start, far above the sequences of rumors. So no answer is taken for another one.

Invariants: the log has at most ``rumors_hot_max`` entries and ``LOG_BYTES_MAX`` bytes. Of a live peer,
``began <= answered <= sent <= end``, and it has answered for every position from ``began`` to ``answered``.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import NamedTuple

from kvgossip.config import Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.protocol.flow_control.congestion_window import Window
from kvgossip.protocol.flow_control.retransmission import PushTimer
from kvgossip.protocol.gossip.log_pacing import Pace
from kvgossip.protocol.gossip.log_replay import (
    DISTANT_PUSHES_MAX,
    LOG_BYTES_MAX,
    MISSED_SEQUENCES,
    WINDOW_BYTES_MAX,
    LogReplay,
    bytes_of,
)
from kvgossip.protocol.gossip.rumor_mongering import (
    OVERTAKEN_BYTES,
    PUSHES_MAX,
    TIMEOUTS_MAX,
    encode_overtaken,
)
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import NOT_ALL, Carried, LogNote, RumorAnswer, RumorPush

LOG_SEQUENCES = 1 << 62
"""Sequences from this one on belong to the log, and the last of them to what peers have missed."""
GATHER_MS = 20
"""While a push is unanswered, further writes gather for this long, unless they fill a batch."""
WAIT_ROUND_TRIPS = 4
"""Peers are asked to wait for the word that all have a write for this many round trips to the slowest one."""
SLOW_MS = 500
"""A peer whose answers take this long is on a slow link, however near it is."""
BURST_MS_MAX = 60_000
"""A burst of writes postpones anti-entropy with a slow peer for at most this long."""
TELL_PARTS = 5
"""That all have a write waits for the next push, for one part in this many of ``rumor_interval_ms``."""


class LogPeer(NamedTuple):
    """A live peer."""

    address: Address
    replica: ReplicaId
    takes_wait: bool = False
    """True if it understands a note that announces more of what it has missed."""


@dataclass(slots=True)
class _Push:
    """An unanswered push, or one behind an unanswered one."""

    sequence: int
    count: int
    size: int
    sent_ms: int
    is_answered: bool = False


@dataclass(slots=True)
class _Reader:
    """How far one peer is in the log."""

    peer: LogPeer
    missed: LogReplay
    timer: PushTimer
    began: int
    answered: int
    sent: int
    told: int = 0
    """The last position of which it was told that all have it."""
    pushes: deque[_Push] = field(default_factory=deque)
    window: Window = field(default_factory=lambda: Window(WINDOW_BYTES_MAX))
    probed: int = 0
    """The position at which the last probe was sent, if the pushes before it were not repeated since."""
    round_trip_ms: int = 0
    """How long its answers have taken lately. A slow one counts at once, quick ones little by little."""
    timeouts: int = 0
    behind_since_ms: int | None = None
    """When it fell behind by more than a batch; None once it has nearly caught up."""
    again_ms: int = 0
    """No push goes to it before this time."""

    @property
    def is_silent(self) -> bool:
        return self.timeouts >= TIMEOUTS_MAX

    @property
    def bytes_in_flight(self) -> int:
        return sum(push.size for push in self.pushes)

    @property
    def has_room(self) -> bool:
        """True if it may be sent another push."""
        if len(self.pushes) < PUSHES_MAX:
            return True
        is_open = self.window.is_distant and len(self.pushes) < DISTANT_PUSHES_MAX
        return is_open and self.bytes_in_flight < self.window.size


class ReplicationLog:
    """The writes of one start that some peer may lack, and how far each peer is."""

    def __init__(
        self,
        tuning: Tuning,
        outbox: Outbox,
        start_number: StartNumber,
        is_limited: Callable[[Address], bool] = lambda _: False,
    ) -> None:
        """``is_limited`` tells whether a bandwidth limit applies to repair with a peer."""
        self._is_limited = is_limited
        self._tuning = tuning
        self._outbox = outbox
        self._entries: list[Carried] = []
        self._overtaken: dict[int, tuple[Dot, ...]] = {}
        """By position, for the few entries that took the place of others within one commit."""
        self._first = self._end = LOG_SEQUENCES + (start_number >> 3)
        self._bytes_count = 0
        self._missed_sequences = count(MISSED_SEQUENCES + (start_number >> 3))
        self._readers: dict[Address, _Reader] = {}
        self._down: dict[ReplicaId, int] = {}
        """Where the members stand that are down."""
        self._members = NOT_ALL
        self._settled = self._end
        """Up to this position all live peers have answered."""
        self._pace = Pace(tuning)
        self._due_ms: int | None = None
        self._tell_ms: int | None = None
        self.skipping: list[Address] = []
        """Live peers that will not get some entries, until ``take_skipping``."""
        self.added_count = self.useful_count = 0
        self._sent_count = 0

    @property
    def has_readers(self) -> bool:
        return bool(self._readers or self._down)

    @property
    def hot_count(self) -> int:
        """How many entries are on their way to a peer that answers."""
        behind = [reader.answered for reader in self._readers.values() if not reader.is_silent]
        return self._end - min(behind, default=self._end)

    @property
    def unshared_count(self) -> int:
        """How many entries the live peer lacks that is furthest, of those that have skipped none of them."""
        readers = [r for r in self._readers.values() if r.began <= self._settled or len(r.missed)]
        return min((self._end - reader.answered + len(reader.missed) for reader in readers), default=0)

    @property
    def sent_count(self) -> int:
        return self._sent_count + sum(reader.missed.sent_count for reader in self._readers.values())

    def is_healing(self, now_ms: int) -> bool:
        """True while some peer gets much that it has missed."""
        return any(now_ms < reader.missed.busy_until_ms for reader in self._readers.values())

    def is_delivering(self, address: Address, lacked_count: int, now_ms: int) -> bool:
        """True while a burst of writes is on its way to a slow peer, which anti-entropy would send again.

        False if the peer lacks more entries than that, as one does that has just joined.
        """
        reader = self._readers.get(address)
        if reader is None or reader.behind_since_ms is None or reader.timeouts or not reader.pushes:
            return False
        is_slow = not reader.window.is_near or reader.round_trip_ms >= SLOW_MS
        is_recent = now_ms < reader.behind_since_ms + BURST_MS_MAX
        return is_slow and is_recent and lacked_count <= self._end - reader.answered

    # -- inputs

    def set_peers(
        self, live: Sequence[LogPeer], *, down: Collection[ReplicaId], members: int, now_ms: int
    ) -> None:
        """Who gets the log, and for whom it is kept. ``members`` is the fingerprint of ``live`` and this
        node."""
        before, self._readers, self._members = self._readers, {}, members
        positions = self._down | {reader.peer.replica: reader.answered for reader in before.values()}
        for peer in live:
            reader = before.get(peer.address)
            if reader is None or reader.peer != peer:
                position = positions.get(peer.replica, self._end)
                missed = LogReplay(
                    peer.address,
                    self._tuning,
                    self._outbox,
                    self._missed_sequences,
                    takes_wait=peer.takes_wait,
                )
                timer = PushTimer(peer.address, self._tuning.rumor_timeout_ms, self._outbox.backlog)
                reader = _Reader(peer, missed, timer, position, position, position)
                self._bring_back(reader, now_ms)
            self._readers[peer.address] = reader
        gone = [reader for address, reader in before.items() if self._readers.get(address) is not reader]
        self._sent_count += sum(reader.missed.sent_count for reader in gone)
        self._down = {replica: positions[replica] for replica in down if replica in positions}
        self._settle(now_ms)

    def add(self, entries: Sequence[Carried], overtaken: Mapping[int, tuple[Dot, ...]], now_ms: int) -> None:
        """Writes of this node's clients are durable. ``overtaken`` goes by the index in ``entries``."""
        for index, dots in overtaken.items():
            self._overtaken[self._end + index] = dots
        self._entries += entries
        self._end += len(entries)
        self._bytes_count += bytes_of(entries)
        self.added_count += len(entries)
        self._pace.note_writes(len(entries), now_ms)
        self._want_round(now_ms)
        if len(self._entries) > self._tuning.rumors_hot_max or self._bytes_count > LOG_BYTES_MAX:
            self._make_room(now_ms)

    def close(self, now_ms: int) -> None:
        """The log is not used any more, until ``set_peers``."""
        self.skipping += [address for address, r in self._readers.items() if r.answered < self._end]
        self.set_peers((), down=(), members=NOT_ALL, now_ms=now_ms)

    def take_skipping(self) -> list[Address]:
        """The peers to which an exchange has to bring what the log does not."""
        taken, self.skipping = self.skipping, []
        return taken

    def hurry(self, now_ms: int) -> None:
        """Send everything at once, because this node is about to leave."""
        self._want_send(now_ms)

    def end_pause(self, now_ms: int) -> None:
        """A client waits until peers have its write."""
        self._pace.hurry(now_ms)
        if self._due_ms is not None:
            self._want_round(now_ms)

    def handle_answer(self, sender: Address, answer: RumorAnswer, now_ms: int) -> None:
        """Ignored if it is late, doubled or of another length than the push."""
        reader = self._readers.get(sender)
        if reader is None:
            return
        if answer.sequence >= MISSED_SEQUENCES:
            if reader.missed.handle_answer(answer, now_ms):
                self.useful_count += answer.was_news.count(1)
            return
        pushes, named = reader.pushes, (answer.sequence, len(answer.was_news), False)
        push = next((push for push in pushes if (push.sequence, push.count, push.is_answered) == named), None)
        if push is None:
            if not answer.was_news and reader.answered < answer.sequence <= reader.probed:
                self._go_back(reader, now_ms)
            return
        push.is_answered = True
        delay_ms = now_ms - push.sent_ms
        reader.window.handle_response(push.size, delay_ms=delay_ms, in_flight=reader.bytes_in_flight)
        reader.round_trip_ms = max(delay_ms, reader.round_trip_ms * 7 // 8)
        self.useful_count += answer.was_news.count(1)
        while pushes and pushes[0].is_answered:
            reader.answered, reader.timeouts = pushes.popleft().sequence, 0
            reader.timer.restart(now_ms)
        self._settle(now_ms)
        if self._due_ms is None or self._end - reader.sent >= self._tuning.batch_rows_max:
            self._send(reader, now_ms)
        elif reader.sent < self._end:
            self._want_round(now_ms)

    def handle_heard(self, sender: Address, now_ms: int) -> bool:
        """Any frame came from ``sender``: it is reachable. True if it had been left out."""
        reader = self._readers.get(sender)
        if reader is None:
            return False
        if not reader.is_silent:
            reader.missed.handle_heard(now_ms)
            return False
        self._bring_back(reader, now_ms)
        self._settle(now_ms)
        return True

    def handle_send_failed(self, to: Address, now_ms: int) -> None:
        """What was on its way to ``to`` may be lost."""
        reader = self._readers.get(to)
        if reader is not None:
            reader.missed.handle_lost()
            if reader.pushes:
                self._go_back(reader, now_ms + self._tuning.rumor_interval_ms)

    def handle_timer(self, now_ms: int) -> None:
        for reader in self._readers.values():
            if reader.pushes and reader.timer.deadline_ms <= now_ms:
                self._time_out(reader, now_ms)
            reader.missed.handle_timer(now_ms)
        if self._due_ms is not None and self._due_ms <= now_ms:
            self._due_ms = None
            self._pace.note_round([reader.round_trip_ms for reader in self._readers.values()], now_ms)
            for reader in self._readers.values():
                self._send(reader, now_ms)
        if self._tell_ms is not None and self._tell_ms <= now_ms:
            self._tell_ms = None
            if self._due_ms is None or self._due_ms != self._pace.pause_ends_ms:  # else that round says it
                self._tell()

    def next_deadline_ms(self) -> int | None:
        deadlines = [due_ms for due_ms in (self._due_ms, self._tell_ms) if due_ms is not None]
        for reader in self._readers.values():
            if reader.pushes:
                deadlines.append(reader.timer.deadline_ms)
            if reader.missed.deadline_ms is not None:
                deadlines.append(reader.missed.deadline_ms)
        return min(deadlines, default=None)

    def check_invariants(self) -> None:
        assert self._end - self._first == len(self._entries) <= self._tuning.rumors_hot_max
        assert bytes_of(self._entries) == self._bytes_count <= LOG_BYTES_MAX
        assert all(self._first <= position < self._end for position in self._overtaken)
        assert all(self._first <= position <= self._end for position in self._down.values())
        for reader in self._readers.values():
            assert max(self._first, reader.began) <= reader.answered <= reader.sent <= self._end
            assert reader.answered + sum(push.count for push in reader.pushes) == reader.sent
            assert len(reader.pushes) <= DISTANT_PUSHES_MAX
            reader.missed.check_invariants()
            is_moved = reader.pushes or self._due_ms is not None or reader.is_silent
            assert is_moved or reader.sent == self._end, "writes that nothing will send"

    # -- new writes

    def _want_send(self, at_ms: int) -> None:
        if self._due_ms is None or at_ms < self._due_ms:
            self._due_ms = at_ms

    def _want_round(self, now_ms: int) -> None:
        self._want_send(max(now_ms + self._tuning.rumor_coalesce_ms, self._pace.pause_ends_ms))

    def _send(self, reader: _Reader, now_ms: int) -> None:
        """Send a peer as much as it may have unanswered."""
        rows_max = self._tuning.batch_rows_max
        if self._end - reader.answered <= self._tuning.hot_after_exchange_max:
            reader.behind_since_ms = None
        elif reader.behind_since_ms is None and self._end - reader.answered > rows_max:
            reader.behind_since_ms = now_ms
        while reader.sent < self._end and reader.has_room and not reader.is_silent:
            ready_ms = reader.again_ms
            if reader.pushes and self._end - reader.sent < rows_max:
                ready_ms = reader.pushes[-1].sent_ms + GATHER_MS
            if now_ms < ready_ms:
                self._want_send(ready_ms)
                return
            entries, overtaken = self._batch_at(reader.sent)
            reader.sent += len(entries)
            if not reader.pushes:
                reader.timer.restart(now_ms)
            reader.pushes.append(_Push(reader.sent, len(entries), bytes_of(entries), now_ms))
            self._sent_count += len(entries)
            note = self._note()
            reader.told = note.had_to
            self._outbox.send(
                reader.peer.address, RumorPush(reader.sent, entries, (), encode_overtaken(overtaken), note)
            )

    def _batch_at(self, start: int) -> tuple[tuple[Carried, ...], list[tuple[int, tuple[Dot, ...]]]]:
        """The entries of one push, and by their index the writes that they have overtaken."""
        index, bytes_max = start - self._first, self._tuning.batch_bytes_max
        entries = self._entries[index : index + self._tuning.batch_rows_max]
        if not self._overtaken and self._bytes_count < bytes_max:  # nearly always
            return tuple(entries), []
        overtaken: list[tuple[int, tuple[Dot, ...]]] = []
        size = 0
        for place, (key, data) in enumerate(entries):
            if size >= bytes_max:
                return tuple(entries[:place]), overtaken
            size += len(key) + len(data)
            if dots := self._overtaken.get(start + place):
                overtaken.append((place, dots))
                size += OVERTAKEN_BYTES * len(dots)
        return tuple(entries), overtaken

    def _time_out(self, reader: _Reader, now_ms: int) -> None:
        if reader.timer.extend(now_ms):
            reader.probed = reader.sent
            self._outbox.send(reader.peer.address, RumorPush(reader.sent, (), ()))
        else:
            self._go_back(reader, now_ms)

    def _go_back(self, reader: _Reader, again_ms: int) -> None:
        """A push was not answered. It is sent once more, and after that the peer is silent."""
        reader.pushes.clear()
        reader.sent, reader.again_ms, reader.probed = reader.answered, again_ms, 0
        reader.timeouts += 1
        self._want_send(again_ms)

    # -- all have it

    def _note(self) -> LogNote:
        readers = self._readers.values()
        if any(reader.timeouts for reader in readers):
            return LogNote(NOT_ALL, 0, 0)
        wait_ms = WAIT_ROUND_TRIPS * max(reader.round_trip_ms for reader in readers)
        return LogNote(self._members, max(reader.began for reader in readers), self._settled, wait_ms)

    def _settle(self, now_ms: int) -> None:
        """Positions have moved: see what all live peers have, and drop what nobody needs."""
        settled = min((reader.answered for reader in self._readers.values()), default=self._end)
        if settled > self._settled and self._tell_ms is None and len(self._readers) > 1:
            self._tell_ms = now_ms + self._tuning.rumor_interval_ms // TELL_PARTS
        self._settled = settled
        self._drop_before(min([settled, *self._down.values()]))

    def _tell(self) -> None:
        """Tell those who were sent nothing since that all have some writes."""
        if len(self._readers) < 2:
            return
        note = self._note()
        for address, reader in self._readers.items():
            if note.had_to > max(note.had_from, reader.told):
                reader.told = note.had_to
                self._outbox.send(address, RumorPush(0, (), (), (), note))

    # -- what a peer has missed

    def _bring_back(self, reader: _Reader, now_ms: int) -> None:
        """A peer goes on at the end of the log. What lies before is sent beside that."""
        lacked = self._entries[reader.answered - self._first :]
        reader.began = reader.answered = reader.sent = self._end
        reader.timeouts = reader.again_ms = 0
        reader.missed.begin(lacked, now_ms, is_limited=self._is_limited(reader.peer.address))

    # -- room

    def _make_room(self, now_ms: int) -> None:
        """The log is too long. Those who are furthest behind skip all of it, and get it by an exchange."""
        while len(self._entries) > self._tuning.rumors_hot_max or self._bytes_count > LOG_BYTES_MAX:
            self._down = {replica: at for replica, at in self._down.items() if at > self._first}
            for reader in self._readers.values():
                if reader.answered == self._first:
                    reader.pushes.clear()
                    reader.began = reader.answered = reader.sent = self._end
                    if not reader.is_silent:
                        self.skipping.append(reader.peer.address)
            self._settle(now_ms)

    def _drop_before(self, position: int) -> None:
        first = self._first
        if position <= first:
            return
        self._bytes_count -= bytes_of(self._entries[: position - first])
        del self._entries[: position - first]
        self._first = position
        if self._overtaken:
            for dropped in range(first, position):
                self._overtaken.pop(dropped, None)
