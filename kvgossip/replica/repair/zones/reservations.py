"""Tracks running transfers with other zones, so that no other exchange duplicates them.

An anti-entropy exchange with another zone reserves that zone for its peer. For example, while this node
repairs B1, and for a short time afterward, an exchange with B2 has to wait. B2 then gets the data from B1.
Each zone has at most one reservation, which expires when its peer falls silent.

Exchanges also wait while a zone is pushing a backlog of writes. Suppose that B1 has megabytes of writes to
push to this node over a slow link. Anti-entropy would find them missing, and fetch them a second time. B1
therefore sends a ``BACKLOG_NOTICE`` ahead of each large push, and anti-entropy with zone B waits until
shortly after that push has arrived. If the receiver is not the gateway, which runs anti-entropy, B1 sends
the gateway the notice too, and later ``BACKLOG_DELIVERED``. That also withdraws the notice of a lost push.
"""

from dataclasses import dataclass
from enum import Enum, auto

from kvgossip.config import Tuning
from kvgossip.model.ids import Address
from kvgossip.replica.gossip.zones.remote_zone import ANNOUNCED_TIMEOUTS
from kvgossip.replica.membership.zone_map import ZoneMap, ZoneMember
from kvgossip.wire import messages
from kvgossip.wire.push_kinds import (
    PushKind,
    push_kind,
)

OPENED_TIMEOUTS = 2
"""How long a reservation lasts after an exchange opens, in multiples of ``exchange_timeout_ms``."""
IDLE_TIMEOUTS = 8
"""In the same unit, how long a reservation lasts after each further message of its exchange."""
ENDED_TIMEOUTS = 2
"""In the same unit, how long a reservation outlasts an exchange that transferred entries."""
BACKLOG_MS_MAX = 60_000
"""The longest that an unbroken series of pushes can delay anti-entropy."""


class ZoneReservations:
    def __init__(self, tuning: Tuning) -> None:
        self._timeout_ms = tuning.exchange_timeout_ms
        self._reservations: dict[str, _Reservation] = {}
        self._backlogs: dict[str, _Backlog] = {}

    def set_map(self, zone_map: ZoneMap) -> None:
        """Forget the transfers of members that are no longer live."""
        live = zone_map.other_zones
        self._backlogs = {zone: backlog for zone, backlog in self._backlogs.items() if zone in live}
        for zone, reservation in list(self._reservations.items()):
            holder = zone_map.find(reservation.peer)
            if holder is None or not holder.is_live:
                del self._reservations[zone]

    def is_reserved(self, zone: str, now_ms: int) -> bool:
        reservation = self._reservations.get(zone)
        return reservation is not None and now_ms < reservation.until_ms

    def is_blocked(self, peer: ZoneMember, now_ms: int) -> bool:
        """True if an exchange with ``peer`` would probably repeat a transfer that is under way."""
        backlog = self._backlogs.get(peer.zone)
        if backlog is not None and now_ms < min(backlog.until_ms, backlog.since_ms + BACKLOG_MS_MAX):
            return True
        return self.is_reserved(peer.zone, now_ms) and self._reservations[peer.zone].peer != peer.address

    def reserve(self, peer: ZoneMember, now_ms: int) -> None:
        """Reserve the zone of ``peer``, because an exchange with it found different Merkle roots.

        This extends a reservation that ``peer`` already holds, and leaves that of another peer alone.
        """
        until_ms = now_ms + OPENED_TIMEOUTS * self._timeout_ms
        if not self.is_reserved(peer.zone, now_ms):
            self._reservations[peer.zone] = _Reservation(peer.address, until_ms)
        elif self._reservations[peer.zone].peer == peer.address:
            self._reservations[peer.zone].renew(until_ms)

    def observe(self, peer: ZoneMember, message: messages.Message, now_ms: int) -> None:
        match message:
            case messages.RumorPush(sequence) if (
                push_kind(sequence) is PushKind.BACKLOG_NOTICE and peer.is_live
            ):
                self._record_backlog_notice(peer, now_ms)
            case messages.RumorPush(sequence, entries) if (
                entries or push_kind(sequence) is PushKind.BACKLOG_DELIVERED
            ):
                self._record_push(peer, now_ms)
            # A chunk only shows that the peer is active. The offer of its entry counts as the transfer.
            case messages.Compare() | messages.ChunkAsk() | messages.Chunk():
                self._record_progress(peer, now_ms, has_transferred=False)
            case messages.DeltaOpen() | messages.DeltaOpened():
                self._record_progress(peer, now_ms, has_transferred=False)
            case messages.Compared():
                has_transferred = bool(message.entries or message.offers)
                self._record_progress(peer, now_ms, has_transferred=has_transferred)
            case messages.Fetch() | messages.Fetched() | messages.Give() | messages.Given():
                self._record_progress(peer, now_ms, has_transferred=True)
            # With ``is_busy``, ``ExchangeOver`` only asks for a retry, so it releases nothing.
            case messages.ClockShare() | messages.ExchangeOver(is_busy=False):
                self.record_ended(peer, now_ms)

    def record_ended(self, peer: ZoneMember, now_ms: int) -> None:
        """End the exchange with ``peer``, and release its zone unless entries were recently transferred.

        After a transfer the zone stays reserved for a while, so that ``peer`` can spread the entries there.
        """
        reservation = self._running_with(peer)
        if reservation is None:
            return
        if reservation.stage is _ReservationStage.TRANSFERRING:
            reservation.cooldown_until_ms = now_ms + ENDED_TIMEOUTS * self._timeout_ms
        reservation.stage = _ReservationStage.ENDED
        # Backlogs may delay anti-entropy only for a limited time, which starts over after each exchange.
        self._backlogs.pop(peer.zone, None)

    def _record_backlog_notice(self, writer: ZoneMember, now_ms: int) -> None:
        since_ms = now_ms
        earlier = self._backlogs.get(writer.zone)
        if earlier is not None and now_ms < earlier.until_ms:
            since_ms = earlier.since_ms  # the series continues
        until_ms = now_ms + ANNOUNCED_TIMEOUTS * self._timeout_ms
        self._backlogs[writer.zone] = _Backlog(writer.address, since_ms, until_ms)

    def _record_push(self, writer: ZoneMember, now_ms: int) -> None:
        """Shorten the delay once an announced push arrives. If more follow, the writer soon says so."""
        backlog = self._backlogs.get(writer.zone)
        if backlog is not None and backlog.writer == writer.address:
            backlog.until_ms = min(backlog.until_ms, now_ms + self._timeout_ms)

    def _record_progress(self, peer: ZoneMember, now_ms: int, *, has_transferred: bool) -> None:
        reservation = self._running_with(peer)
        if reservation is not None:
            reservation.timeout_at_ms = now_ms + IDLE_TIMEOUTS * self._timeout_ms
            if has_transferred:
                reservation.stage = _ReservationStage.TRANSFERRING

    def _running_with(self, peer: ZoneMember) -> _Reservation | None:
        """Return the reservation that ``peer`` holds, unless its exchange has ended."""
        reservation = self._reservations.get(peer.zone)
        if (
            reservation is None
            or reservation.peer != peer.address
            or reservation.stage is _ReservationStage.ENDED
        ):
            return None
        return reservation


class _ReservationStage(Enum):
    COMPARING = auto()
    TRANSFERRING = auto()
    ENDED = auto()


@dataclass(slots=True)
class _Reservation:
    """Keeps a zone for exchanges with ``peer``: while one runs, and during the cooldown after a transfer."""

    peer: Address
    timeout_at_ms: int
    """When the running exchange loses the reservation, unless another of its messages arrives."""
    stage: _ReservationStage = _ReservationStage.COMPARING
    cooldown_until_ms: int = 0
    """Set when a transfer ends. A further exchange that only compares neither extends nor cancels it."""

    @property
    def until_ms(self) -> int:
        return self.cooldown_until_ms if self.stage is _ReservationStage.ENDED else self.timeout_at_ms

    def renew(self, timeout_at_ms: int) -> None:
        """Extend the reservation, because another exchange with ``peer`` has opened."""
        self.timeout_at_ms = max(self.until_ms, timeout_at_ms)
        if self.stage is _ReservationStage.ENDED:
            self.stage = _ReservationStage.COMPARING


@dataclass(slots=True)
class _Backlog:
    writer: Address
    """The node that sent the latest notice."""
    since_ms: int
    """When the first notice of the series arrived."""
    until_ms: int
