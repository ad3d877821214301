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
from kvgossip.protocol.anti_entropy.initiator import Exchange, Phase
from kvgossip.protocol.anti_entropy.peer_clocks import PeerClocks
from kvgossip.protocol.peer_selection import choose_by_zone

FEW_PEERS = 2
PUT_OFF_MS = 100
"""A peer that was busy is tried again after this, and up to twice as long."""
BROKEN_MS = 500
"""A broken exchange is tried again after this, and up to twice as long."""
BROKEN_DOUBLINGS_MAX = 4
"""How often ``BROKEN_MS`` is doubled while more exchanges with the same peer break in a row."""

Begin = Callable[[Address, int], Exchange]
"""Open an exchange with a peer, at a time."""
IsReceiving = Callable[[int], bool]
"""True while an exchange that a peer opened brings entries: one of this node's own must wait for its end."""
HandleEqual = Callable[[Address, int], None]
"""Told that this node has all that a peer had at a time."""


class Router(Protocol):
    """Has a say in which exchanges begin, and is told how they end (``protocol/cross_zone/router.py``)."""

    def may_open(self, address: Address, now_ms: int) -> bool: ...

    def handle_periodic_round(self, now_ms: int) -> None: ...

    def handle_equal(self, address: Address, at_ms: int) -> None: ...

    def handle_ended(self, address: Address, phase: Phase, now_ms: int) -> None: ...


@dataclass(slots=True)
class _Broken:
    """A peer with which the last exchange broke."""

    in_a_row: int
    again_ms: int | None
    """When to try again; None: now, when it is its turn."""


class AntiEntropy:
    """The exchange under way, and those that are to follow."""

    def __init__(
        self,
        tuning: Tuning,
        rng: Random,
        begin: Begin,
        is_receiving: IsReceiving,
        handle_equal: HandleEqual,
        now_ms: int,
        router: Router | None = None,
    ) -> None:
        self._router = router
        self._urgent: Address | None = None
        """The peer of ``want_first``, for which the router is not asked."""
        self._tuning = tuning
        self._rng = rng
        self._begin = begin
        self._is_receiving = is_receiving
        self._handle_equal = handle_equal
        self._look_again_ms: int | None = None
        self._targets: Sequence[Address] = ()
        self._near: Sequence[Address] = ()
        self._far: Sequence[Address] = ()
        self._wanted: dict[Address, bool] = {}
        """The peers that are wanted, the longest wanted first. True marks a repeat, which is not repeated."""
        self._put_off: dict[Address, int] = {}
        """When to try again a peer with which an exchange was put off, because one side was busy."""
        self._broken: dict[Address, _Broken] = {}
        self._is_repeat = False
        self._was_retry = False
        self._next_at_ms = self._jittered(now_ms)
        self.current: Exchange | None = None
        self._began_ms = now_ms
        """When the current exchange began."""
        self.equal_ms: int | None = None
        """The last moment of which this node has all that some peer had then; None before the first."""
        self.has_settled = False
        """True once an exchange, whoever opened it, has left this node and its peer equal."""
        self.peer_clocks = PeerClocks()
        self.completed_count = 0
        self.broken_count = 0
        self.put_off_count = 0

    def set_targets(self, targets: Sequence[Address], far: Collection[Address] = ()) -> None:
        """Set the live peers. ``far`` are those of them in other zones.

        Breaks off an exchange with a peer that is not live, because the others wait for its end.
        """
        self._targets = tuple(targets)
        self._near = tuple(address for address in targets if address not in far)
        self._far = tuple(far)
        if self.current is not None and self.current.peer not in targets:
            self.current.break_off()
        present = set(targets)
        for address in [a for a in self._wanted if a not in present]:
            del self._wanted[address]
        for waiting in (self._put_off, self._broken):
            for address in [a for a in waiting if a not in present]:
                del waiting[address]

    @property
    def target_count(self) -> int:
        return len(self._targets)

    def want(self, peer: Address, now_ms: int) -> None:
        """Exchange with ``peer`` as soon as the one under way is over."""
        self._wanted[peer] = False
        self.handle_progress(now_ms)

    def want_first(self, peer: Address, now_ms: int) -> None:
        """Exchange with ``peer`` before all others, and break off the exchange under way for that."""
        if self.current is not None:
            self.current.break_off()
            self._count(self.current, now_ms)
            self.current = None
        self._wanted = {peer: False} | self._wanted
        self._urgent = peer
        self._was_retry = True  # so it is the turn of the wanted peers
        self.handle_progress(now_ms)

    def want_soon(self, peer: Address, now_ms: int) -> None:
        """Exchange with ``peer`` after a short time, unless an exchange that ``peer`` opens settles it first.

        Of two nodes that meet, one opens at once and the other one calls this.
        """
        self._put_off.setdefault(peer, self._soon(now_ms, PUT_OFF_MS))

    def want_at(self, peer: Address, at_ms: int) -> None:
        """Exchange with ``peer`` at ``at_ms``, unless one is planned already. This starts no exchange."""
        if peer not in self._wanted:
            self._put_off.setdefault(peer, at_ms)

    def handle_settled(self, peer: Address) -> None:
        """After an exchange that ``peer`` opened, both sides are equal: none is wanted with it any more."""
        self.has_settled = True
        self._wanted.pop(peer, None)
        self._put_off.pop(peer, None)
        self._broken.pop(peer, None)

    def note_equal(self, peer: Address, at_ms: int) -> None:
        """This node has all that ``peer`` had at ``at_ms``."""
        self.equal_ms = at_ms if self.equal_ms is None else max(self.equal_ms, at_ms)
        self._handle_equal(peer, at_ms)
        if self._router is not None:
            self._router.handle_equal(peer, at_ms)

    def want_any(self, now_ms: int) -> None:
        """Exchange with some live peer as soon as the one under way is over."""
        if self._targets and not self._wanted:
            for peer in self._choose_unbroken() or self._choose():
                self.want(peer, now_ms)

    def want_each(self, now_ms: int) -> None:
        """Exchange with a random peer; if there are at most ``FEW_PEERS``, with each.

        One of them may have what nobody else has, and in a small cluster nobody else would exchange with it
        soon.
        """
        if len(self._targets) > FEW_PEERS:
            self.want_any(now_ms)
            return
        for peer in self._targets:
            self._wanted.setdefault(peer, False)
        self.handle_progress(now_ms)

    @property
    def has_next(self) -> bool:
        """True if the current exchange is over, or there is none and somebody waits for one."""
        if self.current is not None:
            return self.current.is_over
        return bool(self._wanted or self._broken or self._look_again_ms is not None)

    def handle_progress(self, now_ms: int) -> None:
        """The current exchange may be over: see what follows."""
        ended = self.current
        if ended is not None:
            if not ended.is_over:
                return
            self.current = None
            self._count(ended, now_ms)
        self._look_again_ms = None
        while self.current is None:
            peer = self._next_peer()
            if peer is None:
                return
            if self._is_receiving(now_ms):
                self._look_again_ms = now_ms + PUT_OFF_MS
                return
            self._was_retry = peer not in self._wanted
            self._is_repeat = self._wanted.pop(peer, False)
            if self._router is not None and peer != self._urgent and not self._router.may_open(peer, now_ms):
                self._broken.pop(peer, None)
                continue
            self._began_ms = now_ms
            self.current = self._begin(peer, now_ms)

    def handle_timer(self, now_ms: int) -> None:
        if self.current is not None:
            self.current.handle_timer(now_ms)
        if now_ms >= self._next_at_ms:
            self._next_at_ms = self._jittered(now_ms)
            if self._router is not None:
                self._router.handle_periodic_round(now_ms)
            self.want_any(now_ms)
        for peer in [peer for peer, at_ms in self._put_off.items() if at_ms <= now_ms]:
            del self._put_off[peer]
            self._wanted.setdefault(peer, False)
        for broken in self._broken.values():
            if broken.again_ms is not None and broken.again_ms <= now_ms:
                broken.again_ms = None
        current = self.current
        if current is not None and current.is_unanswered(now_ms) and self._wanted.keys() - {current.peer}:
            current.break_off()  # its peer is tried again later
        self.handle_progress(now_ms)

    def next_deadline_ms(self) -> int:
        deadline = None if self.current is None else self.current.next_deadline_ms()
        again = [] if deadline is None else [deadline]
        if self._look_again_ms is not None:
            again.append(self._look_again_ms)
        again += [broken.again_ms for broken in self._broken.values() if broken.again_ms is not None]
        return min([self._next_at_ms, *again, *self._put_off.values()])

    def check_invariants(self) -> None:
        if self.current is not None:
            self.current.check_invariants()
            assert not self.current.is_over, "an exchange is over, and nothing follows"
        else:
            is_due = self._look_again_ms is None and self._next_peer() is not None
            assert not is_due, "an exchange is wanted, and does not begin"

    def _next_peer(self) -> Address | None:
        """The next peer to exchange with. Wanted peers and those to be tried again take turns."""
        wanted = next(iter(self._wanted), None)
        again = next((peer for peer, broken in self._broken.items() if broken.again_ms is None), None)
        return wanted if again is None or (wanted is not None and self._was_retry) else again

    def _count(self, ended: Exchange, now_ms: int) -> None:
        peer = ended.peer
        broken = self._broken.pop(peer, None)
        match ended.phase:
            case Phase.COMPLETE:
                self.has_settled = True
                self.completed_count += 1
                if ended.common_clock is not None:
                    self.peer_clocks.note(peer, ended.common_clock, now_ms)
                self.note_equal(peer, self._began_ms)
                if ended.roots_differ_at_end and not self._is_repeat and peer in self._targets:
                    self._wanted.setdefault(peer, True)
            case Phase.PUT_OFF:
                self.put_off_count += 1
                if peer in self._targets:
                    self._put_off[peer] = self._soon(now_ms, PUT_OFF_MS)
            case _:
                self.broken_count += 1
                if peer in self._targets:
                    before = 0 if broken is None else broken.in_a_row
                    delay_ms = BROKEN_MS << min(before, BROKEN_DOUBLINGS_MAX)
                    self._broken[peer] = _Broken(before + 1, self._soon(now_ms, delay_ms))
                    if not self._wanted:
                        self._wanted.update(dict.fromkeys(self._choose_unbroken(), False))
        if self._router is not None:
            self._router.handle_ended(peer, ended.phase, now_ms)

    def _choose_unbroken(self) -> list[Address]:
        return self._choose(lambda peer: peer not in self._broken)

    def _choose(self, is_open: Callable[[Address], bool] = lambda _: True) -> list[Address]:
        """One of the live peers for which ``is_open`` is true, or none."""
        share = self._tuning.cross_zone_share
        return choose_by_zone(self._rng, self._near, self._far, count=1, far_share=share, is_open=is_open)

    def _soon(self, now_ms: int, delay_ms: int) -> int:
        """A random time ``delay_ms`` to twice that from now, so that two nodes do not collide for ever."""
        return now_ms + delay_ms + self._rng.randrange(delay_ms + 1)

    def _jittered(self, now_ms: int) -> int:
        interval = self._tuning.exchange_interval_ms
        return now_ms + interval // 2 + self._rng.randrange(interval + 1)
