"""A simulated network that delays, duplicates, reorders and drops the replicas' encoded frames.

Frames on a link arrive in order, as on a TCP connection, unless reordering is injected. A partitioned link
silently drops all frames, including those in flight, like an iptables DROP rule. Partitions may overlap, and
each one is healed separately.

Nodes may be placed in zones, which model data centers. All frames from one zone to another share a
``WanLink`` with its own delay and bandwidth. Bulk frames (replicated data) queue for that link, and control
frames (such as probes) overtake them, as in the send queue of a real link.

The ``NARROW_LINK`` fault throttles each link, or each WAN link between zones, and drops frames that would
wait too long. When the fault ends, the queued frames are sent immediately.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import NamedTuple, Protocol

import msgspec

from kvgossip.lab.sim.hosts import LAN_DELAY_US
from kvgossip.lab.sim.scheduler import MS, SECOND, Action, Scheduler
from kvgossip.model.ids import Address
from kvgossip.wire.codec import all_fields, decode_frame, encode
from tests.simulation.world.fault import Fault, FaultCounts

Link = tuple[Address, Address]
"""(from, to): one direction."""
Deliver = Callable[[Address, Address, bytes], None]
OnFrame = Callable[[Address, Address, bytes, int | None], None]
"""Called with a frame's source, target, bytes and arrival time. The time is None if it was dropped."""

REPLAY_FRAMES_MAX = 1_000
QUEUE_WAIT_US_MAX = 4_000 * MS
"""How long a frame may queue for a throttled link or a WAN link."""
DEDUP_BYTES_MIN = 16 << 10
"""As in the runtime's send queue."""
FUTURE_FRAMES = (b"\x01\x92\x7b\xc0", b"\x02\x92\x01\xc0", b"\x01\x93\xcc\xc8\x01\x90")
"""Frames that only a later release would send, for the ``FUTURE_VERSION`` fault.

Each is a version byte and a MessagePack array that starts with the message type: the unknown type 123, a
message of wire version 2, and the unknown type 200.
"""
DUPLICATE_DELAY_US_MAX = 5_000 * MS
"""A duplicate may arrive this late, long after its exchange ended or its sender restarted."""


class _Host(Protocol):
    address: Address


def links_between(group: Iterable[_Host], others: Sequence[_Host]) -> list[Link]:
    """All links between two groups of nodes, in both directions."""
    pairs = [(host.address, other.address) for host in group for other in others]
    return [*pairs, *((b, a) for a, b in pairs)]


@dataclass(slots=True)
class NetworkQuality:
    """Current network conditions. Probabilities are per frame, and times are in microseconds."""

    delay_us: tuple[int, int] = LAN_DELAY_US
    loss: float = 0.0
    duplication: float = 0.0
    reorder: float = 0.0
    tail: float = 0.0
    """The probability of an extra delay, which is Pareto-distributed and occasionally lasts seconds."""
    tail_us: tuple[int, int] = (20 * MS, 5_000 * MS)
    """The minimum and maximum extra delay."""
    replay: float = 0.0
    """The probability that sending a frame also replays an earlier frame."""
    newer_nodes: frozenset[Address] = frozenset()
    """Nodes that imitate a later release by appending an unknown field to their messages."""
    bytes_per_s: int | None = None
    """The bandwidth of each link during a ``NARROW_LINK`` fault, and otherwise None."""


class WanLink(NamedTuple):
    """The delay and bandwidth between two zones, in each direction."""

    delay_us: int
    bytes_per_s: int
    queue_us_max: int = QUEUE_WAIT_US_MAX
    has_send_queue: bool = False
    """True if frames wait in the sender's queue (``runtime/transport/send_queue.py``), not in a router's.

    New writes then overtake other bulk frames, and a large frame is not queued while an identical one waits.
    """


class _Frame(NamedTuple):
    source: Address
    target: Address
    data: bytes
    is_bulk: bool
    is_write: bool = False


@dataclass(slots=True)
class _ThrottledQueue:
    frames: deque[_Frame] = field(default_factory=deque)
    free_us: int = 0
    """When the last queued frame will have been sent."""


class SimNetwork:
    def __init__(self, scheduler: Scheduler, rng: Random, deliver: Deliver, injected: FaultCounts) -> None:
        self.quality = NetworkQuality()
        self.zones: dict[Address, str] = {}
        self.wan_link: WanLink | None = None
        """None if zones are as close to each other as the nodes of one zone."""
        self.link_delays_us: dict[Link, int] = {}
        """The delays of single links, in addition to that of ``quality``."""
        self.byte_count = 0
        self.in_flight_count = 0
        self.on_frame: OnFrame | None = None
        """Called with every frame while a run is recorded."""
        self.intercept: Callable[[Address, Address, bytes], bytes | None] | None = None
        """Lets a scenario replace a frame, or lose it silently by returning None."""
        self._scheduler = scheduler
        self._rng = rng
        self._deliver = deliver
        self._injected = injected
        self._blocked: dict[Link, list[Fault]] = {}
        """The faults that currently block each link. A link works again once all of them have healed."""
        self._last_arrival_us: dict[Link, int] = {}
        """The latest arrival on each link, except of bulk frames between zones."""
        self._last_wan_bulk_arrival_us: dict[tuple[Link, bool], int] = {}
        """The latest arrival of those, for each link and value of ``is_write``."""
        self._throttled: dict[tuple[str, str], _ThrottledQueue] = {}
        """The queue of each throttled link or pair of zones."""
        self._wan_free_us: dict[tuple[str, str], int] = {}
        """When the WAN link from one zone to another becomes idle."""
        self._writes_free_us: dict[tuple[str, str], int] = {}
        """When it will have sent the frames of its writes lane."""
        self._waiting: dict[_Frame, int] = {}
        """When each large frame in a send queue leaves it."""
        self._sent_frames: deque[tuple[Address, Address, bytes]] = deque(maxlen=REPLAY_FRAMES_MAX)

    def send(
        self, source: Address, target: Address, data: bytes, *, is_bulk: bool = False, is_write: bool = False
    ) -> bool:
        """Send a frame. Return False if a partition or full queue dropped it, which causes a timeout.

        Random loss returns True, because the sender is not meant to notice it.
        """
        self.byte_count += len(data)
        if self._is_dropped(source, target):
            self._notify_recorder(source, target, data, None)
            return False
        if self.intercept is not None:
            if (replacement := self.intercept(source, target, data)) is None:
                return True
            data = replacement
        quality, rng = self.quality, self._rng
        if quality.loss and rng.random() < quality.loss:
            self._injected[Fault.LOSS] += 1
            self._notify_recorder(source, target, data, None)
            return True
        has_send_queue = self.wan_link is not None and self.wan_link.has_send_queue
        frame = _Frame(source, target, data, is_bulk, is_write and has_send_queue)
        if has_send_queue and self._is_already_waiting(frame):
            return True
        if not self._is_wan_full(frame):
            if quality.bytes_per_s is None:
                self._transmit(frame)
                return True
            if self._enqueue(frame, quality.bytes_per_s):
                return True
        self._notify_recorder(source, target, data, None)
        return False

    def unthrottle(self) -> None:
        self.quality.bytes_per_s = None
        queues, self._throttled = self._throttled, {}
        for queue in queues.values():
            while queue.frames:
                self._transmit(queue.frames.popleft())

    def partition(self, links: Sequence[Link], fault: Fault = Fault.PARTITION) -> Action:
        """Block ``links``, and return an action that heals them."""
        for link in links:
            self._blocked.setdefault(link, []).append(fault)
        return partial(self.heal, links, fault)

    def heal(self, links: Iterable[Link], fault: Fault) -> None:
        """Undo one call of ``partition`` with the same links."""
        for link in links:
            faults = self._blocked[link]
            faults.remove(fault)
            if not faults:
                del self._blocked[link]

    def stall(self, link: Link, duration_us: int) -> None:
        """Hold up the frames that are sent on ``link`` from now on, as a TCP retransmission does."""
        until_us = self._scheduler.now_us + duration_us
        self._last_arrival_us[link] = max(until_us, self._last_arrival_us.get(link, 0))

    def blocked_links(self) -> list[Link]:
        return sorted(self._blocked)

    def is_blocked(self, source: Address, target: Address) -> bool:
        return (source, target) in self._blocked

    def forge(self, source: Address, target: Address, data: bytes, fault: Fault) -> None:
        """Deliver a frame that ``source`` never sent."""
        if not self._is_dropped(source, target):
            self._injected[fault] += 1
            self._schedule_arrival(
                source, target, data, self._arrival_us(_Frame(source, target, data, is_bulk=False))
            )

    def _transmit(self, frame: _Frame) -> None:
        quality, rng = self.quality, self._rng
        source, target, data, *_ = frame
        if source in quality.newer_nodes and _has_room_for_field(data):
            self._injected[Fault.FUTURE_VERSION] += 1
            data = _with_extra_field(data)
        self._schedule_arrival(source, target, data, self._arrival_us(frame))
        self._sent_frames.append((source, target, data))
        if quality.replay and rng.random() < quality.replay:
            self._replay()
        if quality.duplication and rng.random() < quality.duplication:
            self._injected[Fault.DUPLICATION] += 1
            delay_us_max = DUPLICATE_DELAY_US_MAX if rng.random() < 0.1 else 200 * MS
            self._schedule_arrival(source, target, data, self._scheduler.now_us + rng.randrange(delay_us_max))

    def _replay(self) -> None:
        source, target, data = self._rng.choice(self._sent_frames)
        if not self._is_dropped(source, target):
            self._injected[Fault.REPLAY] += 1
            self._schedule_arrival(source, target, data, self._scheduler.now_us + self._rng.randrange(2 * MS))

    def _enqueue(self, frame: _Frame, bytes_per_s: int) -> bool:
        """Queue a frame on a throttled link. Return False if the queue is full."""
        queue = self._throttled.setdefault(
            self._zone_pair(frame) or (frame.source, frame.target), _ThrottledQueue()
        )
        now_us = self._scheduler.now_us
        start_us = max(now_us, queue.free_us)
        # Count the fault only if it made this frame wait.
        if start_us > now_us:
            self._injected[Fault.NARROW_LINK] += 1
        if start_us - now_us > QUEUE_WAIT_US_MAX:
            return False
        queue.free_us = start_us + len(frame.data) * SECOND // bytes_per_s
        queue.frames.append(frame)
        self._scheduler.at(queue.free_us, partial(self._dequeue, queue))
        return True

    def _dequeue(self, queue: _ThrottledQueue) -> None:
        if queue.frames:  # else the fault has ended
            self._transmit(queue.frames.popleft())

    def _zone_pair(self, frame: _Frame) -> tuple[str, str] | None:
        """Return the source and target zones of a frame, or None if it uses no WAN link."""
        if self.wan_link is None:
            return None
        zones = self.zones.get(frame.source, ""), self.zones.get(frame.target, "")
        return None if zones[0] == zones[1] else zones

    def _is_already_waiting(self, frame: _Frame) -> bool:
        """Return True if an identical large frame is queued for the WAN link. Otherwise, note this one."""
        zones, now_us = self._zone_pair(frame), self._scheduler.now_us
        if zones is None or not frame.is_bulk or frame.is_write or len(frame.data) < DEDUP_BYTES_MIN:
            return False
        self._waiting = {other: start_us for other, start_us in self._waiting.items() if start_us > now_us}
        if frame in self._waiting:
            return True
        self._waiting[frame] = self._wan_free_us.get(zones, 0)
        return False

    def _is_wan_full(self, frame: _Frame) -> bool:
        zones = self._zone_pair(frame) if frame.is_bulk else None
        if zones is None or self.wan_link is None:
            return False
        return self._wan_free_us.get(zones, 0) > self._scheduler.now_us + self.wan_link.queue_us_max

    def _send_over_wan(self, frame: _Frame, zones: tuple[str, str]) -> int:
        """Send a frame between two zones, and return its arrival time.

        Every frame uses up bandwidth, but only a bulk frame waits for the frames ahead of it.
        """
        assert self.wan_link is not None
        now_us = self._scheduler.now_us
        transmit_us = len(frame.data) * SECOND // self.wan_link.bytes_per_s
        free_us = max(now_us, self._wan_free_us.get(zones, 0))
        self._wan_free_us[zones] = free_us + transmit_us
        start_us = free_us if frame.is_bulk else now_us
        if frame.is_write:
            start_us = max(now_us, self._writes_free_us.get(zones, 0))
            self._writes_free_us[zones] = start_us + transmit_us
        return start_us + transmit_us + self.wan_link.delay_us

    def _arrival_us(self, frame: _Frame) -> int:
        quality, rng = self.quality, self._rng
        zones = self._zone_pair(frame)
        at_us = self._scheduler.now_us if zones is None else self._send_over_wan(frame, zones)
        link = (frame.source, frame.target)
        at_us += rng.randrange(*quality.delay_us) + self.link_delays_us.get(link, 0)
        if quality.tail and rng.random() < quality.tail:
            self._injected[Fault.DELAY] += 1
            min_us, max_us = quality.tail_us
            at_us += min(int(min_us * rng.paretovariate(0.7)), max_us)
        if quality.reorder and rng.random() < quality.reorder:
            self._injected[Fault.REORDER] += 1
            return at_us + rng.randrange(50 * MS)
        # Keep the link in order: no frame overtakes an earlier one, except that a control frame may overtake
        # bulk frames that are queued for the WAN link.
        at_us = max(at_us, self._last_arrival_us.get(link, 0))
        if frame.is_bulk and zones is not None:
            at_us = max(at_us, self._last_wan_bulk_arrival_us.get((link, frame.is_write), 0))
            self._last_wan_bulk_arrival_us[link, frame.is_write] = at_us
        else:
            self._last_arrival_us[link] = at_us
        return at_us

    def _schedule_arrival(self, source: Address, target: Address, data: bytes, at_us: int) -> None:
        self._notify_recorder(source, target, data, at_us)
        self.in_flight_count += 1
        self._scheduler.at(at_us, partial(self._arrive, source, target, data))

    def _notify_recorder(self, source: Address, target: Address, data: bytes, at_us: int | None) -> None:
        if self.on_frame is not None:
            self.on_frame(source, target, data, at_us)

    def _arrive(self, source: Address, target: Address, data: bytes) -> None:
        self.in_flight_count -= 1
        if not self._is_dropped(source, target):
            self._deliver(source, target, data)

    def _is_dropped(self, source: Address, target: Address) -> bool:
        faults = self._blocked.get((source, target))
        if faults is None:
            return False
        self._injected[faults[-1]] += 1
        return True


def _has_room_for_field(frame: bytes) -> bool:
    """Return True if the message's one-byte MessagePack array header can count another element."""
    array_header = frame[1]  # follows the version byte, and is 0x90 plus a length of at most 15
    return 0x90 <= array_header < 0x9F


def _with_extra_field(frame: bytes) -> bytes:
    """Append a field to the message, as a later release might. Piggybacked updates are unchanged."""
    message, updates = decode_frame(frame)
    packed = msgspec.msgpack.encode((*all_fields(message), None))
    # A frame is a version byte, the message, and optionally membership updates. ``encode`` gives the updates
    # a version byte of their own, which ``[1:]`` strips.
    return frame[:1] + packed + (b"" if updates is None else encode(updates)[1:])


# -- the zones of a run

ZONES = ("a", "b", "c")
ZONED_SHARE = 1 / 3
HUB = "hub"
BRANCHES = (*ZONES, "d", "e", "f")
HUB_SHARE = 0.1
LARGE_PERIOD = 9
"""One seed in this many has large zones. It shares no factor with the periods of the other choices."""
LARGE_SHAPES = (
    {"a": 5, "b": 1},
    {"a": 5, "b": 5},
    {HUB: 4, "a": 1, "b": 1},
    {"a": 5, "b": 1, "c": 1},
    {HUB: 1, "a": 4, "b": 1},
    {"a": 5, "b": 2},
    {"a": 5, "b": 5},
    {"a": 4, "b": 4, "c": 1},
    {HUB: 4, "a": 4, "b": 1},
)
"""The number of nodes by zone. Some zones are larger than their border, which has three nodes."""
DELAYS_US = (1 * MS, 20 * MS, 75 * MS)
"""The one-way delays between zones to draw from."""
BYTES_PER_S = (125_000, 1_250_000)
"""1 and 10 Mbit/s."""


@dataclass(frozen=True, slots=True)
class ZoneLayout:
    """The zone of each initial node, and the WAN link between any two zones.

    Every zone starts with at least one node, and many have only one. A later node goes to any of three zones,
    so it may be the first of a new one. A node keeps its zone when it is restarted, wiped or restored.
    """

    zones: tuple[str, ...]
    wan_link: WanLink

    def zone_of(self, number: int, rng: Random) -> str:
        """The zone of the node with this number; it is drawn for a node that is added later."""
        return self.zones[number] if number < len(self.zones) else rng.choice(ZONES)


def draw_layout(rng: Random, node_count: int, zone_count: int | None = None) -> ZoneLayout | None:
    """Draw the zones of a run, or None for a run without. ``zone_count`` overrides the drawn number."""
    is_zoned, drawn_count = rng.random() < ZONED_SHARE, rng.choice((2, 2, 3))
    if zone_count is None:
        zone_count = drawn_count if is_zoned else 0
    if not zone_count:
        return None
    names = ZONES[: min(zone_count, node_count)]
    zones = [*names, *rng.choices(names, k=node_count - len(names))]
    rng.shuffle(zones)
    return ZoneLayout(tuple(zones), WanLink(rng.choice(DELAYS_US), rng.choice(BYTES_PER_S)))


def draw_hub_layout(rng: Random) -> ZoneLayout | None:
    """Draw a hub and two to six branches, or None. The hub has the first node, a seed of all others.

    For most of such a run, the branches can reach the hub but not each other.
    """
    if rng.random() >= HUB_SHARE:
        return None
    names = (HUB, *BRANCHES[: rng.choice((2, 2, 3, 3, len(BRANCHES)))])
    zones = (*names, *rng.choices(names, k=rng.randrange(4)))
    return ZoneLayout(zones, WanLink(rng.choice(DELAYS_US), rng.choice(BYTES_PER_S)))


def draw_large_layout(rng: Random, seed: int) -> ZoneLayout | None:
    """Draw large zones, or None. Seeds take the shapes in turn, so that even a short sweep has them all.

    A hub has the first node, a seed of all others.
    """
    turn, phase = divmod(seed, LARGE_PERIOD)
    if phase != 1:
        return None
    first, *others = Counter(LARGE_SHAPES[turn % len(LARGE_SHAPES)]).elements()
    rng.shuffle(others)
    return ZoneLayout((first, *others), WanLink(rng.choice(DELAYS_US), rng.choice(BYTES_PER_S)))


def links_between_branches(zones: Mapping[Address, str]) -> list[Link]:
    """The links that a hub-and-spoke network lacks, given the zone of each node."""
    nodes = [address for address, zone in zones.items() if zone != HUB]
    return [(source, target) for source in nodes for target in nodes if zones[source] != zones[target]]
