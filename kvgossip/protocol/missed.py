"""What one peer has missed of a node's own writes, on its way there (``protocol/write_log.py``).

The peer gets the last version of each key. If that is little, it passes it on like any rumor. If it is much,
each node sends its own share, nobody passes anything on, and exchanges wait: they would carry the same
entries again, at several times the cost.

A peer often counts as live before there is a link to it. So what is lost is sent again when the peer is
heard. After ``TRIES_MAX`` tries in vain it is left to the exchange.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import MISSED_NOTE, Carried, RumorAnswer, RumorPush

LOG_BYTES_MAX = 32 << 20
"""The most that a node keeps of its own writes for its peers, and that it sends one of them on its return."""
MISSED_SEQUENCES = 1 << 63
"""The sequences of these pushes begin here."""
PUSHES_MAX = 4
TRIES_MAX = 3
LINK_MS = 1_500
"""Exchanges wait this long for the first answer: a link is tried about once a second."""
HEALING_MS = 200
"""And this long after each push that has arrived."""


class Missed:
    """``takes_many`` is False for a peer of release 0.2.0, which would pass on every entry."""

    def __init__(
        self, to: Address, tuning: Tuning, outbox: Outbox, sequences: Iterator[int], *, takes_many: bool
    ) -> None:
        self._to = to
        self._tuning = tuning
        self._outbox = outbox
        self._sequences = sequences
        self._takes_many = takes_many
        self._unsent: deque[Carried] = deque()
        self._pushes: dict[int, Sequence[Carried]] = {}
        """Those that are unanswered, by sequence."""
        self._is_much = False
        self._tries_left = 0
        self._has_answered = True
        """False from a return until the first answer. A peer that is heard and never reached gets one push
        at a time, and holds up exchanges only once."""
        self.deadline_ms: int | None = None
        self.busy_until_ms = 0
        """Exchanges wait until then."""
        self.sent_count = 0

    def __len__(self) -> int:
        return len(self._unsent) + sum(map(len, self._pushes.values()))

    def begin(self, lacked: Sequence[Carried], now_ms: int) -> None:
        """The peer is back, and has not answered for ``lacked``."""
        if self._has_answered or not len(self):  # else a narrow link would get the same again and again
            self._tries_left = TRIES_MAX
        self._take_back()
        latest = list({entry.key: entry for entry in chain(self._unsent, lacked)}.values())
        self._is_much = len(latest) > self._tuning.hot_after_exchange_max
        is_too_much = len(latest) > self._tuning.rumors_hot_max or bytes_of(latest) > LOG_BYTES_MAX
        if not latest or is_too_much or (self._is_much and not self._takes_many):
            self._unsent.clear()
            return
        if self._is_much and self._has_answered:
            self.busy_until_ms = now_ms + LINK_MS
        self._unsent, self._has_answered = deque(latest), False
        self._send(now_ms)

    def handle_heard(self, now_ms: int) -> None:
        if self._unsent and not self._pushes:
            self._send(now_ms)

    def handle_answer(self, answer: RumorAnswer, now_ms: int) -> bool:
        """False if it answers no push that waits for it."""
        if self._pushes.pop(answer.sequence, None) is None:
            return False
        self._has_answered = True
        if self._is_much:
            self.busy_until_ms = now_ms + HEALING_MS
        self._send(now_ms)
        return True

    def handle_lost(self) -> None:
        """The pushes that are unanswered will stay so."""
        if self._pushes:
            self._take_back()
            self._tries_left -= 1
            if not self._tries_left:
                self._unsent.clear()

    def handle_timer(self, now_ms: int) -> None:
        if self.deadline_ms is not None and self.deadline_ms <= now_ms:
            self.handle_lost()

    def check_invariants(self) -> None:
        assert len(self._pushes) <= PUSHES_MAX
        assert len(self) <= self._tuning.rumors_hot_max
        assert bool(self._pushes) == (self.deadline_ms is not None), "a push would wait for ever"

    def _send(self, now_ms: int) -> None:
        tuning, unsent = self._tuning, self._unsent
        while unsent and len(self._pushes) < (PUSHES_MAX if self._has_answered else 1):
            entries: list[Carried] = []
            size = 0
            while unsent and len(entries) < tuning.batch_rows_max and size < tuning.batch_bytes_max:
                entries.append(entry := unsent.popleft())
                size += len(entry.key) + len(entry.data)
            sequence = next(self._sequences)
            self._pushes[sequence] = entries
            self.sent_count += len(entries)
            note = MISSED_NOTE if self._is_much else None
            self._outbox.send(self._to, RumorPush(sequence, tuple(entries), (), (), note))
        self.deadline_ms = now_ms + tuning.rumor_timeout_ms if self._pushes else None

    def _take_back(self) -> None:
        for entries in reversed(self._pushes.values()):
            self._unsent.extendleft(reversed(entries))
        self._pushes.clear()
        self.deadline_ms = None


def bytes_of(entries: Iterable[Carried]) -> int:
    return sum(map(len, chain.from_iterable(entries)))
