"""When to exchange, and with whom: one exchange at a time, so that bulk is pulled from one peer at a time.

An exchange begins periodically (jittered) with a random live peer. It begins at once with a peer that is
*wanted*: at a start, a join, a heal, when a rumor was dropped, and once more after an exchange that ended
with different roots (writes arrived meanwhile: they cost a repeat at most). One that was put off is tried
again soon.

After an exchange that broke, one with another peer follows at once. The peer of the broken one is tried again
after longer and longer pauses, in turns with those that are wanted, and is not chosen at random while there
are others. For a member may be alive, as its neighbours say, and yet out of this node's reach. A node that
waited for such members would not get to those that answer.

In a cluster with zones, a ``Router`` may delay an exchange with another zone, or replace it with another one.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from random import Random
from typing import Protocol

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.protocol.anti_entropy.initiator import Exchange, ExchangePhase
from kvgossip.protocol.anti_entropy.peer_clocks import PeerClocks
from kvgossip.protocol.peer_selection import choose_by_zone

SMALL_CLUSTER_PEERS = 2
BUSY_RETRY_MS = 100
"""A peer that was busy is tried again after this, and up to twice as long."""
FAILURE_RETRY_MS = 500
"""A broken exchange is tried again after this, and up to twice as long."""
BACKOFF_DOUBLINGS_MAX = 4
"""How often ``BROKEN_MS`` is doubled while more exchanges with the same peer break in a row."""

StartExchange = Callable[[Address, int], Exchange]
"""Open an exchange with a peer, at a time."""
IsReceiving = Callable[[int], bool]
"""True while an exchange that a peer opened brings entries: one of this node's own must wait for its end."""
OnSynced = Callable[[Address, int], None]
"""Told that this node has all that a peer had at a time."""


class ExchangeRouter(Protocol):
    """Has a say in which exchanges begin, and is told how they end (``protocol/cross_zone/router.py``)."""

    def may_open(self, address: Address, now_ms: int) -> bool: ...

    def handle_periodic_round(self, now_ms: int) -> None: ...

    def handle_synced(self, address: Address, at_ms: int) -> None: ...

    def handle_ended(self, address: Address, phase: ExchangePhase, now_ms: int) -> None: ...


@dataclass(slots=True)
class _Backoff:
    """A peer with which the last exchange broke."""

    failure_count: int
    retry_at_ms: int | None
    """When to try again; None: now, when it is its turn."""


class ExchangeScheduler:
    """The exchange under way, and those that are to follow."""

    def __init__(
        self,
        tuning: Tuning,
        rng: Random,
        start_exchange: StartExchange,
        is_receiving: IsReceiving,
        on_synced: OnSynced,
        now_ms: int,
        router: ExchangeRouter | None = None,
    ) -> None:
        self._router = router
        self._urgent: Address | None = None
        """The peer of ``want_first``, for which the router is not asked."""
        self._tuning = tuning
        self._rng = rng
        self._start_exchange = start_exchange
        self._is_receiving = is_receiving
        self._on_synced = on_synced
        self._recheck_at_ms: int | None = None
        self._targets: Sequence[Address] = ()
        self._same_zone: Sequence[Address] = ()
        self._other_zone: Sequence[Address] = ()
        self._requested: dict[Address, bool] = {}
        """The peers that are wanted, the longest wanted first. True marks a repeat, which is not repeated."""
        self._postponed: dict[Address, int] = {}
        """When to try again a peer with which an exchange was put off, because one side was busy."""
        self._backoffs: dict[Address, _Backoff] = {}
        self._is_repeat = False
        self._was_retry = False
        self._next_at_ms = self._next_round_ms(now_ms)
        self.current: Exchange | None = None
        self._started_ms = now_ms
        """When the current exchange began."""
        self.synced_ms: int | None = None
        """The last moment of which this node has all that some peer had then; None before the first."""
        self.has_synced = False
        """True once an exchange, whoever opened it, has left this node and its peer equal."""
        self.peer_clocks = PeerClocks()
        self.completed_count = 0
        self.failed_count = 0
        self.postponed_count = 0

    def set_targets(self, targets: Sequence[Address], other_zone: Collection[Address] = ()) -> None:
        """Set the live peers. ``far`` are those of them in other zones.

        Breaks off an exchange with a peer that is not live, because the others wait for its end.
        """
        self._targets = tuple(targets)
        self._same_zone = tuple(address for address in targets if address not in other_zone)
        self._other_zone = tuple(other_zone)
        if self.current is not None and self.current.peer not in targets:
            self.current.abort()
        present = set(targets)
        for address in [a for a in self._requested if a not in present]:
            del self._requested[address]
        for waiting in (self._postponed, self._backoffs):
            for address in [a for a in waiting if a not in present]:
                del waiting[address]

    @property
    def target_count(self) -> int:
        return len(self._targets)

    def request(self, peer: Address, now_ms: int) -> None:
        """Exchange with ``peer`` as soon as the one under way is over."""
        self._requested[peer] = False
        self.handle_progress(now_ms)

    def request_urgently(self, peer: Address, now_ms: int) -> None:
        """Exchange with ``peer`` before all others, and break off the exchange under way for that."""
        if self.current is not None:
            self.current.abort()
            self._record_outcome(self.current, now_ms)
            self.current = None
        self._requested = {peer: False} | self._requested
        self._urgent = peer
        self._was_retry = True  # so it is the turn of the wanted peers
        self.handle_progress(now_ms)

    def request_soon(self, peer: Address, now_ms: int) -> None:
        """Exchange with ``peer`` after a short time, unless an exchange that ``peer`` opens settles it first.

        Of two nodes that meet, one opens at once and the other one calls this.
        """
        self._postponed.setdefault(peer, self._jittered_retry_ms(now_ms, BUSY_RETRY_MS))

    def request_at(self, peer: Address, at_ms: int) -> None:
        """Exchange with ``peer`` at ``at_ms``, unless one is planned already. This starts no exchange."""
        if peer not in self._requested:
            self._postponed.setdefault(peer, at_ms)

    def handle_synced_by_peer(self, peer: Address) -> None:
        """After an exchange that ``peer`` opened, both sides are equal: none is wanted with it any more."""
        self.has_synced = True
        self._requested.pop(peer, None)
        self._postponed.pop(peer, None)
        self._backoffs.pop(peer, None)

    def record_synced(self, peer: Address, at_ms: int) -> None:
        """This node has all that ``peer`` had at ``at_ms``."""
        self.synced_ms = at_ms if self.synced_ms is None else max(self.synced_ms, at_ms)
        self._on_synced(peer, at_ms)
        if self._router is not None:
            self._router.handle_synced(peer, at_ms)

    def request_any(self, now_ms: int) -> None:
        """Exchange with some live peer as soon as the one under way is over."""
        if self._targets and not self._requested:
            for peer in self._choose_without_backoff() or self._choose():
                self.request(peer, now_ms)

    def request_each(self, now_ms: int) -> None:
        """Exchange with a random peer; if there are at most ``FEW_PEERS``, with each.

        One of them may have what nobody else has, and in a small cluster nobody else would exchange with it
        soon.
        """
        if len(self._targets) > SMALL_CLUSTER_PEERS:
            self.request_any(now_ms)
            return
        for peer in self._targets:
            self._requested.setdefault(peer, False)
        self.handle_progress(now_ms)

    @property
    def has_next(self) -> bool:
        """True if the current exchange is over, or there is none and somebody waits for one."""
        if self.current is not None:
            return self.current.is_finished
        return bool(self._requested or self._backoffs or self._recheck_at_ms is not None)

    def handle_progress(self, now_ms: int) -> None:
        """The current exchange may be over: see what follows."""
        ended = self.current
        if ended is not None:
            if not ended.is_finished:
                return
            self.current = None
            self._record_outcome(ended, now_ms)
        self._recheck_at_ms = None
        while self.current is None:
            peer = self._next_peer()
            if peer is None:
                return
            if self._is_receiving(now_ms):
                self._recheck_at_ms = now_ms + BUSY_RETRY_MS
                return
            self._was_retry = peer not in self._requested
            self._is_repeat = self._requested.pop(peer, False)
            if self._router is not None and peer != self._urgent and not self._router.may_open(peer, now_ms):
                self._backoffs.pop(peer, None)
                continue
            self._started_ms = now_ms
            self.current = self._start_exchange(peer, now_ms)

    def handle_timer(self, now_ms: int) -> None:
        if self.current is not None:
            self.current.handle_timer(now_ms)
        if now_ms >= self._next_at_ms:
            self._next_at_ms = self._next_round_ms(now_ms)
            if self._router is not None:
                self._router.handle_periodic_round(now_ms)
            self.request_any(now_ms)
        for peer in [peer for peer, at_ms in self._postponed.items() if at_ms <= now_ms]:
            del self._postponed[peer]
            self._requested.setdefault(peer, False)
        for backoff in self._backoffs.values():
            if backoff.retry_at_ms is not None and backoff.retry_at_ms <= now_ms:
                backoff.retry_at_ms = None
        current = self.current
        if (
            current is not None
            and current.has_open_timed_out(now_ms)
            and self._requested.keys() - {current.peer}
        ):
            current.abort()  # its peer is tried again later
        self.handle_progress(now_ms)

    def next_deadline_ms(self) -> int:
        deadline = None if self.current is None else self.current.next_deadline_ms()
        deadlines = [] if deadline is None else [deadline]
        if self._recheck_at_ms is not None:
            deadlines.append(self._recheck_at_ms)
        deadlines += [
            backoff.retry_at_ms for backoff in self._backoffs.values() if backoff.retry_at_ms is not None
        ]
        return min([self._next_at_ms, *deadlines, *self._postponed.values()])

    def check_invariants(self) -> None:
        if self.current is not None:
            self.current.check_invariants()
            assert not self.current.is_finished, "an exchange is over, and nothing follows"
        else:
            is_due = self._recheck_at_ms is None and self._next_peer() is not None
            assert not is_due, "an exchange is wanted, and does not begin"

    def _next_peer(self) -> Address | None:
        """The next peer to exchange with. Wanted peers and those to be tried again take turns."""
        requested = next(iter(self._requested), None)
        retry = next((peer for peer, backoff in self._backoffs.items() if backoff.retry_at_ms is None), None)
        return requested if retry is None or (requested is not None and self._was_retry) else retry

    def _record_outcome(self, ended: Exchange, now_ms: int) -> None:
        peer = ended.peer
        backoff = self._backoffs.pop(peer, None)
        match ended.phase:
            case ExchangePhase.COMPLETE:
                self.has_synced = True
                self.completed_count += 1
                if ended.common_clock is not None:
                    self.peer_clocks.record(peer, ended.common_clock, now_ms)
                self.record_synced(peer, self._started_ms)
                if ended.roots_differ_at_end and not self._is_repeat and peer in self._targets:
                    self._requested.setdefault(peer, True)
            case ExchangePhase.POSTPONED:
                self.postponed_count += 1
                if peer in self._targets:
                    self._postponed[peer] = self._jittered_retry_ms(now_ms, BUSY_RETRY_MS)
            case _:
                self.failed_count += 1
                if peer in self._targets:
                    failure_count = 0 if backoff is None else backoff.failure_count
                    delay_ms = FAILURE_RETRY_MS << min(failure_count, BACKOFF_DOUBLINGS_MAX)
                    self._backoffs[peer] = _Backoff(
                        failure_count + 1, self._jittered_retry_ms(now_ms, delay_ms)
                    )
                    if not self._requested:
                        self._requested.update(dict.fromkeys(self._choose_without_backoff(), False))
        if self._router is not None:
            self._router.handle_ended(peer, ended.phase, now_ms)

    def _choose_without_backoff(self) -> list[Address]:
        return self._choose(lambda peer: peer not in self._backoffs)

    def _choose(self, is_eligible: Callable[[Address], bool] = lambda _: True) -> list[Address]:
        """One of the live peers for which ``is_open`` is true, or none."""
        share = self._tuning.cross_zone_share
        return choose_by_zone(
            self._rng,
            self._same_zone,
            self._other_zone,
            count=1,
            cross_zone_share=share,
            is_eligible=is_eligible,
        )

    def _jittered_retry_ms(self, now_ms: int, delay_ms: int) -> int:
        """A random time ``delay_ms`` to twice that from now, so that two nodes do not collide for ever."""
        return now_ms + delay_ms + self._rng.randrange(delay_ms + 1)

    def _next_round_ms(self, now_ms: int) -> int:
        interval = self._tuning.exchange_interval_ms
        return now_ms + interval // 2 + self._rng.randrange(interval + 1)
