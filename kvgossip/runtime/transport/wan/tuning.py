"""Adapts a link to its network path: compression and BBR where it is slow, and neither on a LAN.

A path is *slow* if it has a long round trip or little bandwidth. The kernel's statistics about the path are
sampled while frames are sent, so an idle link costs nothing, and a link that becomes slow long after it
opened adapts within a few round trips. Each end decides for the direction in which it sends.

A brief outage is not slowness, although it imitates both signs: a backlog stops draining, and the
acknowledgment that ends it may be measured as one very long round trip.

BBR is used because loss-based algorithms such as CUBIC treat every lost packet as congestion, and so
underuse a high-latency link (Cardwell et al., "BBR: Congestion-Based Congestion Control", 2016).
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import StrEnum
from math import inf

from kvgossip.model.ids import Address, ReplicaId
from kvgossip.model.member import Member
from kvgossip.replica.interface.effects import MemberEvent
from kvgossip.runtime.transport import tcp
from kvgossip.runtime.transport.compression import Compression, compress, decompress
from kvgossip.runtime.transport.tcp import PathSample
from kvgossip.runtime.transport.websocket import PeerSocket

SAMPLE_INTERVAL_S = 0.1
"""The minimum time between two samples of a path."""
LARGE_FRAME_BYTES = 8 << 10
"""A frame of this size may cause a backlog, so the path is sampled again shortly after it was sent."""
BBR = "bbr"


class CongestionControl(StrEnum):
    AUTO = "auto"
    """BBR on a slow link, and the system's default on others."""
    SYSTEM = "system"


@dataclass(frozen=True, slots=True)
class LinkPolicy:
    compression: Compression = Compression.AUTO
    congestion_control: CongestionControl = CongestionControl.AUTO
    is_in_other_zone: Callable[[Address], bool] = lambda peer: False


class LinkTuner:
    def __init__(self, sock: PeerSocket, peer: Address, policy: LinkPolicy) -> None:
        self.bbr_error = ""
        """Why the kernel refused BBR for this link, with the remedy. Empty if it has not."""
        self._sock = sock
        self._peer = peer
        self._policy = policy
        self._compression = policy.compression.negotiate(sock.offered_compression)
        self._system_algorithm = self.congestion_control
        self._loop = asyncio.get_running_loop()
        self._detector = SlowPathDetector()
        self._is_slow = False
        self._next_sample_s = 0.0
        self._is_timer_set = False
        self._sample()

    @property
    def is_far(self) -> bool:
        """True if the path is slow, or leads to another zone."""
        return self._is_slow or self._policy.is_in_other_zone(self._peer)

    @property
    def is_compressing(self) -> bool:
        """True if frames are currently compressed, provided that they shrink.

        In ``AUTO`` mode, a link to another zone is compressed even if it is fast, since such traffic is often
        billed.
        """
        if self._compression is Compression.AUTO:
            return self.is_far
        return self._compression is Compression.ALWAYS

    @property
    def congestion_control(self) -> str | None:
        """The algorithm in use; None where the platform does not report it."""
        return tcp.read_congestion_control(self._sock.get_extra_info("socket"))

    @property
    def min_round_trip_s(self) -> float:
        """The kernel's minimum over about five minutes; 0 where the platform does not report it."""
        sample = tcp.read_path(self._sock.get_extra_info("socket"))
        return 0.0 if sample is None else sample.min_round_trip_s

    def measure_is_slow(self) -> bool:
        """Return True if the path is slow. A burst that queues in a router shows only after sampling ends."""
        round_trip_s = tcp.read_round_trip_s(self._sock.get_extra_info("socket"))
        if not self._is_slow and round_trip_s is not None and round_trip_s >= LONG_SMOOTHED_ROUND_TRIP_S:
            self._sample()
        return self._is_slow

    def encode(self, frame: bytes, now_s: float) -> bytes:
        if now_s >= self._next_sample_s:
            self._sample()
        if len(frame) >= LARGE_FRAME_BYTES:
            self._sample_later()
        return compress(frame) if self.is_compressing else frame

    def decode(self, data: bytes) -> bytes:
        """The frame for received bytes. Raises ``EncodingError`` (the peer's fault)."""
        # The peer may start or stop compressing at any time, so ``decompress`` also accepts plain frames.
        return data if self._compression is Compression.NEVER else decompress(data)

    def _sample(self) -> None:
        now_s = self._loop.time()
        self._next_sample_s = now_s + SAMPLE_INTERVAL_S
        sample = tcp.read_path(self._sock.get_extra_info("socket"))
        if sample is None:
            return
        was_slow, self._is_slow = self._is_slow, self._detector.observe(sample, now_s)
        if self._is_slow != was_slow and self._policy.congestion_control is CongestionControl.AUTO:
            self._switch_algorithm()
        # Keep sampling while the kernel has a backlog, even if no further frame is sent.
        if sample.has_unsent:
            self._sample_later()

    def _sample_later(self) -> None:
        if not self._is_timer_set:
            self._is_timer_set = True
            self._loop.call_at(self._next_sample_s, self._handle_timer, self._next_sample_s)

    def _handle_timer(self, due_s: float) -> None:
        self._is_timer_set = False
        if due_s == self._next_sample_s:
            self._sample()
        else:  # sending a frame has caused a sample meanwhile
            self._sample_later()

    def _switch_algorithm(self) -> None:
        # There is nothing to switch if the platform reports no algorithm, or already defaults to BBR.
        if self._system_algorithm is None or self._system_algorithm.startswith(BBR):
            return
        algorithm = BBR if self._is_slow else self._system_algorithm
        error = tcp.set_congestion_control(self._sock.get_extra_info("socket"), algorithm)
        self.bbr_error = error if self._is_slow else ""


class RemoteZonePeers:
    """The addresses of current members outside ``zone``, whose links are compressed.

    Its size is bounded by the member table.
    """

    def __init__(self, zone: str, members: Iterable[Member]) -> None:
        self._zone = zone
        self._replicas: dict[Address, ReplicaId] = {}
        for member in members:
            self._add(member)

    def contains(self, peer: Address) -> bool:
        return peer in self._replicas

    def handle_event(self, event: MemberEvent) -> None:
        """Apply a membership event, which may change a member's address or zone."""
        replica = event.member.replica
        self._replicas = {peer: other for peer, other in self._replicas.items() if other != replica}
        if event.standing.is_present:
            self._add(event.member)

    def _add(self, member: Member) -> None:
        if member.zone == self._zone:
            # The address may previously have belonged to a member of another zone.
            self._replicas.pop(member.peer, None)
        else:
            self._replicas[member.peer] = member.replica


# -- detecting a slow path


LONG_ROUND_TRIP_S = 0.010
"""The threshold for the minimum round-trip time, which the kernel tracks over five minutes."""
LONG_SMOOTHED_ROUND_TRIP_S = 0.060
"""The threshold for the smoothed round-trip time, which reacts to a change quickly.

It is higher because it includes delayed acknowledgments, which take 40 ms even on a LAN.
"""
LONG_ROUND_TRIP_SAMPLES = 2
"""The consecutive samples that must show new long round trips, so that an outage does not count.

With more, the first burst of a snapshot may be over before it has revealed a slow link.
"""
LOW_BANDWIDTH_BYTES_PER_S = 12_500_000
"""100 Mbit/s. Above that, compression takes about as long as the transmission that it saves."""
LOW_BANDWIDTH_INTERVALS = 3
"""The consecutive bandwidth-limited intervals required, so that a burst on a LAN does not count."""
LOW_BANDWIDTH_STALLS = 8
"""A backlog that stalls and resumes this often, and never drains fast in between, also shows low bandwidth.

A policer drops what exceeds its rate instead of queuing it, so TCP alternates between bursts and timeouts.
"""
SLOW_HOLD_S = 60.0
"""How long a path counts as slow after the last slow sample. Bandwidth is measurable only under load."""
_BUSY_SHARE_MIN = 0.8
"""The share of an interval for which TCP must have been sending, unhindered by the receiver's window."""
_SMOOTHING_GAIN = 1 / 8
"""The weight of a new measurement in the smoothed round-trip time (RFC 6298)."""


class SlowPathDetector:
    """Decides from a connection's samples, which must arrive in time order, whether its path is slow.

    A path has little bandwidth if it drains a backlog slowly although the receiver has room for more. A
    receiver that is merely busy closes its window instead, which the kernel accounts for separately.

    An interval in which nothing is acknowledged is a *stall*. It says nothing about the bandwidth, and
    neither does the interval in which the data resumes. A path that is so slow that its acknowledgments
    are further apart than an interval has a long round trip.
    """

    def __init__(self) -> None:
        self._last: tuple[PathSample, float] | None = None
        self._limited_count = 0
        self._long_round_trip_count = 0
        self._stall_count = 0
        self._is_stalled = False
        self._slow_until_s = -inf

    def observe(self, sample: PathSample, now_s: float) -> bool:
        """Record a sample, and return True if the path counts as slow."""
        self._count_round_trip(sample.round_trip_s)
        self._count_interval(sample, now_s)
        self._last = sample, now_s
        if (
            sample.min_round_trip_s >= LONG_ROUND_TRIP_S
            or self._long_round_trip_count >= LONG_ROUND_TRIP_SAMPLES
            or self._limited_count >= LOW_BANDWIDTH_INTERVALS
            or self._stall_count >= LOW_BANDWIDTH_STALLS
        ):
            self._slow_until_s = now_s + SLOW_HOLD_S
        return now_s < self._slow_until_s

    def _count_round_trip(self, smoothed_s: float) -> None:
        """Judge by how the average has moved, because one outlier keeps it high for many measurements."""
        last_s = 0.0 if self._last is None else self._last[0].round_trip_s
        if smoothed_s != last_s:  # otherwise, nothing has been measured since
            measured_s = last_s + (smoothed_s - last_s) / _SMOOTHING_GAIN
            is_long = min(smoothed_s, measured_s) >= LONG_SMOOTHED_ROUND_TRIP_S
            self._long_round_trip_count = self._long_round_trip_count + 1 if is_long else 0

    def _count_interval(self, sample: PathSample, now_s: float) -> None:
        if self._last is None or not self._was_bandwidth_limited(sample, now_s):
            self._limited_count, self._stall_count, self._is_stalled = 0, 0, False
        elif sample.bytes_acked == self._last[0].bytes_acked:
            self._limited_count, self._is_stalled = 0, True
        elif self._is_stalled:
            self._stall_count, self._is_stalled = self._stall_count + 1, False
        else:
            self._limited_count += 1

    def _was_bandwidth_limited(self, sample: PathSample, now_s: float) -> bool:
        """Return True if the network was the bottleneck for the entire interval since the last sample.

        That requires a backlog at both samples, and a low rate although TCP was sending most of the time.
        ``sending_s`` and ``bytes_acked`` are totals since the connection was opened.
        """
        if self._last is None:
            return False
        last, last_s = self._last
        interval_s = now_s - last_s
        return (
            last.has_unsent
            and sample.has_unsent
            and sample.sending_s - last.sending_s >= _BUSY_SHARE_MIN * interval_s
            and sample.bytes_acked - last.bytes_acked < LOW_BANDWIDTH_BYTES_PER_S * interval_s
        )
