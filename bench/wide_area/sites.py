"""Sites as network namespaces, connected by emulated wide-area links.

Each namespace has one TUN device. A relay process carries IP packets between the devices, and delays, limits
and drops them on the way. The nodes therefore use the kernel's real TCP, and the kernel needs no netem.
The namespaces have no names and no interface on the host, so benchmarks can run side by side, and nothing
remains after their processes have ended. Needs root, iproute2 and ``/dev/net/tun``.
"""

import ctypes
import fcntl
import multiprocessing
import os
import re
import select
import signal
import socket
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass
from itertools import permutations
from random import Random

QUEUE_S = 0.25
"""A link drops a packet that would have to wait longer than this behind others."""
TUN = "/dev/net/tun"

_OWN_NAMESPACE = "/proc/thread-self/ns/net"
_TUNSETIFF = 0x400454CA
_IFF_TUN_NO_PI = 0x1001
_PACKET_BYTES_MAX = 2_048
_IDLE_S = 0.2


@dataclass(frozen=True, slots=True)
class Link:
    """The link between two sites. ``mbit`` and ``loss`` (0 to 1) apply to each direction separately."""

    rtt_ms: float
    mbit: float
    loss: float

    @property
    def bytes_per_s(self) -> float:
        return self.mbit * 125_000

    def limit_s(self, size: int) -> float:
        """The physical limit for ``size`` uncompressed bytes: one round trip plus their transmission time."""
        return self.rtt_ms / 1_000 + size / self.bytes_per_s


class Direction:
    """One direction of a link: a tail-drop queue, followed by a wire that loses packets at random."""

    def __init__(self, link: Link, rng: Random) -> None:
        self._link = link
        self._rng = rng
        self._free_at_s = 0.0
        self._in_flight: deque[tuple[float, bytes]] = deque()

    def send(self, packet: bytes, now_s: float) -> bool:
        """Return False if the queue is full. A packet that is lost on the wire still uses bandwidth."""
        if self._free_at_s - now_s > QUEUE_S:
            return False
        self._free_at_s = max(self._free_at_s, now_s) + len(packet) / self._link.bytes_per_s
        if self._rng.random() >= self._link.loss:
            self._in_flight.append((self._free_at_s + self._link.rtt_ms / 2_000, packet))
        return True

    def next_arrival_s(self) -> float:
        return self._in_flight[0][0] if self._in_flight else float("inf")

    def take_arrived(self, now_s: float) -> Iterator[bytes]:
        while self.next_arrival_s() <= now_s:
            yield self._in_flight.popleft()[1]


class Sites:
    """``count`` sites, numbered from 0, with a link of their own between each pair."""

    def __init__(self, count: int, link: Link, cleanup: ExitStack) -> None:
        """Raises ``OSError`` or ``CalledProcessError`` if privileges or programs are missing."""
        self.hosts = [f"10.204.0.{site + 1}" for site in range(count)]
        self._link = link
        self._is_up = multiprocessing.RawValue(ctypes.c_bool, True)
        self._carried_bytes = multiprocessing.RawValue(ctypes.c_uint64, 0)
        self._namespaces: list[int] = []
        self._devices: list[int] = []
        for host in self.hosts:
            self._add_site(host, cleanup)
        relay = multiprocessing.get_context("fork").Process(target=self._relay, args=(os.getpid(),))
        relay.start()
        cleanup.callback(relay.join)
        cleanup.callback(relay.kill)

    @property
    def carried_bytes(self) -> int:
        """The size of all IP packets sent so far, on all links and in both directions."""
        return int(self._carried_bytes.value)

    def partition(self) -> None:
        """Silently drop all packets between sites."""
        self._is_up.value = False

    def heal(self) -> None:
        self._is_up.value = True

    @contextmanager
    def inside(self, site: int) -> Iterator[None]:
        """Sockets and processes that this thread creates in the block belong to the site."""
        with _restoring_namespace():
            os.setns(self._namespaces[site], os.CLONE_NEWNET)
            yield

    def force_congestion_control(self, algorithm: str) -> None:
        """Lock the routes between the sites to ``algorithm``, whatever a socket asks for (ip-route(8))."""
        for site in range(len(self.hosts)):
            with self.inside(site):
                _run(f"ip route replace default dev wan congctl lock {algorithm}")

    def read_congestion_controls(self) -> set[str]:
        """The algorithms in use, according to each site's busiest connection to another site."""
        found = set()
        for site, host in enumerate(self.hosts):
            with self.inside(site):
                found.add(busiest_algorithm(_run(f"ss -tinH state established src {host} not dst {host}")))
        return {algorithm for algorithm in found if algorithm is not None}

    def _add_site(self, host: str, cleanup: ExitStack) -> None:
        with _restoring_namespace():
            os.unshare(os.CLONE_NEWNET)
            for opened, path, mode in (
                (self._namespaces, _OWN_NAMESPACE, os.O_RDONLY),
                (self._devices, TUN, os.O_RDWR),
            ):
                opened.append(os.open(path, mode))
                cleanup.callback(os.close, opened[-1])
            fcntl.ioctl(self._devices[-1], _TUNSETIFF, struct.pack("16sH22x", b"wan", _IFF_TUN_NO_PI))
            _run("ip link set lo up")
            _run(f"ip addr add {host}/32 dev wan")
            _run("ip link set wan up")
            _run("ip route add default dev wan")

    def _relay(self, parent: int) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent ends the relay after the nodes
        rng = Random(1)
        device_of = dict(zip(map(socket.inet_aton, self.hosts), self._devices, strict=True))
        directions = {pair: Direction(self._link, rng) for pair in permutations(self._devices, 2)}
        while os.getppid() == parent:
            for (_, target), direction in directions.items():
                for packet in direction.take_arrived(time.monotonic()):
                    if self._is_up.value:
                        os.write(target, packet)
            wait_s = min(direction.next_arrival_s() for direction in directions.values()) - time.monotonic()
            for source in select.select(self._devices, (), (), min(max(wait_s, 0.0), _IDLE_S))[0]:
                packet = os.read(source, _PACKET_BYTES_MAX)
                is_routed = packet[0] >> 4 == 4 and packet[16:20] in device_of  # by its IPv4 destination
                if is_routed and self._is_up.value:
                    direction = directions[source, device_of[packet[16:20]]]
                    if direction.send(packet, time.monotonic()):
                        self._carried_bytes.value += len(packet)


class Loopback:
    """Stands in for ``Sites`` when all nodes share the host's loopback interface."""

    def __init__(self, count: int) -> None:
        self.hosts = ["127.0.0.1"] * count

    def inside(self, _site: int) -> AbstractContextManager[None]:
        return nullcontext()


@contextmanager
def private_loopback() -> Iterator[None]:
    """Sockets and processes that this thread creates in the block get a loopback interface of their own."""
    with _restoring_namespace():
        os.unshare(os.CLONE_NEWNET)
        _run("ip link set lo up")
        yield


def busiest_algorithm(listing: str) -> str | None:
    """The congestion control of the connection that has delivered the most, from the output of ``ss -ti``."""
    connections = re.findall(r"\b(\w+) wscale:.* bytes_acked:(\d+)", listing)
    return str(max(connections, key=lambda found: int(found[1]))[0]) if connections else None


@contextmanager
def _restoring_namespace() -> Iterator[None]:
    with open(_OWN_NAMESPACE) as original:
        try:
            yield
        finally:
            os.setns(original.fileno(), os.CLONE_NEWNET)


def _run(command: str) -> str:
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout
