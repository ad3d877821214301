"""Tests listen addresses that are given as an interface, a subnet or a wildcard."""

import errno
import os
import socket
from contextlib import closing
from typing import NoReturn

import pytest

from kvgossip.runtime.addresses import address_discovery
from kvgossip.runtime.addresses.address_discovery import (
    interface_addresses,
    normalize_ip,
    resolve_interface_or_subnet,
)
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport.websocket import bind
from tests.kernel import has_ipv6
from tests.waiting import DEADLINE_S

LOOPBACK = next(name for name, address in interface_addresses() if str(address) == "127.0.0.1")


@pytest.mark.parametrize("host", [LOOPBACK, "127.0.0.0/8", "127.0.0.1/32"])
def test_interface_or_subnet_resolves_to_a_local_address(host: str) -> None:
    assert resolve_interface_or_subnet(host) == "127.0.0.1"
    with closing(bind(Endpoint.parse(f"{host}:0"))) as listener:
        bound = Endpoint.from_socket(listener)
    assert bound.host == "127.0.0.1"
    assert Settings(peer_listen=f"{host}:0").peer_address(bound) == f"127.0.0.1:{bound.port}"
    assert Settings(peer_listen="0.0.0.0:1", advertise_peer=f"{host}:9").peer_address() == "127.0.0.1:9"


def test_error_for_a_foreign_subnet_lists_the_local_addresses() -> None:
    with pytest.raises(OSError, match=r"203.0.113.0/24.*127.0.0.1"):
        resolve_interface_or_subnet("203.0.113.0/24")
    settings = Settings(peer_listen="0.0.0.0:1", advertise_peer="203.0.113.0/24:9")
    with pytest.raises(SettingsError, match=r"203.0.113.0/24:9 cannot be advertised"):
        settings.peer_address()


def test_subnet_seed_and_malformed_subnet_are_rejected() -> None:
    with pytest.raises(SettingsError, match="list the nodes"):
        Settings(seeds=("10.0.0.0/8:7701",))
    with pytest.raises(EndpointError):
        Endpoint.parse("host/8:7701")


@pytest.mark.slow  # CI runs `make test` without IPv6
@pytest.mark.skipif(not has_ipv6() and os.environ.get("CI") != "true", reason="needs IPv6")
@pytest.mark.parametrize("address", ["[::]:0", ":0"])
def test_ipv6_wildcard_listens_on_both_families(address: str) -> None:
    with closing(bind(Endpoint.parse(address))) as listener:
        port = Endpoint.from_socket(listener).port
        for host in ("127.0.0.1", "::1"):
            socket.create_connection((host, port), timeout=DEADLINE_S).close()
            accepted, client = listener.accept()
            accepted.close()
            assert normalize_ip(client[0]) == host


def test_only_interface_names_require_netlink(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The systemd units of earlier releases forbid netlink."""

    def refuse(*_: object) -> NoReturn:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "if_nameindex", refuse)
    monkeypatch.setattr(address_discovery, "interface_addresses", list)
    for host in ("localhost", "127.0.0.1", "", "0.0.0.0"):
        assert resolve_interface_or_subnet(host) is None
    with pytest.raises(OSError, match="AF_NETLINK"):
        resolve_interface_or_subnet(LOOPBACK)
