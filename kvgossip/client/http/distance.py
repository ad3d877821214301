"""Sorts URLs by their distance from this host, for a credentials file that asks for the nearest node.

An address of this host comes first, which takes no packet to find out. The distance of any other is the time
that a TCP connection takes. All are measured at once, so a request waits only for the nearest, and never for
one that is cut off. The process shares the results among its clients, without a lock.
"""

import socket
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf

from kvgossip.client.http.name_lookup import Address, resolve, start_thread
from kvgossip.client.nodes.credentials import is_this_host
from kvgossip.client.nodes.node_url import NodeUrl

TIMEOUT_S = 2.0
POLL_INTERVAL_S = 0.001
RETRY_INTERVAL_S = 30.0
"""How soon a URL that has never accepted a connection is measured again."""
REPEAT_INTERVAL_S = 600.0
"""The same for the others, whose first result may have included a lost packet."""
SITE_S = 0.005
"""Round trips below this are equal, and longer ones within a factor of two, so that noise moves no client."""


class _Measurement:
    distance: tuple[float, int] = (inf, 0)
    """The shortest round trip on a logarithmic scale, and a number that lets the earlier result win a tie."""
    started_s: float = -inf
    has_ended: bool = False
    """Whether the latest connection has been accepted or refused."""


_measurements: dict[Address, _Measurement] = {}
_numbers = count()


def is_own_address(url: NodeUrl) -> bool:
    """Whether the URL leads to this host. Names are not looked up, because DNS may be behind a cut link."""
    if is_this_host(url):
        return True
    family = socket.AF_INET6 if ":" in url.host else socket.AF_INET
    with suppress(OSError, ValueError):
        address = socket.inet_pton(family, url.host)
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((url.host, url.port))  # this only selects a route
            return socket.inet_pton(family, sock.getsockname()[0]) == address
    return False


def sort_by_distance(urls: Iterable[NodeUrl]) -> list[NodeUrl]:
    """Those that have never accepted a connection come last, in their given order."""
    return sorted(urls, key=lambda url: _measurement_of(url).distance)


def is_measured(url: NodeUrl) -> bool:
    return _measurement_of(url).distance[0] < inf


def is_silent(url: NodeUrl) -> bool:
    """Whether the latest measurement has waited in vain for all its time."""
    measurement = _measurement_of(url)
    return not measurement.has_ended and -inf < measurement.started_s <= time.monotonic() - TIMEOUT_S


def measure(urls: Iterable[NodeUrl]) -> None:
    """Start the measurements that are due, each in a thread."""
    for url in urls:
        measurement, now_s = _measurement_of(url), time.monotonic()
        if now_s >= measurement.started_s + (REPEAT_INTERVAL_S if is_measured(url) else RETRY_INTERVAL_S):
            measurement.started_s, measurement.has_ended = now_s, False
            if not start_thread(partial(_connect, url, measurement)):
                measurement.started_s = -inf


def wait_for_nearest(urls: Sequence[NodeUrl]) -> Iterator[float]:
    """Yield the pauses to make until one of ``urls`` has been measured, or all have failed."""
    measure(urls)
    measurements = list(map(_measurement_of, urls))
    while not any(map(is_measured, urls)) and any(
        not each.has_ended and time.monotonic() < each.started_s + TIMEOUT_S for each in measurements
    ):
        yield POLL_INTERVAL_S


def _measurement_of(url: NodeUrl) -> _Measurement:
    return _measurements.setdefault((url.host, url.port), _Measurement())


def _connect(url: NodeUrl, measurement: _Measurement) -> None:
    try:
        *others, last = resolve(url.host, url.port, TIMEOUT_S)
        for address in others:
            with suppress(OSError):
                _time_connection(address, measurement)
                break
        else:
            _time_connection(last, measurement)
    except TimeoutError:
        return
    except OSError, UnicodeError:
        pass
    measurement.has_ended = True


def _time_connection(address: Address, measurement: _Measurement) -> None:
    # ``create_connection`` would call the resolver, whose locks a fork must not inherit.
    with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET) as sock:
        sock.settimeout(TIMEOUT_S)
        started_s = time.monotonic()
        sock.connect(address)
        scale = int((time.monotonic() - started_s) / SITE_S).bit_length()
        measurement.distance = min(measurement.distance, (scale, next(_numbers)))
