"""Paces the handshakes with far peers, so that a heal does not congest the link between two sites.

A heal makes all pairs of nodes reachable at once, and a handshake takes 4.8 kB. On a narrow link, they would
delay the repair, which needs only a few links, and each other for so long that they time out and start again.

A dial to a far peer therefore needs a *turn* once TCP has connected. Without one it ends, and the peer
*waits*. Like TCP, a node starts with one turn, and adapts to the *delay* of its handshakes, which is their
duration beyond the round trips of an idle path:

* After a handshake without delay, more turns run at once, so a wide link needs only a few rounds.
* After a delayed one, the node returns to one turn, and pauses in proportion to the delay. The nodes on a
  narrow link thus share it without knowing of each other, and keep its queue short.

After a partition, the node with the lowest address of its site begins with the lowest far address, so that
the zones' gateways meet first, and anti-entropy on that link repairs both sites. The site's first eight nodes
also begin at once with the peer in another zone for which they have the most writes. Writes within a zone
earn no such turn, because every node forwards the same ones. The other nodes give the repair a head start,
and then follow in the order of their addresses. Later turns go to the peers for which the most frames were
meant.

A frozen peer, or a proxy in front of a dead one, accepts every TCP connect, and so is always waiting or in a
turn. A peer whose handshake has failed therefore goes last, and its wait no longer excuses its silence.

This module does no I/O, so that the simulated benchmark follows the same rules.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from kvgossip.model.ids import Address

FAR_ROUND_TRIP_S = 0.040
"""A handshake with this round trip shows a far peer, even behind a TCP proxy. A busy host takes less."""
HANDSHAKE_ROUND_TRIPS = 4
"""One each for TCP, TLS, the WebSocket upgrade and the proofs."""
TOLERATED_DELAY_S = 0.025
"""CPU time and jitter explain this much. A handshake's own bytes take as long at 1.5 Mbit/s."""
TURNS_GAINED = 3
PAUSE_PER_DELAY = 20
PAUSE_S_PER_PEER = 0.1
"""Limits a pause by the number of far peers, because packet loss delays a handshake too."""
TURN_S = 1.0
"""A handshake loses its turn once it is delayed by this much, or by the longest pause."""
CONNECT_ROUND_TRIPS = 2
CONNECT_S = 0.05
"""A waiting peer that has died holds its turn for this long, plus ``CONNECT_ROUND_TRIPS``."""
HEAD_START_ROUND_TRIPS = 12
"""About one handshake and one round of anti-entropy."""
START_SPACING_S = 0.05
EARLY_WRITERS_MAX = 8
"""More early handshakes would delay anti-entropy, which delivers the same writes anyway."""
PROBE_BYTES_MAX = 16
"""A write frame of up to this size is an empty probe."""
WRITES_RECENT_S = 3.0
PATHS_MAX = 4_096


@dataclass(slots=True)
class _Path:
    """What is known of the way to a peer. It outlasts the peer's links, and a partition of any length."""

    round_trip_s: float = inf
    """The shortest one."""
    is_slow: bool = False
    written_bytes: int = 0
    """The size of the writes for the peer since they last paused for ``WRITES_RECENT_S``."""
    written_s: float = -inf
    failed_s: float = -inf
    """When a handshake last failed or outlasted its turn, unless the peer has responded since."""

    @property
    def is_far(self) -> bool:
        return self.is_slow or self.round_trip_s >= FAR_ROUND_TRIP_S

    def recent_bytes(self, now_s: float) -> int:
        return self.written_bytes if now_s < self.written_s + WRITES_RECENT_S else 0


@dataclass(slots=True)
class _Turn:
    ends_s: float
    path: _Path
    started_s: float | None = None
    """When the TCP connect began, once it has succeeded."""


class HandshakePacer:
    """``dial`` starts a dial to a peer whose turn has come, or returns False if that needs none any more.

    ``find_lost`` returns the peers that have become unreachable, or whose links are stuck. ``find_lower``
    returns the connected peers whose addresses are lower than this node's.
    """

    def __init__(
        self,
        dial: Callable[[Address], bool],
        *,
        find_lost: Callable[[], Iterable[Address]],
        find_lower: Callable[[], Iterable[Address]],
    ) -> None:
        self._dial = dial
        self._find_lost = find_lost
        self._find_lower = find_lower
        self._paths: dict[Address, _Path] = {}
        self._waiting: dict[Address, int] = {}
        """The number of frames that were meant for each waiting peer."""
        self._turns: dict[Address, _Turn] = {}
        self._turn_count = 1
        self._paused_until_s = -inf
        self._head_start_until_s = -inf
        self._may_write_early = True
        self._healed_s = -inf
        """When a lost far peer last reconnected. Earlier failures may have been the partition's."""

    @property
    def is_active(self) -> bool:
        """True while ``poll`` should be called about ten times a second."""
        return bool(self._waiting or self._turns)

    def is_pending(self, address: Address) -> bool:
        return address in self._waiting or address in self._turns

    def is_excused(self, address: Address) -> bool:
        """Return True if the peer's silence proves nothing, because it has not had its chance yet."""
        return self.is_pending(address) and self._paths[address].failed_s <= self._healed_s

    def is_waiting(self, address: Address) -> bool:
        return address in self._waiting

    def may_dial(self, address: Address) -> bool:
        turn = self._turns.get(address)
        return address not in self._waiting and (turn is None or turn.started_s is None)

    # -- what is known of the peers

    def record_round_trip(self, address: Address, round_trip_s: float) -> None:
        path = self._paths.setdefault(address, _Path())
        path.round_trip_s = min(path.round_trip_s, round_trip_s)
        if len(self._paths) > PATHS_MAX:
            del self._paths[next(other for other in self._paths if not self.is_pending(other))]

    def record_slow(self, address: Address, is_slow: bool) -> None:
        """Record whether the peer counts as far, whatever its round trip."""
        if (path := self._paths.get(address)) is not None:
            path.is_slow = is_slow

    def record_frame(self, address: Address, now_s: float, *, write_bytes: int) -> None:
        """``write_bytes`` is the frame's size if it carries writes to another zone, and otherwise 0."""
        if write_bytes and (path := self._paths.get(address)) is not None:
            data_bytes = write_bytes if write_bytes > PROBE_BYTES_MAX else 0
            path.written_bytes, path.written_s = path.recent_bytes(now_s) + data_bytes, now_s
        if address in self._waiting:
            self._waiting[address] += 1

    # -- the steps of a dial

    def admit(self, address: Address, now_s: float, *, connect_s: float) -> bool:
        """Return True if a dial whose TCP connect took ``connect_s`` may go on. It must then ``finish``."""
        if address not in self._turns:
            if not self._is_far(address):
                return True
            self._begin_if_idle(address, now_s, was_lost=False)
            if address not in self._turns:
                self._waiting.setdefault(address, 0)
            self.poll(now_s, connected=address)
        turn = self._turns.get(address)
        if turn is None or turn.started_s is not None:
            return False
        turn.started_s = now_s - connect_s
        idle_s = HANDSHAKE_ROUND_TRIPS * turn.path.round_trip_s
        turn.ends_s = turn.started_s + idle_s + max(TURN_S, self._longest_pause_s())
        return True

    def finish(self, address: Address, now_s: float, *, is_complete: bool, has_failed: bool = False) -> None:
        """End the turn of an admitted dial. One that ended early does not show that the link is wide.

        A dial that ended early because another link is open has not failed.
        """
        if (path := self._paths.get(address)) is not None:
            path.failed_s = now_s if has_failed else -inf
        turn = self._turns.get(address)
        if turn is not None and turn.started_s is not None:
            self._end_turn(address, now_s)
            if is_complete and now_s >= self._paused_until_s:
                self._turn_count += TURNS_GAINED
            self.poll(now_s)

    def handle_linked(self, address: Address, now_s: float, *, was_lost: bool) -> None:
        """Record that a link has opened, whichever side dialed."""
        self._waiting.pop(address, None)
        if (path := self._paths.get(address)) is not None:
            path.failed_s = -inf
        if was_lost and self._is_far(address):
            self._healed_s = now_s
            self._begin_if_idle(address, now_s, was_lost=True)
            self.poll(now_s)

    def poll(self, now_s: float, *, connected: Address | None = None) -> None:
        """End the overdue turns, and give the free ones to waiting peers. ``connected`` needs no new dial."""
        for address in [address for address, turn in self._turns.items() if now_s >= turn.ends_s]:
            if self._turns[address].started_s is not None:
                self._turns[address].path.failed_s = now_s
            self._end_turn(address, now_s)
        while self._waiting and len(self._turns) < self._turn_count and now_s >= self._paused_until_s:
            address = min(self._waiting, key=lambda address: self._rank(address, now_s))
            is_urgent = self._may_write_early and self._paths[address].recent_bytes(now_s)
            if now_s < self._head_start_until_s and not is_urgent:
                return
            self._give_turn(address, now_s, connected)

    # -- private

    def _give_turn(self, address: Address, now_s: float, connected: Address | None) -> None:
        del self._waiting[address]
        if address == connected or self._dial(address):
            path = self._paths[address]
            self._turns[address] = _Turn(now_s + CONNECT_S + CONNECT_ROUND_TRIPS * path.round_trip_s, path)

    def _begin_if_idle(self, reached: Address, now_s: float, *, was_lost: bool) -> None:
        """If a lost peer was reached, let all the others wait too, which saves their TCP connects."""
        if self.is_active or now_s < self._paused_until_s:
            return
        self._turn_count = 1
        lost = [*filter(self._is_far, self._find_lost())]
        if was_lost or (reached in lost and self._paths[reached].failed_s == -inf):
            self._waiting = dict.fromkeys(lost, 0)
            if position := sum(not self._is_far(address) for address in self._find_lower()):
                head_start_s = HEAD_START_ROUND_TRIPS * self._paths[reached].round_trip_s
                self._head_start_until_s = now_s + head_start_s + position * START_SPACING_S
                self._may_write_early = position < EARLY_WRITERS_MAX
            elif lost:
                self._give_turn(min(lost), now_s, reached)
                self._turn_count += any(self._paths[other].recent_bytes(now_s) for other in self._waiting)

    def _end_turn(self, address: Address, now_s: float) -> None:
        turn = self._turns.pop(address)
        if turn.started_s is None:
            return
        delay_s = now_s - turn.started_s - HANDSHAKE_ROUND_TRIPS * turn.path.round_trip_s
        if delay_s > TOLERATED_DELAY_S:
            self._turn_count = 1
            self._paused_until_s = now_s + min(PAUSE_PER_DELAY * delay_s, self._longest_pause_s())

    def _rank(self, address: Address, now_s: float) -> tuple[float, int, int, Address]:
        path = self._paths[address]
        return path.failed_s, -path.recent_bytes(now_s), -self._waiting[address], address

    def _is_far(self, address: Address) -> bool:
        return address in self._paths and self._paths[address].is_far

    def _longest_pause_s(self) -> float:
        return PAUSE_S_PER_PEER * sum(path.is_far for path in self._paths.values())
