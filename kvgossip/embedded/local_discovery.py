"""Ports by which the processes of one machine find each other.

Each takes the first free one of a few, and a seed on this machine stands for all of them. So it does not
matter which process came first, or whether that one still runs.
"""

import socket
from collections.abc import Iterable, Iterator
from errno import EADDRINUSE

from kvgossip.runtime.addresses.endpoint import PEER_PORT, Endpoint, EndpointError
from kvgossip.runtime.transport.websocket import bind

DISCOVERY_PORTS = range(PEER_PORT, PEER_PORT + 16)


def expand_seeds(seeds: Iterable[str]) -> Iterator[str]:
    """``seeds``, and for one on this machine without a port all that it may mean.

    Raises ``EndpointError`` for what is no address.
    """
    for seed in seeds:
        endpoint = Endpoint.parse_seed(seed)
        if endpoint.is_loopback and str(endpoint) != seed.strip():
            yield from (str(Endpoint(endpoint.host, port)) for port in DISCOVERY_PORTS)
        else:
            yield seed


def is_discovery_address(address: str) -> bool:
    """True for a loopback address with one of ``PORTS``."""
    try:
        endpoint = Endpoint.parse(address)
    except EndpointError:  # a peer has advertised it
        return False
    return endpoint.is_loopback and endpoint.port in DISCOVERY_PORTS


def bind_free_port(host: str) -> socket.socket:
    """Listen on the first free one of ``PORTS``, or on any port if all are taken. Raises ``OSError``.

    The caller must use this very socket: once it is closed, another process can take the port.
    """
    for port in DISCOVERY_PORTS:
        try:
            return bind(Endpoint(host, port))
        except OSError as error:
            if error.errno != EADDRINUSE:
                raise
    return bind(Endpoint(host, 0))
