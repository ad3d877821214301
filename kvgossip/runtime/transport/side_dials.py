"""Replaces a link that a short partition has left stuck, without waiting for TCP to recover.

TCP doubles the time between its retransmissions, so after a partition a link may stay silent for as long
again as the partition lasted. A shorter silence timeout would abort slow links too. Instead, a link counts as
*stuck* from TCP's first retransmission in silence until that data is acknowledged, and meanwhile this node
tries to open a second connection to the peer. Each such attempt is a *side dial*::

    1. Probe the path with a bare TCP connect. If this connection probe fails, try again later.
    2. If the link may be replaced, open a connection and start the handshake (``handshake.py``).
    3. If it still may, send this node's last handshake message, which makes the peer close the old link.

The peer's kernel answers a connection probe, so an overloaded peer is neither mistaken for a partition nor
burdened with handshakes. A link may be replaced if both of these hold:

* It is still stuck, and carries no snapshot.
* At least ``FAILURES_MIN`` attempts in a row have failed, counting retransmission timeouts and connection
  probes. Random loss rarely does that: usually the first connect succeeds. Each such false alarm raises the
  link's threshold by one for ``FALSE_ALARM_S``.

Special cases:

* Congestion. A queue that fills suddenly delays the connects for so long that they count as failed. A late
  success shows that the path is not cut, so it cancels those failures and counts as a false alarm.
* A stale acknowledgment. The first packet after a partition may acknowledge data from before it. TCP then
  takes its timeouts for spurious, and leaves the data that was really lost for another second or more. After
  a confirmed outage, a link that makes progress only once therefore still counts as stuck.
* Many stuck links. They take turns, so that a large partition causes no more dials than a small one. When one
  is replaced, all the others are dialed.
* Fault injection, which drops frames above TCP. A link that has dropped one is stuck, and may be replaced.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from weakref import WeakKeyDictionary

from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.handlers import TransportConfig
from kvgossip.runtime.transport.link import SILENCE_TIMEOUT_S, Link

INTERVAL_S_MIN = 0.09
"""Just under the transport's tick, so that every tick may dial."""
INTERVAL_ROUND_TRIPS = 3
SILENT_S_MIN = 0.18
"""Just under Linux's shortest retransmission timeout."""
FAILURES_MIN = 3
"""As many retransmissions must be lost before the silence timeout aborts a link on a LAN."""
FALSE_ALARMS_MAX = 6
FALSE_ALARM_S = 300.0
"""How long a false alarm adds one to ``FAILURES_MIN``."""
PAUSE_S = 1.0
"""How long a link is left to the handshake, or to TCP, after a connection probe has succeeded."""
AFTER_ABORT_S = 1.5
"""Side dials outlast an aborted link by this time, which ordinary dials take to become frequent."""


def side_dial_interval_s(round_trip_s: float) -> float:
    """Return the time after which a connection probe counts as failed, and the next one starts."""
    return max(INTERVAL_S_MIN, INTERVAL_ROUND_TRIPS * round_trip_s)


@dataclass(slots=True)
class _LinkStall:
    """One period in which a link is stuck."""

    bytes_acked: int | None
    """How far TCP had come when it began, or None if fault injection is the cause."""
    interval_s: float
    failed_probe_count: int = 0
    last_open_s: float = -inf
    last_dial_s: float = -inf
    paused_until_s: float = -inf
    was_dialed_out_of_turn: bool = False
    is_outage: bool = False
    """True once TCP has timed out, and the failed probes alone would justify replacing the link."""
    replaceable_from_s: float = inf
    """If this period directly follows an outage, it needs no failures of its own from this time on."""


class SideDialer:
    """Decides when to dial beside a link, and whether the new connection replaces it."""

    def __init__(self, config: TransportConfig, *, start_dial: Callable[[Link], bool]) -> None:
        """``start_dial`` returns False if the node's limits forbid a dial."""
        self._faults = config.faults
        self._must_keep_link = config.must_keep_link
        self._start_dial = start_dial
        self._stalls: dict[Link, _LinkStall] = {}
        self._progress: WeakKeyDictionary[Link, tuple[int, float]] = WeakKeyDictionary()
        """The acknowledged bytes of each link when it last had data in flight, and since when."""
        self._awaiting_probe: list[_LinkStall] = []
        """The stalls that began before the latest probe, until that succeeds or counts as failed."""
        self._false_alarms_s: WeakKeyDictionary[Link, deque[float]] = WeakKeyDictionary()
        self._next_dial_s = -inf

    @property
    def is_active(self) -> bool:
        """True while ``poll`` should be called at the fast tick."""
        faults = self._faults
        return bool(self._stalls or (faults is not None and (faults.dropping_to or faults.dropping_from)))

    def poll(self, links: Sequence[Link], now_s: float) -> None:
        """Find the stuck links among all open ``links``, and start a dial if one is due."""
        self._update_stalls(links, now_s)
        if now_s < self._next_dial_s:
            return
        while self._awaiting_probe:
            self._awaiting_probe.pop().failed_probe_count += 1
        for link, stall in sorted(self._stalls.items(), key=lambda item: item[1].last_dial_s):
            if self._dial(link, stall, now_s):
                stall.last_dial_s, self._next_dial_s = now_s, now_s + stall.interval_s
                self._awaiting_probe = list(self._stalls.values())
                return

    def dial_all(self, now_s: float) -> None:
        """Dial beside every open link that may be replaced, because another peer has reconnected."""
        for link, stall in self._stalls.items():
            if not stall.was_dialed_out_of_turn and not link.is_lost and self.may_replace(link, now_s):
                stall.was_dialed_out_of_turn = self._dial(link, stall, now_s)

    def handle_probe_success(self, link: Link, now_s: float, *, round_trip_s: float) -> bool:
        """Return True if the dial should go on to its handshake."""
        self._awaiting_probe = []
        stall = self._stalls.get(link)
        if stall is None:
            return False
        is_congested = round_trip_s >= stall.interval_s and not link.is_lost
        if is_congested:
            stall.failed_probe_count, stall.is_outage, stall.replaceable_from_s = 0, False, inf
        if now_s < stall.paused_until_s:
            return False
        stall.paused_until_s = now_s + PAUSE_S
        if not is_congested and self.may_replace(link, now_s):
            return True
        if not stall.failed_probe_count:
            self._false_alarms_s.setdefault(link, deque(maxlen=FALSE_ALARMS_MAX)).append(now_s)
        stall.failed_probe_count = 0
        return False

    def may_replace(self, link: Link, now_s: float) -> bool:
        if link.is_lost or link.injected_drop_s is not None:
            return True
        stall = self._stalls.get(link)
        report = None if stall is None else _read_if_still_stuck(link, stall)
        if stall is None or report is None or self._must_keep_link(link.peer.address):
            return False
        if now_s >= stall.replaceable_from_s:
            return True
        failure_count = stall.failed_probe_count + report.timeout_count
        return report.timeout_count > 0 and failure_count >= self._required_failures(link, now_s)

    def _required_failures(self, link: Link, now_s: float) -> int:
        return FAILURES_MIN + sum(now_s < at_s + FALSE_ALARM_S for at_s in self._false_alarms_s.get(link, ()))

    def _dial(self, link: Link, stall: _LinkStall, now_s: float) -> bool:
        return now_s >= stall.paused_until_s and not self._is_blocked(link) and self._start_dial(link)

    def _update_stalls(self, links: Sequence[Link], now_s: float) -> None:
        stalls = {link: stall for link in links if (stall := self._find_stall(link, now_s)) is not None}
        for stall in stalls.values():
            stall.last_open_s = now_s
        if self._stalls:
            connected = {link.peer.address for link in links}
            for link, stall in self._stalls.items():
                was_aborted = link.is_lost and link.peer.address not in connected
                if (
                    was_aborted
                    and stall.bytes_acked is not None
                    and now_s < stall.last_open_s + AFTER_ABORT_S
                ):
                    stalls[link] = stall
        self._stalls = stalls

    def _find_stall(self, link: Link, now_s: float) -> _LinkStall | None:
        stall = self._stalls.get(link)
        if link.injected_drop_s is not None:
            if self._is_blocked(link):
                link.injected_drop_s = now_s
            if now_s < link.injected_drop_s + SILENCE_TIMEOUT_S:
                return stall or _LinkStall(None, INTERVAL_S_MIN)
            link.injected_drop_s = None  # the peer cannot be dialed, but the link itself works again
        if stall is not None and (continued := self._continue_stall(link, stall, now_s)) is not None:
            return continued
        report = link.read_retransmission() if link.keepalive.is_awaiting_response else None
        if report is None:
            return None
        interval_s = side_dial_interval_s(link.round_trip_s or 0.0)
        acked, since_s = self._progress.get(link, (None, now_s))
        if acked != report.bytes_acked:
            since_s = now_s
            self._progress[link] = report.bytes_acked, now_s
        # The kernel does not report a tail loss probe, so the time without progress stands in for it.
        silent_s = report.silent_s if report.timeout_count else min(report.silent_s, now_s - since_s)
        return (
            _LinkStall(report.bytes_acked, interval_s) if silent_s >= max(SILENT_S_MIN, interval_s) else None
        )

    def _continue_stall(self, link: Link, stall: _LinkStall, now_s: float) -> _LinkStall | None:
        if link.is_lost:
            return stall
        report = link.read_retransmission()
        if report is None:
            return None
        if report.bytes_acked == stall.bytes_acked:
            if report.timeout_count and stall.failed_probe_count >= self._required_failures(link, now_s):
                stall.is_outage = True
            return stall
        if not stall.is_outage:
            return None
        due_s = now_s + stall.interval_s - report.silent_s
        return _LinkStall(
            report.bytes_acked, stall.interval_s, paused_until_s=due_s, replaceable_from_s=due_s
        )

    def _is_blocked(self, link: Link) -> bool:
        return self._faults is not None and self._faults.is_partitioned_from(link.peer.address)


def _read_if_still_stuck(link: Link, stall: _LinkStall) -> tcp.Retransmission | None:
    """Return the kernel's current report, unless any data was acknowledged since the stall began."""
    report = link.read_retransmission()
    return report if report is not None and report.bytes_acked == stall.bytes_acked else None
