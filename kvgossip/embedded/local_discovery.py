"""Discovery of embedded nodes on the same host, through a small range of well-known ports.

Each process binds the first free port of the range, and a loopback seed without a port expands to the whole
range. It therefore does not matter which process started first, or whether that process is still running.
"""

import socket
from collections.abc import Iterable, Iterator
from errno import EADDRINUSE

from kvgossip.runtime.addresses.endpoint import PEER_PORT, Endpoint, EndpointError
from kvgossip.runtime.transport.websocket import bind

DISCOVERY_PORTS = range(PEER_PORT, PEER_PORT + 16)


def expand_seeds(seeds: Iterable[str]) -> Iterator[str]:
    """Yield the seeds, expanding each loopback address without a port to all ``DISCOVERY_PORTS``.

    Raises ``EndpointError`` for an invalid address.
    """
    for seed in seeds:
        if is_port_range(seed):
            host = Endpoint.parse_seed(seed).host
            yield from (str(Endpoint(host, port)) for port in DISCOVERY_PORTS)
        else:
            yield seed


def is_port_range(seed: str) -> bool:
    """Return whether ``seed`` stands for all ``DISCOVERY_PORTS``. Raises ``EndpointError``."""
    endpoint = Endpoint.parse_seed(seed)
    # Parsing adds the default port, so the text differs if the seed had no port.
    return endpoint.is_loopback and str(endpoint) != seed.strip()


def is_discovery_address(address: str) -> bool:
    """Return whether this is a loopback address with one of the ``DISCOVERY_PORTS``."""
    try:
        endpoint = Endpoint.parse(address)
    except EndpointError:  # a peer may advertise an invalid address
        return False
    return endpoint.is_loopback and endpoint.port in DISCOVERY_PORTS


def bind_free_port(host: str) -> socket.socket:
    """Listen on the first free discovery port, or on any port if all are taken. Raises ``OSError``.

    The caller must use the returned socket: once it is closed, another process can take the port.
    """
    for port in DISCOVERY_PORTS:
        try:
            return bind(Endpoint(host, port))
        except OSError as error:
            if error.errno != EADDRINUSE:
                raise
    return bind(Endpoint(host, 0))
