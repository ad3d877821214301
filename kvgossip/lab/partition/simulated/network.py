"""The connections between simulated nodes, modeled on ``runtime/transport``.

The real transport's behavior decides who repairs what after a heal, so this network follows it:

* A connection opens on the first send, after a handshake, and delivers its frames in order. It is closed
  when it has been idle for minutes.
* A partition drops packets silently. A connection that was used meanwhile is stuck, until TCP's next
  retransmission delivers its frames, or a side dial replaces it and they are lost. One that stays silent is
  closed, and is redialed less often. The timeout also ends what a one-way partition lets through, since a
  handshake needs both directions.
* Frames wait briefly for a dial that the partition blocks. A lost peer is redialed only while it is needed.
* A node that reaches one lost peer redials all the others, and both ends resend what was not acknowledged.
* Every dial pays for its handshake, message by message. Those to far peers take turns, by the real rules.
* Between the sides, frames wait in the transport's send queue, are compressed where a real link would
  compress them, and pass through the lanes of the emulated link, with its delay, bandwidth and loss.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Protocol

from kvgossip.lab.partition.clock import now_s
from kvgossip.lab.partition.link import BACKLOG_S, EmulatedLink, Lane, LinkShape
from kvgossip.lab.partition.sides import Sides
from kvgossip.lab.sim.hosts import LAN_DELAY_US
from kvgossip.lab.sim.scheduler import SECOND, Scheduler
from kvgossip.model.ids import Address
from kvgossip.replica.interface.effects import Send
from kvgossip.runtime.transport.compression import compress
from kvgossip.runtime.transport.dial_scheduler import OVERLAP_INTERVAL_S
from kvgossip.runtime.transport.handshake_pacer import HandshakePacer
from kvgossip.runtime.transport.link import IDLE_TIMEOUT_S, SILENCE_TIMEOUT_S
from kvgossip.runtime.transport.peer_state import QUEUE_TIMEOUT_S, REDIAL_WINDOW_S
from kvgossip.runtime.transport.send_queue import ByteBudget, SendQueue
from kvgossip.runtime.transport.side_dials import side_dial_interval_s
from kvgossip.runtime.transport.transport import TICK_S
from kvgossip.runtime.transport.wan.tuning import LONG_ROUND_TRIP_S, LOW_BANDWIDTH_BYTES_PER_S
from kvgossip.wire import handling

HANDSHAKE_BYTES = (1_527, 1_758, 522, 923, 45, 25)
"""The TCP payload of the messages of a real handshake, from the dialer and the acceptor in turn.

The first two include the post-quantum key exchange that TLS uses by default since OpenSSL 3.5.
"""
_PROOF = 4
"""The message that a dialer does not send if the peer has opened a link meanwhile."""
SYN_INTERVAL_S = OVERLAP_INTERVAL_S / 2
"""The time between the SYNs to an unreachable peer. The kernel's retransmissions fall between the dials."""
RETRANSMISSION_US_MIN = 200_000
"""Linux first retransmits after this time plus a round trip, and then doubles the wait each time."""
_DELAY_US_MIN, _DELAY_US_MAX = LAN_DELAY_US


class Host(Protocol):
    address: Address
    frame_bytes_sent: int
    frame_bytes_saved: int

    def receive(self, sender: Address, frame: bytes) -> None: ...

    def handle_connected(self, peer: Address) -> None: ...

    def handle_reconnected(self, peer: Address) -> None: ...

    def handle_send_failed(self, peer: Address) -> None: ...

    def is_dial_optional(self, peer: Address) -> bool: ...


class SimulatedLink(EmulatedLink):
    """An emulated link without relays, whose losses follow from ``rng``."""

    def __init__(self, shape: LinkShape, side_count: int, rng: Random) -> None:
        super().__init__(shape)
        self._lanes = self.lanes = [Lane(shape.rtt_s / 2, rng) for _ in range(side_count)]
        self.rtt_us = round(shape.rtt_s * SECOND)
        is_narrow = shape.bytes_per_s is not None and shape.bytes_per_s < LOW_BANDWIDTH_BYTES_PER_S
        self.is_slow = is_narrow or shape.rtt_s >= LONG_ROUND_TRIP_S


@dataclass(slots=True, eq=False)
class _Stream:
    """One direction of a connection."""

    source: Host
    target: Host
    queue: SendQueue
    is_crossing: bool
    """True if the ends are on different sides."""
    is_blocked: bool
    """True if the partition drops the frames in this direction."""
    lane: Lane | None
    back: _Stream = field(init=False)
    is_open: bool = False
    is_dialing: bool = False
    is_silent: bool = False
    """True if the current partition has dropped one of its frames, or the response."""
    silent_since_us: int = 0
    is_stuck: bool = False
    """True from the heal until the connection resumes or is replaced, if the partition has held it up."""
    is_lost: bool = False
    """True from the silence timeout until the connection reopens."""
    is_throttled: bool = False
    frame: bytes = b""
    unsent_bytes: int = 0
    """How much of ``frame`` has yet to enter the lane."""
    last_arrival_us: int = 0
    used_us: int = 0
    """When the connection opened, or the source last had a frame for it."""
    needed_until_us: int = 0
    """Until then, a lost connection is redialed."""

    @property
    def needs_dial(self) -> bool:
        return self.is_stuck or not self.is_open


class Network:
    """Connects hosts, and is the ``Partition`` of a simulated run."""

    def __init__(
        self, scheduler: Scheduler, rng: Random, link: SimulatedLink | None, *, has_zones: bool
    ) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self._redial_seed = rng.random()
        self._link = link
        self._has_zones = has_zones
        self._is_far = has_zones or (link is not None and link.is_slow)
        self._streams: dict[Address, dict[Address, _Stream]] = {}
        """By source, and then by target."""
        self._pacers: dict[Address, HandshakePacer] = {}
        self._polled: set[Address] = set()
        """The hosts whose pacer has a timer."""
        self._is_cut = False
        self._has_crossed = False

    def attach(self, hosts: Sequence[Host], sides: Sides) -> None:
        """Add all hosts, in the order of their indexes in ``sides``."""
        for index, source in enumerate(hosts):
            budget, side = ByteBudget(), sides.side_of[index]
            streams = self._streams[source.address] = {}
            self._pacers[source.address] = HandshakePacer(
                partial(self._dial_in_turn, source.address),
                find_lost=partial(self._find_lost, source.address),
                find_lower=partial(self._find_lower, source.address),
            )
            for other, target in enumerate(hosts):
                is_crossing, is_blocked = (
                    side != sides.side_of[other],
                    sides.drops(source=index, target=other),
                )
                lane = self._link.lanes[side] if self._link and is_crossing else None
                streams[target.address] = _Stream(
                    source, target, SendQueue(budget), is_crossing, is_blocked, lane
                )
        for address, streams in self._streams.items():
            for stream in streams.values():
                stream.back = self._streams[stream.target.address][address]

    def has_crossed(self) -> bool:
        """Return True if a frame has taken a blocked direction since the last partition began."""
        return self._has_crossed

    def is_awaiting_link(self, source: Address, target: Address) -> bool:
        return self._pacers[source].is_excused(target)

    def send(self, source: Address, send: Send) -> None:
        stream = self._streams[source][send.to]
        stream.used_us = self._scheduler.now_us
        if stream.is_open or not stream.source.is_dial_optional(send.to):
            stream.needed_until_us = stream.used_us + round(REDIAL_WINDOW_S * SECOND)
        is_cross_zone = send.lane is handling.Lane.WRITES and self._has_zones and stream.is_crossing
        write_bytes = len(send.data) if is_cross_zone else 0
        self._pacers[source].record_frame(send.to, self._now_s, write_bytes=write_bytes)
        if stream.is_crossing and self._is_cut:
            if not stream.is_silent:
                stream.is_silent, stream.silent_since_us = True, self._scheduler.now_us
                timeout_s = SILENCE_TIMEOUT_S if stream.is_open else QUEUE_TIMEOUT_S
                self._scheduler.after(round(timeout_s * SECOND), partial(self._time_out, stream))
            if not stream.is_open:
                if not stream.is_lost:
                    stream.queue.push(send.data, send.lane)
                return
        if self._is_held(stream):
            stream.queue.push(send.data, send.lane)
        elif stream.is_open and stream.lane is None:
            self._count(stream, send.data)
            self._deliver(stream, send.data, self._scheduler.now_us)
        elif stream.is_lost or not stream.queue.push(send.data, send.lane):
            self._scheduler.after(0, partial(stream.source.handle_send_failed, send.to))
        elif not stream.is_open:
            self._dial(stream)
        elif not stream.is_throttled:
            self._drain(stream)

    # -- the partition

    async def cut(self, sides: Sides) -> None:
        """Separate the sides that ``attach`` was given."""
        self._is_cut, self._has_crossed = True, False

    async def hold(self) -> None:
        """A simulated partition needs no renewal."""

    async def heal(self) -> float:
        self._is_cut = False
        streams = [stream for by_target in self._streams.values() for stream in by_target.values()]
        for stream in streams:
            stream.is_stuck, stream.is_silent = stream.is_silent and stream.is_open, False
            if self._scheduler.now_us >= stream.needed_until_us:
                stream.is_lost = False
            if stream.is_stuck or stream.is_lost or (stream.queue and not stream.is_open):
                self._scheduler.after(self._redial_delay_us(stream), partial(self._dial, stream))
            if stream.is_stuck:
                self._scheduler.at(self._next_retransmission_us(stream), partial(self._resume, stream))
        return now_s()

    def _is_held(self, stream: _Stream) -> bool:
        return stream.is_stuck or (stream.is_blocked and self._is_cut)

    def _next_retransmission_us(self, stream: _Stream) -> int:
        at_us, wait_us = stream.silent_since_us, RETRANSMISSION_US_MIN + self._draw_rtt_us(stream)
        while at_us <= self._scheduler.now_us:
            at_us, wait_us = at_us + wait_us, 2 * wait_us
        return at_us

    def _resume(self, stream: _Stream) -> None:
        if stream.is_stuck and not self._is_cut:
            stream.is_stuck = False
            if not stream.is_throttled:
                self._drain(stream)

    def _redial_delay_us(self, stream: _Stream) -> int:
        """Return the time from the heal until the next SYN of the stream's source.

        This wait dominates a small heal. Its phase depends on nothing but the seed and the node, so that it
        is the same at every point of a sweep.
        """
        round_trip_s = self._link.rtt_us / SECOND if self._link else 0.0
        interval_s = side_dial_interval_s(round_trip_s) if stream.is_stuck else SYN_INTERVAL_S
        return round(Random(f"{self._redial_seed} {stream.source.address}").random() * interval_s * SECOND)

    def _time_out(self, stream: _Stream) -> None:
        if stream.is_silent:
            stream.is_lost = True
            stream.is_open = stream.back.is_open = False
            stream.queue.clear()
            stream.source.handle_send_failed(stream.target.address)

    # -- connections

    def _find_lost(self, source: Address) -> list[Address]:
        return [to for to, stream in self._streams[source].items() if stream.is_lost or stream.is_stuck]

    def _find_lower(self, source: Address) -> list[Address]:
        return [to for to, stream in self._streams[source].items() if stream.is_open and to < source]

    def _dial_in_turn(self, source: Address, target: Address) -> bool:
        stream = self._streams[source][target]
        self._dial(stream)
        return stream.is_dialing

    def _dial(self, stream: _Stream) -> None:
        pacer = self._pacers[stream.source.address]
        if stream.needs_dial and not stream.is_dialing and pacer.may_dial(stream.target.address):
            stream.is_dialing = True
            rtt_us = self._draw_rtt_us(stream)
            self._scheduler.after(rtt_us, partial(self._handle_tcp_connected, stream, rtt_us / SECOND))

    def _handle_tcp_connected(self, stream: _Stream, connect_s: float) -> None:
        source = stream.source.address
        is_possible = stream.needs_dial and not (stream.is_crossing and self._is_cut)
        pacer, target = self._pacers[source], stream.target.address
        if is_possible and connect_s >= LONG_ROUND_TRIP_S:  # a peer without an earlier link is paced too
            pacer.record_round_trip(target, connect_s)
            pacer.record_slow(target, True)
        if is_possible and pacer.admit(target, self._now_s, connect_s=connect_s):
            self._shake_hands(stream, 0)
        else:
            stream.is_dialing = False
        self._poll_later(source)

    def _shake_hands(self, dialed: _Stream, step: int) -> None:
        if step == len(HANDSHAKE_BYTES) or (step == _PROOF and not dialed.needs_dial):
            dialed.is_dialing = False
            self._open(dialed)
            pacer = self._pacers[dialed.source.address]
            pacer.finish(dialed.target.address, self._now_s, is_complete=step != _PROOF)
            return
        lane, now = (dialed.back if step % 2 else dialed).lane, self._now_s
        arrival_us = round((now if lane is None else lane.send(HANDSHAKE_BYTES[step], now)) * SECOND)
        self._scheduler.at(arrival_us + self._draw_delay_us(), partial(self._shake_hands, dialed, step + 1))

    def _open(self, dialed: _Stream) -> None:
        if not dialed.needs_dial or (dialed.is_crossing and self._is_cut):
            return
        was_broken = any(stream.is_lost or stream.is_stuck for stream in (dialed, dialed.back))
        for stream in (dialed, dialed.back):
            if stream.is_open:
                stream.queue.clear()
            stream.is_open, stream.is_lost, stream.is_stuck = True, False, False
            stream.used_us = self._scheduler.now_us
        self._close_when_idle(dialed)
        for stream in (dialed, dialed.back):
            source, target = stream.source.address, stream.target.address
            pacer = self._pacers[source]
            pacer.record_round_trip(target, self._draw_rtt_us(stream) / SECOND)
            pacer.record_slow(target, stream.is_crossing and self._is_far)
            pacer.handle_linked(target, self._now_s, was_lost=was_broken)
            self._poll_later(source)
            stream.source.handle_connected(target)
            if was_broken:
                for lost in self._find_lost(source):
                    self._dial(self._streams[source][lost])
                stream.source.handle_reconnected(target)
            if not stream.is_throttled:
                self._drain(stream)

    def _close_when_idle(self, stream: _Stream) -> None:
        idle_us = max(stream.used_us, stream.back.used_us) + round(IDLE_TIMEOUT_S * SECOND)
        if self._scheduler.now_us >= idle_us:
            stream.is_open = stream.back.is_open = False
        elif stream.is_open:
            self._scheduler.at(idle_us, partial(self._close_when_idle, stream))

    def _poll_later(self, source: Address) -> None:
        def poll() -> None:
            self._polled.remove(source)
            self._pacers[source].poll(self._now_s)
            self._poll_later(source)

        if self._pacers[source].is_active and source not in self._polled:
            self._polled.add(source)
            self._scheduler.after(round(TICK_S * SECOND), poll)

    # -- frames

    def _drain(self, stream: _Stream) -> None:
        """Send what is queued. On a lane, the connections take turns chunk by chunk, as the relays do."""
        stream.is_throttled = False
        lane, now_us = stream.lane, self._scheduler.now_us
        while stream.unsent_bytes or (stream.is_open and stream.queue and not self._is_held(stream)):
            if not stream.unsent_bytes:
                stream.frame = stream.queue.pop() or b""
                stream.unsent_bytes = self._count(stream, stream.frame)
            size = stream.unsent_bytes if lane is None else min(stream.unsent_bytes, lane.chunk_bytes)
            stream.unsent_bytes -= size
            arrival_us = now_us if lane is None else round(lane.send(size, now_us / SECOND) * SECOND)
            stream.last_arrival_us = max(stream.last_arrival_us, arrival_us)
            if not stream.unsent_bytes:
                self._deliver(stream, stream.frame, arrival_us)
            if lane is not None and (resume_us := round((lane.busy_until_s - BACKLOG_S) * SECOND)) > now_us:
                stream.is_throttled = True
                self._scheduler.at(resume_us, partial(self._drain, stream))
                return

    def _count(self, stream: _Stream, frame: bytes) -> int:
        """Count a frame as sent, and return its size on the wire."""
        size = len(compress(frame) if stream.is_crossing and self._is_far else frame)
        stream.source.frame_bytes_sent += size
        stream.source.frame_bytes_saved += len(frame) - size
        return size

    def _deliver(self, stream: _Stream, frame: bytes, earliest_us: int) -> None:
        stream.last_arrival_us = max(stream.last_arrival_us, earliest_us + self._draw_delay_us())
        self._scheduler.at(stream.last_arrival_us, partial(self._arrive, stream, frame))

    def _arrive(self, stream: _Stream, frame: bytes) -> None:
        if not (stream.is_blocked and self._is_cut):
            self._has_crossed |= stream.is_blocked
            stream.target.receive(stream.source.address, frame)

    @property
    def _now_s(self) -> float:
        return self._scheduler.now_us / SECOND

    def _draw_rtt_us(self, stream: _Stream) -> int:
        return 2 * self._draw_delay_us() + (self._link.rtt_us if self._link and stream.lane else 0)

    def _draw_delay_us(self) -> int:
        return _DELAY_US_MIN + int(self._rng.random() * (_DELAY_US_MAX - _DELAY_US_MIN))
