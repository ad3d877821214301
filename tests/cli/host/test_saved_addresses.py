"""``--save-credentials`` lists every address at which a client may find the nodes."""

import json
import ssl
from pathlib import Path

import pytest
import trustme

from kvgossip.cli.host import account_cluster
from kvgossip.client.http import transport
from kvgossip.client.nodes.credentials import ClientCredentials
from kvgossip.client.nodes.credentials_file import NEAREST, CredentialsFile
from kvgossip.tools.remote.nodes import Nodes
from tests.api.stub_server import respond_with, stub_server
from tests.cli.in_process import run_in_process

MEMBERS = [
    ("172.17.0.2:7700", "10.0.0.1:7701"),  # containers with published ports, on two hosts
    ("172.17.0.2:7700", "10.0.0.3:7701"),
    *[("192.168.1.10:7700", f"192-168-1-10.0000000{number}.nat-4d2e1b.invalid:7701") for number in (1, 2)],
    ("10.0.0.2:7710", "10.0.0.2:7711"),
]


def prepare(authority: trustme.CA, directory: Path, host: str = "127.0.0.1") -> CredentialsFile:
    members = [
        {"api": api, "peer": peer, "state": "alive", "is_self": not index}
        for index, (api, peer) in enumerate(MEMBERS)
    ]
    respond = respond_with(200, json.dumps({"members": members}).encode(), Content_Type="application/json")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1", "localhost", "kv.invalid").configure_cert(context)
    authority.cert_pem.write_to_path(ca_file := directory / "trusted.pem")
    with stub_server(respond, context) as server:
        nodes = Nodes(f"https://{host}:{server.server_port}", credentials=ClientCredentials(ca_file=ca_file))
        return account_cluster.prepare_credentials(directory / "app.toml", "app", nodes)


def test_a_cluster_from_init_gets_its_published_addresses_names_and_local_urls(tmp_path: Path) -> None:
    run_in_process("init", "--data-dir", tmp_path / "data")
    pems = [(tmp_path / "data/security" / name).read_bytes() for name in ("ca.pem", "ca.key")]
    file = prepare(trustme.CA.from_pem(*pems), tmp_path)
    addresses = "172.17.0.2:7700,10.0.0.2:7710,192.168.1.10:7700,10.0.0.1:7700,10.0.0.3:7700,kv.invalid:7700"
    assert file.url.replace("https://", "") == addresses
    assert (file.order, file.local_url) == (NEAREST, "https://127.0.0.1:7700,https://127.0.0.1:7710")


@pytest.mark.parametrize(("local", "has_peer_hosts"), [("10.0.0.1", False), ("172.17.0.2", True)])
def test_peer_addresses_are_left_out_if_they_are_on_a_second_network_of_the_hosts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, local: str, has_peer_hosts: bool
) -> None:
    monkeypatch.setattr(account_cluster, "is_local_address", lambda host: host in (local, "172.17.0.2"))
    assert ("//10.0.0.3:7700" in prepare(trustme.CA(), tmp_path).url) == has_peer_hosts


def test_a_ca_that_other_clusters_may_share_gets_no_local_url(tmp_path: Path) -> None:
    assert not prepare(trustme.CA(), tmp_path).local_url


def test_the_url_that_has_worked_comes_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "resolve", lambda host, port, timeout_s: [("127.0.0.1", port)])
    assert prepare(trustme.CA(), tmp_path, "kv.invalid").url.startswith("https://kv.invalid:")
