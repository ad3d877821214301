"""Schedules exchanges, one at a time, so that bulk data is pulled from only one peer.

A periodic, jittered timer starts an exchange with a random live peer. An immediate exchange is requested at
startup, after a join, when a partition heals, and when gossip had to drop an update. An exchange that ends
with different Merkle roots, because of concurrent writes, is repeated at most once. An exchange that was
postponed because either side was busy is retried soon.

After a failed exchange, another peer is tried immediately. The failed peer is retried with exponential
backoff, and is not chosen at random while other peers are available. It may be alive according to the other
members but unreachable from this node, and waiting for it would starve the reachable peers.

In a cluster with zones, an ``ExchangeRouter`` may delay or replace an exchange with another zone.
"""

from collections.abc import Callable, Collection, Sequence, Set
from dataclasses import dataclass
from enum import Enum, auto
from random import Random
from typing import Protocol

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.component import Component
from kvgossip.replica.interface.effects import Now
from kvgossip.replica.membership.peer_selection import choose_by_zone
from kvgossip.replica.repair.clock_swap import PeerClocks
from kvgossip.replica.repair.initiator import Exchange, ExchangePhase
from kvgossip.replica.repair.repair_log import OnRepairEnded

SMALL_CLUSTER_PEERS = 2
"""With up to this many live peers, ``request_each`` syncs with all of them."""
JOIN_EXCHANGES_MAX = 16
"""About this many peers sync with a node that has just become live, and it syncs with as many.

Hundreds of exchanges would overload the node, and its peers would then suspect it.
"""
BUSY_RETRY_MS = 100
"""The longest retry delay for a busy peer. Jitter can double it."""
BUSY_RETRY_MS_MIN = 10
"""The first retry delay in a small cluster, where many repairs take only milliseconds."""
FAILURE_RETRY_MS = 500
"""The initial retry delay after a failed exchange. Jitter can double it."""
BACKOFF_DOUBLINGS_MAX = 4
"""How many times consecutive failures with one peer double ``FAILURE_RETRY_MS``."""

type StartExchange = Callable[[Address, int], Exchange]
"""Opens an exchange, given the peer and the current time."""
type IsBusy = Callable[[int], bool]
"""Given the current time, returns True while this node must not start an exchange.

That is the case while a peer's exchange is pushing entries here, during a tombstone GC pass, and during a
snapshot transfer.
"""
type OnSynced = Callable[[Address, int, Exchange | None], None]
"""Called when this node has all the data that a peer had at the given time, the start of an exchange.

The exchange is passed if this node was the initiator.
"""


class Attempt(Enum):
    FIRST = auto()
    REPEAT = auto()
    """Follows an exchange that ended with different Merkle roots, and is not repeated again."""


@dataclass(slots=True)
class Backoff:
    """The retry state of a peer whose last exchange failed."""

    failure_count: int
    retry_at_ms: int | None
    """When to retry, or None if the retry is already due."""

    @property
    def is_due(self) -> bool:
        return self.retry_at_ms is None


class ExchangeRouter(Protocol):
    """Approves exchanges and observes their outcomes (``repair/zones/router.py``)."""

    def approve_outgoing(self, address: Address, now_ms: int) -> bool: ...

    def handle_periodic_round(self, now_ms: int) -> None: ...

    def handle_synced(self, address: Address, at_ms: int) -> None: ...

    def handle_ended(self, address: Address, phase: ExchangePhase, now_ms: int) -> None: ...


class ExchangeScheduler(Component):
    """Tracks the current exchange and chooses the next one. The *targets* are all live peers."""

    is_writer = True

    def __init__(
        self,
        tuning: Tuning,
        rng: Random,
        start_exchange: StartExchange,
        is_busy: IsBusy,
        on_synced: OnSynced,
        now_ms: int,
        router: ExchangeRouter | None = None,
        on_ended: OnRepairEnded = lambda *_: None,
    ) -> None:
        self._on_ended = on_ended
        self._router = router
        self._urgent_peer: Address | None = None
        """The peer passed to ``request_urgently``, which bypasses the router."""
        self._tuning = tuning
        self._rng = rng
        self._start_exchange = start_exchange
        self._is_busy = is_busy
        self._on_synced = on_synced
        self._recheck_at_ms: int | None = None
        """When to try again to start an exchange that ``is_busy`` has held back."""
        self._targets: Sequence[Address] = ()
        self._same_zone: Sequence[Address] = ()
        self._other_zone: Sequence[Address] = ()
        self._queue = ExchangeQueue()
        self._current_attempt = Attempt.FIRST
        self._periodic_at_ms = self._next_periodic_ms(now_ms)
        self.current: Exchange | None = None
        self._started_ms = now_ms
        self._held_since_ms: int | None = None
        """When an exchange was first held back or postponed, if none has completed since."""
        self.has_synced = False
        """True once an exchange, initiated by either side, has brought this node in sync with a peer."""
        self.peer_clocks = PeerClocks()
        self.completed_count = 0
        self.failed_count = 0
        self.postponed_count = 0

    def set_targets(
        self,
        targets: Sequence[Address],
        other_zone: Collection[Address] = (),
        unwatched: Set[Address] = frozenset(),
    ) -> None:
        """Set the live peers, of which ``other_zone`` are in other zones. The ``unwatched`` are never chosen.

        Aborts the current exchange if its peer is no longer live, because it blocks all others.
        """
        self._targets = tuple(targets)
        far = set(other_zone)
        self._same_zone = tuple(address for address in targets if address not in far)
        self._other_zone = tuple(address for address in other_zone if address not in unwatched)
        if self.current is not None and self.current.peer not in targets:
            self.current.abort()
        self._queue.retain(targets)

    @property
    def delayed_since_ms(self) -> int | None:
        """Since when exchanges have been waiting for a busy node or repairing differences, or None."""
        if self._held_since_ms is None and self.current is not None and self.current.is_receiving:
            return self._started_ms
        return self._held_since_ms

    def exchange_with(self, peer: Address) -> Exchange | None:
        exchange = self.current
        return exchange if exchange is not None and exchange.peer == peer else None

    def find_session(self, peer: Address, session: int) -> Exchange | None:
        exchange = self.exchange_with(peer)
        return exchange if exchange is not None and exchange.session == session else None

    def abort_current(self) -> None:
        if self.current is not None:
            self.current.abort()

    def request(self, peer: Address, now_ms: int) -> None:
        """Request an exchange with ``peer``, to start when the current one finishes."""
        self._queue.requested[peer] = Attempt.FIRST
        self.handle_progress(now_ms)

    def request_urgently(self, peer: Address, now_ms: int) -> None:
        """Abort the current exchange and start one with ``peer`` ahead of all others.

        A leaving node uses this to hand over its writes.
        """
        if self.current is not None:
            self.current.abort()
            self._record_outcome(self.current, now_ms)
            self.current = None
        self._queue.put_first(peer)
        self._urgent_peer = peer
        self.handle_progress(now_ms)

    def request_soon(self, peer: Address, now_ms: int) -> None:
        """Request an exchange after a short delay, unless ``peer`` initiates and completes one first.

        When two nodes connect, one initiates immediately and the other calls this.
        """
        self._queue.postponed.setdefault(peer, self._jittered_retry_ms(now_ms, BUSY_RETRY_MS))

    def request_after_join(
        self, peer: Address, now_ms: int, *, goes_first: bool, is_needed: bool = False
    ) -> None:
        """Request an exchange with a peer that has become live. In a large cluster, only a few nodes do.

        The peer usually does the same at the same time, so the node that does not go first waits briefly.
        """
        live_count = 0 if is_needed else len(self._same_zone) + len(self._other_zone)
        if live_count > JOIN_EXCHANGES_MAX and self._rng.random() >= JOIN_EXCHANGES_MAX / live_count:
            return
        if goes_first:
            self.request(peer, now_ms)
        else:
            self.request_soon(peer, now_ms)

    def request_at(self, peer: Address, at_ms: int) -> None:
        """Schedule an exchange for ``at_ms``, unless one is already planned. Never starts one directly."""
        if peer not in self._queue.requested:
            self._queue.postponed.setdefault(peer, at_ms)

    def handle_synced_by_peer(self, peer: Address) -> None:
        """Cancel planned exchanges with ``peer``, because its own exchange has synced both sides."""
        self.has_synced = True
        self._queue.remove(peer)

    def record_synced(self, peer: Address, at_ms: int, initiated: Exchange | None = None) -> None:
        """Record that this node has all the data that ``peer`` had at ``at_ms``."""
        self._on_synced(peer, at_ms, initiated)
        if self._router is not None:
            self._router.handle_synced(peer, at_ms)

    def request_any(self, now_ms: int) -> None:
        """Request an exchange with a random live peer, unless one is already requested."""
        if not self._queue.requested:
            peer = self._choose_without_backoff()
            if peer is None:
                peer = self._choose()
            if peer is not None:
                self.request(peer, now_ms)

    def request_each(self, now_ms: int) -> None:
        """Request an exchange with every peer in a small cluster, and otherwise with a random one.

        A peer may have the only copy of a write, and in a small cluster no other node would sync with it
        soon.
        """
        if len(self._targets) > SMALL_CLUSTER_PEERS:
            self.request_any(now_ms)
            return
        for peer in self._targets:
            self._queue.requested.setdefault(peer, Attempt.FIRST)
        self.handle_progress(now_ms)

    def has_work(self) -> bool:
        """True if ``handle_progress`` has work: an exchange has finished, or ``is_busy`` held one back."""
        if self.current is not None:
            return self.current.is_finished
        return self._recheck_at_ms is not None

    def handle_progress(self, now_ms: int) -> None:
        ended = self.current
        if ended is not None:
            if not ended.is_finished:
                return
            self.current = None
            self._record_outcome(ended, now_ms)
        self._recheck_at_ms = None
        while self.current is None:
            peer = self._queue.next_peer()
            if peer is None:
                if not self._queue.postponed:
                    self._held_since_ms = None
                return
            if self._is_busy(now_ms):
                self._record_held(now_ms)
                self._recheck_at_ms = now_ms + BUSY_RETRY_MS
                return
            self._current_attempt = self._queue.take_turn(peer)
            if self._is_approved(peer, now_ms):
                self._started_ms = now_ms
                self.current = self._start_exchange(peer, now_ms)
            else:
                # The router has refused this peer and arranges a replacement, so do not retry it here.
                self._queue.backoffs.pop(peer, None)

    def react(self, now: Now) -> None:
        self.handle_progress(now.monotonic_ms)

    def run_due(self, now_ms: int) -> None:
        """The timer is that of ``AntiEntropy``, which holds it back while the node cannot write."""
        if self.current is not None:
            self.current.handle_timer(now_ms)
        if now_ms >= self._periodic_at_ms:
            self._periodic_at_ms = self._next_periodic_ms(now_ms)
            if self._router is not None:
                self._router.handle_periodic_round(now_ms)
            self.request_any(now_ms)
        self._queue.release_due_peers(now_ms)
        self._abort_if_blocking_others(now_ms)
        self.handle_progress(now_ms)

    def next_due_ms(self) -> int:
        deadlines_ms = [self._periodic_at_ms, *self._queue.deadlines_ms()]
        exchange_ms = None if self.current is None else self.current.next_deadline_ms()
        if exchange_ms is not None:
            deadlines_ms.append(exchange_ms)
        if self._recheck_at_ms is not None:
            deadlines_ms.append(self._recheck_at_ms)
        return min(deadlines_ms)

    def check_invariants(self) -> None:
        if self.current is not None:
            self.current.check_invariants()
            assert not self.current.is_finished, "an exchange is over, and nothing follows"
        else:
            is_due = self._recheck_at_ms is None and self._queue.next_peer() is not None
            assert not is_due, "an exchange is wanted, and does not begin"

    def _record_held(self, now_ms: int) -> int:
        """Return how long exchanges have been held back."""
        if self._held_since_ms is None:
            self._held_since_ms = now_ms
        return now_ms - self._held_since_ms

    def _busy_delay_ms(self, held_ms: int) -> int:
        """The delay grows with the wait so far, and by 1 ms per peer, because all may be asking one node."""
        return min(max(BUSY_RETRY_MS_MIN, len(self._targets)) + held_ms // 8, BUSY_RETRY_MS)

    def _is_approved(self, peer: Address, now_ms: int) -> bool:
        if self._router is None or peer == self._urgent_peer:
            return True
        return self._router.approve_outgoing(peer, now_ms)

    def _abort_if_blocking_others(self, now_ms: int) -> None:
        """Do not keep other peers waiting for a peer that has not even responded to the opening request."""
        current = self.current
        if current is not None and current.has_open_timed_out(now_ms):
            others_are_waiting = any(peer != current.peer for peer in self._queue.requested)
            if others_are_waiting:
                current.abort()  # its peer is tried again later

    def _record_outcome(self, ended: Exchange, now_ms: int) -> None:
        peer = ended.peer
        self._on_ended(ended.tally, ended.outcome, now_ms)
        backoff = self._queue.backoffs.pop(peer, None)
        match ended.phase:
            case ExchangePhase.COMPLETE:
                self.has_synced = True
                self.completed_count += 1
                self._held_since_ms = None
                if ended.common_clock is not None:
                    self.peer_clocks.record(peer, ended.common_clock, now_ms)
                self.record_synced(peer, self._started_ms, ended)
                may_repeat = self._current_attempt is Attempt.FIRST and peer in self._targets
                if ended.roots_differ_at_end and may_repeat:
                    self._queue.requested.setdefault(peer, Attempt.REPEAT)
            case ExchangePhase.POSTPONED:
                self.postponed_count += 1
                delay_ms = self._busy_delay_ms(self._record_held(now_ms))
                if peer in self._targets:
                    self._queue.postponed[peer] = self._jittered_retry_ms(now_ms, delay_ms)
            case _:
                self.failed_count += 1
                if peer in self._targets:
                    self._back_off(peer, backoff, now_ms)
        if self._router is not None:
            self._router.handle_ended(peer, ended.phase, now_ms)

    def _back_off(self, peer: Address, previous: Backoff | None, now_ms: int) -> None:
        failure_count = 0 if previous is None else previous.failure_count
        delay_ms = FAILURE_RETRY_MS * 2 ** min(failure_count, BACKOFF_DOUBLINGS_MAX)
        self._queue.backoffs[peer] = Backoff(failure_count + 1, self._jittered_retry_ms(now_ms, delay_ms))
        if not self._queue.requested:
            other_peer = self._choose_without_backoff()
            if other_peer is not None:
                self._queue.requested[other_peer] = Attempt.FIRST

    def _choose_without_backoff(self) -> Address | None:
        return self._choose(lambda peer: peer not in self._queue.backoffs)

    def _choose(self, is_eligible: Callable[[Address], bool] = lambda _: True) -> Address | None:
        chosen = choose_by_zone(
            self._rng, self._same_zone, self._other_zone, count=1, is_eligible=is_eligible
        )
        return chosen[0] if chosen else None

    def _jittered_retry_ms(self, now_ms: int, delay_ms: int) -> int:
        """Return a time one to two ``delay_ms`` from now, so that two nodes do not collide repeatedly."""
        return now_ms + delay_ms + self._rng.randrange(delay_ms + 1)

    def _next_periodic_ms(self, now_ms: int) -> int:
        interval = self._tuning.exchange_interval_ms
        return now_ms + interval // 2 + self._rng.randrange(interval + 1)


class ExchangeQueue:
    """The peers that are waiting for an exchange. Each waits in one or more of three places:

    * ``requested``: its exchange may start now. The oldest request goes first.
    * ``postponed``: it moves to ``requested`` at a set time.
    * ``backoffs``: its last exchange failed, and it is retried at a set time.

    Requests and due retries take turns, so that an unreachable peer neither starves the others nor is
    starved.
    """

    def __init__(self) -> None:
        self.requested: dict[Address, Attempt] = {}
        self.postponed: dict[Address, int] = {}
        self.backoffs: dict[Address, Backoff] = {}
        self._prefers_requested = False
        """True if it is the turn of a requested exchange, and False if it is that of a retry."""

    def put_first(self, peer: Address) -> None:
        self.requested = {peer: Attempt.FIRST} | self.requested
        self._prefers_requested = True

    def remove(self, peer: Address) -> None:
        self.requested.pop(peer, None)
        self.postponed.pop(peer, None)
        self.backoffs.pop(peer, None)

    def retain(self, targets: Sequence[Address]) -> None:
        present = set(targets)
        for waiting in (self.requested, self.postponed, self.backoffs):
            for address in list(waiting):
                if address not in present:
                    del waiting[address]

    def release_due_peers(self, now_ms: int) -> None:
        """Make the peers whose delay or backoff has passed available to ``next_peer``."""
        for peer in [peer for peer, at_ms in self.postponed.items() if at_ms <= now_ms]:
            del self.postponed[peer]
            self.requested.setdefault(peer, Attempt.FIRST)
        for backoff in self.backoffs.values():
            if backoff.retry_at_ms is not None and backoff.retry_at_ms <= now_ms:
                backoff.retry_at_ms = None

    def next_peer(self) -> Address | None:
        requested = next(iter(self.requested), None)
        retry = next((peer for peer, backoff in self.backoffs.items() if backoff.is_due), None)
        if requested is None:
            return retry
        if retry is None:
            return requested
        return requested if self._prefers_requested else retry

    def take_turn(self, peer: Address) -> Attempt:
        """Record that ``peer`` gets its exchange. A backoff stays, so that further failures are counted."""
        is_retry = peer not in self.requested
        self._prefers_requested = is_retry  # the other kind goes next
        return self.requested.pop(peer, Attempt.FIRST)

    def deadlines_ms(self) -> list[int]:
        retries_ms = [
            backoff.retry_at_ms for backoff in self.backoffs.values() if backoff.retry_at_ms is not None
        ]
        return [*retries_ms, *self.postponed.values()]
