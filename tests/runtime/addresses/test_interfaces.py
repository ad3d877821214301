"""What an interface, a subnet and a wildcard mean on this machine."""

import errno
import socket
from contextlib import closing
from typing import NoReturn

import pytest

from kvgossip.runtime.addresses import interfaces
from kvgossip.runtime.addresses.endpoint import Endpoint, EndpointError
from kvgossip.runtime.addresses.interfaces import address_meant_by, normal, own_addresses
from kvgossip.runtime.settings import Settings, SettingsError
from kvgossip.runtime.transport.websocket import bind

LOOPBACK = next(name for name, address in own_addresses() if str(address) == "127.0.0.1")


@pytest.mark.parametrize("host", [LOOPBACK, "127.0.0.0/8", "127.0.0.1/32"])
def test_an_interface_or_a_subnet_is_the_address_of_this_machine_in_it(host: str) -> None:
    assert address_meant_by(host) == "127.0.0.1"
    with closing(bind(Endpoint.parse(f"{host}:0"))) as listening:
        bound = Endpoint.of(listening)
    assert bound.host == "127.0.0.1"
    assert Settings(peer_listen=f"{host}:0").peer_address(bound) == f"127.0.0.1:{bound.port}"
    assert Settings(peer_listen="0.0.0.0:1", advertise_peer=f"{host}:9").peer_address() == "127.0.0.1:9"


def test_a_subnet_without_this_machine_is_refused_with_the_addresses_that_it_has() -> None:
    with pytest.raises(OSError, match=r"this host has no address in 203.0.113.0/24; it has .*127.0.0.1"):
        address_meant_by("203.0.113.0/24")
    settings = Settings(peer_listen="0.0.0.0:1", advertise_peer="203.0.113.0/24:9")
    with pytest.raises(SettingsError, match=r"203.0.113.0/24:9 cannot be advertised"):
        settings.peer_address()


def test_a_subnet_is_no_seed_and_a_path_is_no_subnet() -> None:
    with pytest.raises(SettingsError, match="list the nodes in it instead"):
        Settings(seeds=("10.0.0.0/8:7701",))
    with pytest.raises(EndpointError):
        Endpoint.parse("host/8:7701")


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize("place", ["[::]:0", ":0"])
def test_a_wildcard_of_ipv6_listens_on_both_families(place: str) -> None:
    with closing(bind(Endpoint.parse(place))) as listening:
        port = Endpoint.of(listening).port
        for host in ("127.0.0.1", "::1"):
            socket.create_connection((host, port), timeout=5).close()
            accepted, client = listening.accept()
            accepted.close()
            assert normal(client[0]) == host


def test_without_netlink_names_and_addresses_work_and_an_interface_says_what_forbids_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As under the systemd units of earlier releases."""

    def refuse(*_: object) -> NoReturn:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "if_nameindex", refuse)
    monkeypatch.setattr(interfaces, "own_addresses", list)
    for host in ("localhost", "127.0.0.1", "", "0.0.0.0"):
        assert address_meant_by(host) is None
    with pytest.raises(OSError, match="a systemd unit must allow AF_NETLINK"):
        address_meant_by(LOOPBACK)
