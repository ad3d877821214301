"""Keep the tests away from the developer's own nodes and shell settings."""

import errno
import os
import socket
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager

import pytest

DEFAULT_PORTS = (7700, 7701)

_OUTPUT_VARIABLES = ("COLUMNS", "FORCE_COLOR", "LINES", "NO_COLOR", "PYTHONUNBUFFERED")


def clear_settings(environment: MutableMapping[str, str]) -> None:
    """Remove the variables that configure kvgossip or change the output of its commands."""
    for name in list(environment):
        if name.startswith("KVGOSSIP_") or name in _OUTPUT_VARIABLES:
            del environment[name]


def bypass_proxy_for_loopback(environment: MutableMapping[str, str]) -> None:
    """Keep urllib and curl from sending requests for a test's nodes to a proxy, which pip may still need."""
    hosts = environment.get("no_proxy") or environment.get("NO_PROXY")
    if hosts != "*":  # a wildcard only if it stands alone
        hosts = ",".join(filter(None, (hosts, "127.0.0.1,localhost,::1")))
    environment["no_proxy"] = environment["NO_PROXY"] = hosts


@contextmanager
def closed_default_ports() -> Iterator[None]:
    """Refuse this process's connections to the default ports, whether or not a node listens there.

    Child processes and uvloop are not covered. ``scripts/decoy_node.py`` catches those in CI.
    """
    real_connect = socket.socket.connect

    def connect(self: socket.socket, address: object) -> None:
        if self.type == socket.SOCK_STREAM and isinstance(address, tuple) and address[1] in DEFAULT_PORTS:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        real_connect(self, address)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket.socket, "connect", connect)
        yield
