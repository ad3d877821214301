"""TCP socket options, and the kernel's statistics about a connection.

A connection whose packets are dropped looks healthy for minutes while TCP retransmits with exponential
backoff, so links judge liveness by progress. A 256 KiB frame takes eight seconds at 256 kbit/s. No response
arrives in that time, but the count of acknowledged bytes grows. Linux reports this in ``TCP_INFO`` (tcp(7)).
On other systems, only complete frames count as progress. That includes sandboxes such as gVisor, whose
``TCP_INFO`` has the state and the round-trip time, but leaves all counters at zero.
"""

import errno
import socket
import sys
from contextlib import suppress
from math import inf
from struct import Struct
from typing import NamedTuple, Protocol

USER_TIMEOUT_MS = 5_000
"""The kernel's timeout for unacknowledged data, as a fallback for the link's own keepalive."""
NOTSENT_BYTES_MAX = 128 << 10
"""The limit on unsent bytes in the kernel, where urgent frames can no longer overtake them."""
KEEPALIVE_OPTIONS = {"TCP_KEEPIDLE": 60, "TCP_KEEPALIVE": 60, "TCP_KEEPINTVL": 20, "TCP_KEEPCNT": 6}
"""Detect a vanished client within three minutes. ``TCP_KEEPALIVE`` is macOS's name for ``TCP_KEEPIDLE``."""

# A Python that was built with old C headers, as some of conda-forge's are, lacks the names of these options.
_LINUX_OPTIONS = {"TCP_USER_TIMEOUT": 18, "TCP_NOTSENT_LOWAT": 25} if sys.platform == "linux" else {}

# The offsets below are those of fields in ``struct tcp_info`` (linux/tcp.h). Three of them locate a pair of
# 64-bit fields: the current and maximum pacing rates, the bytes acknowledged and received, and the times
# spent busy and limited by the receiver's window.
_INFO_BYTES = 232
_U32 = Struct("I")
_STATE_OFFSET, _ESTABLISHED, _CLOSED = 0, 1, 7
_TIMEOUTS_OFFSET, _PROBES_OFFSET = 2, 3
_UNACKED_OFFSET = 24
_LAST_SENT_OFFSET, _LAST_RECEIVED_OFFSET = 44, 52
_LAST_ACK_OFFSET = 56
_RTT_OFFSET = 68
_U64_PAIR = Struct("QQ")
_PACING_RATES_OFFSET = 104
_BYTE_COUNTERS_OFFSET = 120
_NOTSENT_OFFSET = 144
_MIN_RTT_OFFSET = 148
_NO_ROUND_TRIP = 0xFFFF_FFFF
"""The minimum round-trip time that the kernel reports before it has measured any."""
_BUSY_TIMES_OFFSET = 168
_SEND_WINDOW_OFFSET = 228
_ALGORITHM_BYTES_MAX = 16
_BACKLOG_BYTES = 8 << 20
"""Twice the largest send buffer that Linux gives a client by default."""
_REMEDIES = {
    errno.ENOENT: "the kernel does not have it; run `modprobe tcp_{name}` on the host",
    errno.EPERM: "the kernel does not allow it; add {name} to the sysctl"
    " net.ipv4.tcp_allowed_congestion_control on the host",
}


class Socket(Protocol):
    """The subset of the socket interface that this module needs from asyncio and uvloop."""

    def setsockopt(self, level: int, option: int, value: int | bytes, /) -> None: ...

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...


class Progress(NamedTuple):
    bytes_received: int
    bytes_acked: int
    has_unacked_data: bool
    """True if any bytes are in flight, or are waiting in the kernel to be sent."""


class Retransmission(NamedTuple):
    """The state of a connection whose data awaits an acknowledgment."""

    bytes_acked: int
    timeout_count: int
    """The consecutive retransmission timeouts. A tail loss probe before them does not count."""
    silent_s: float
    """The time since the peer's last acknowledgment, even a duplicate one."""


class PathSample(NamedTuple):
    """The kernel's measurements of a connection's network path."""

    round_trip_s: float
    min_round_trip_s: float
    bytes_acked: int
    has_unsent: bool
    sending_s: float
    """The total time during which data was outstanding and the receiver's window was not the limit."""


def tune(sock: Socket | None) -> None:
    """Configure a socket for low latency and fast failure, skipping unsupported options."""
    set_option(sock, "TCP_NODELAY", 1)
    set_option(sock, "TCP_USER_TIMEOUT", USER_TIMEOUT_MS)
    set_option(sock, "TCP_NOTSENT_LOWAT", NOTSENT_BYTES_MAX)


def enable_keepalive(sock: Socket | None) -> None:
    """Turn on TCP keepalive, which also keeps NAT mappings from expiring.

    An accepted socket has usually inherited it from its listener, but not under gVisor.
    """
    with suppress(OSError, ValueError):
        if sock is not None and not any(sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, _U32.size)):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name, value in KEEPALIVE_OPTIONS.items():
                set_option(sock, name, value)


def set_option(sock: Socket | None, name: str, value: int) -> None:
    """Set a TCP option, unless the system lacks it or the connection is gone."""
    option = getattr(socket, name, _LINUX_OPTIONS.get(name))
    if sock is not None and option is not None:
        with suppress(OSError, ValueError):
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


def read_progress(sock: Socket | None) -> Progress | None:
    """The byte counters of a connection; None if it is gone, or the platform does not report them."""
    info = _read_counters(sock)
    if info is None:
        return None
    (unacked,) = _U32.unpack_from(info, _UNACKED_OFFSET)
    (notsent,) = _U32.unpack_from(info, _NOTSENT_OFFSET)
    acked, received = _U64_PAIR.unpack_from(info, _BYTE_COUNTERS_OFFSET)
    return Progress(bytes_received=received, bytes_acked=acked, has_unacked_data=bool(unacked or notsent))


def read_retransmission(sock: Socket | None) -> Retransmission | None:
    """Return None unless the kernel reports data in flight."""
    info = _read_counters(sock)
    if info is None:
        return None
    # If packets are dropped before they leave this host, the kernel counts its attempts as probes.
    timeout_count = max(info[_TIMEOUTS_OFFSET], info[_PROBES_OFFSET])
    if not timeout_count and not _U32.unpack_from(info, _UNACKED_OFFSET)[0]:
        return None
    return Retransmission(
        bytes_acked=_U64_PAIR.unpack_from(info, _BYTE_COUNTERS_OFFSET)[0],
        timeout_count=timeout_count,
        silent_s=_U32.unpack_from(info, _LAST_ACK_OFFSET)[0] / 1_000,
    )


def read_unsent_bytes(sock: Socket | None) -> int:
    """The size of the kernel's backlog; 0 if the connection is gone, or the platform does not report it."""
    info = _read_counters(sock)
    if info is None or info[_STATE_OFFSET] == _CLOSED:  # a reset frees the backlog, but not its counter
        return 0
    return int(_U32.unpack_from(info, _NOTSENT_OFFSET)[0])


def read_unsent_s(sock: Socket | None) -> float:
    """Estimate the time to send the kernel's backlog. Return 0 if the platform does not report it.

    The estimate is infinite while the backlog exceeds the receiver's window (known since Linux 5.4). If a
    proxy or a tunnel feeds a slow link, the kernel knows only the rate of the fast hop that leads there.
    """
    info = _read_counters(sock)
    if info is None:
        return 0.0
    (notsent,) = _U32.unpack_from(info, _NOTSENT_OFFSET)
    if len(info) == _INFO_BYTES and notsent > _U32.unpack_from(info, _SEND_WINDOW_OFFSET)[0]:
        return inf
    bytes_per_s, _ = _U64_PAIR.unpack_from(info, _PACING_RATES_OFFSET)
    return float(notsent / bytes_per_s) if bytes_per_s else 0.0


def read_round_trip_s(sock: Socket | None) -> float | None:
    """The kernel's smoothed round-trip time; None where the platform does not report it."""
    info = _read_info(sock)
    if info is None:
        return None
    (round_trip_us,) = _U32.unpack_from(info, _RTT_OFFSET)
    return float(round_trip_us) / 1_000_000 if round_trip_us else None


def read_path(sock: Socket | None) -> PathSample | None:
    """Sample the network path. Return None if the connection is closed, or without Linux 4.10 or later."""
    info = _read_counters(sock)
    if info is None or len(info) < _BUSY_TIMES_OFFSET + _U64_PAIR.size:
        return None
    (round_trip_us,) = _U32.unpack_from(info, _RTT_OFFSET)
    (min_round_trip_us,) = _U32.unpack_from(info, _MIN_RTT_OFFSET)
    (notsent,) = _U32.unpack_from(info, _NOTSENT_OFFSET)
    acked, _ = _U64_PAIR.unpack_from(info, _BYTE_COUNTERS_OFFSET)
    busy_us, window_limited_us = _U64_PAIR.unpack_from(info, _BUSY_TIMES_OFFSET)
    return PathSample(
        round_trip_s=round_trip_us / 1_000_000,
        min_round_trip_s=0.0 if min_round_trip_us == _NO_ROUND_TRIP else min_round_trip_us / 1_000_000,
        bytes_acked=acked,
        has_unsent=notsent > 0,
        sending_s=(busy_us - window_limited_us) / 1_000_000,
    )


def has_peer_closed(sock: Socket | None) -> bool:
    """Return True if a FIN or a reset has arrived, even behind unread data. False if that is unknown."""
    info = _read_info(sock)
    return info is not None and info[_STATE_OFFSET] != _ESTABLISHED


def read_quiet_s(sock: Socket | None) -> float | None:
    """How long one direction has carried no data, at most since the handshake; None if that is unknown."""
    info = _read_counters(sock)
    if info is None:
        return None
    quiet_ms = max(_U32.unpack_from(info, at)[0] for at in (_LAST_SENT_OFFSET, _LAST_RECEIVED_OFFSET))
    return float(quiet_ms) / 1_000


def enlarge_receive_buffer(sock: Socket | None) -> None:
    """Make room for the peer's whole send buffer, as far as the sysctl ``tcp_rmem`` allows.

    Linux grows the buffer to fit a low-water mark, and keeps that size. ``SO_RCVBUF`` has a far lower limit,
    and would turn autotuning off.
    """
    if sys.platform == "linux" and sock is not None:
        with suppress(OSError, ValueError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, _BACKLOG_BYTES)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)


def read_congestion_control(sock: Socket | None) -> str | None:
    """The name of the algorithm; None if the connection is gone, or the platform does not report it."""
    if sys.platform != "linux" or sock is None:
        return None
    try:
        name = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, _ALGORITHM_BYTES_MAX)
    except OSError, ValueError:
        return None
    return name.partition(b"\0")[0].decode(errors="replace")


def set_congestion_control(sock: Socket | None, name: str) -> str:
    """Switch a connection to another algorithm. Returns why the kernel refused, or an empty string."""
    if sys.platform != "linux" or sock is None:
        return ""
    try:
        with suppress(ValueError):  # uvloop raises it for a closed socket
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, name.encode())
    except OSError as error:
        remedy = _REMEDIES.get(error.errno or 0)
        return str(error.strerror) if remedy is None else remedy.format(name=name)
    return ""


def _read_counters(sock: Socket | None) -> bytes | None:
    """Return ``TCP_INFO`` if the kernel counts bytes and segments. Linux counts those of the handshake."""
    info = _read_info(sock)
    return info if info is not None and any(info[_BYTE_COUNTERS_OFFSET:_NOTSENT_OFFSET]) else None


def _read_info(sock: Socket | None) -> bytes | None:
    if sys.platform != "linux" or sock is None:
        return None
    try:
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO_BYTES)
    except OSError, ValueError:  # uvloop raises ``ValueError`` for a closed socket
        return None
    return info if len(info) >= _NOTSENT_OFFSET + _U32.size else None
