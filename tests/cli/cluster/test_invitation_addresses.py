"""The addresses that ``kvgossip invite`` lists, and the message for a directory that it cannot write."""

from ipaddress import ip_address
from pathlib import Path

import pytest

from kvgossip.cli.cluster.invite import Inviter, _addresses
from kvgossip.runtime.addresses import address_discovery
from kvgossip.runtime.security_directory import ensure_certificate
from tests.cli.in_process import run_in_process

BRIDGES = {f"br-{number}": f"172.{number}.0.1" for number in range(18, 28)}
INTERFACES = {"br-lan": "10.0.0.1", "docker0": "172.17.0.1", **BRIDGES, "wg0": "10.9.0.1"}


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    found = [(name, ip_address(address)) for name, address in INTERFACES.items()]
    monkeypatch.setattr(address_discovery, "interface_addresses", lambda: found)
    monkeypatch.setattr(address_discovery, "routable_addresses", lambda: list(INTERFACES.values()))
    assert run_in_process("init", "--data-dir", tmp_path).returncode == 0
    ensure_certificate(
        tmp_path, ["n1", "kv.example", "*.a.example", "wg0", "localhost", *INTERFACES.values()]
    )
    return tmp_path


@pytest.mark.parametrize(
    ("peer", "listen", "expected"),
    [
        (
            "n1:1",
            "[::]:1",
            "n1:1 10.0.0.1:1 10.9.0.1:1 kv.example:1 172.17.0.1:1 172.18.0.1:1 172.19.0.1:1 172.20.0.1:1",
        ),
        ("n1:2", "10.9.0.1:1", "n1:2 10.9.0.1:1 kv.example:2"),
        ("127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:1"),
    ],
    ids=["tunnel", "forwarded-port", "loopback"],
)
def test_bridges_are_dropped_first(data: Path, peer: str, listen: str, expected: str) -> None:
    assert _addresses((), Inviter("n1", data, peer, listen, (), False)) == tuple(expected.split())


@pytest.mark.parametrize(("number", "names_root"), [(28, False), (13, True)])
def test_only_a_lack_of_permission_suggests_another_user(
    data: Path, monkeypatch: pytest.MonkeyPatch, number: int, names_root: bool
) -> None:
    def fail(*_: object) -> None:
        raise OSError(number, "the cause")

    monkeypatch.setattr("kvgossip.runtime.invitations.store.write_atomically", fail)
    message = run_in_process("invite", "--data-dir", data).stderr
    assert "the cause" in message
    assert ("as root" in message) == names_root
