"""What a second machine gets from a node, with and without each opt-out."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.virtual_hosts import Machine, machines
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

PORTS = ("--listen", "[::]:7700", "--redis-listen", "[::]:6379")
REDIS = """
import socket, sys
sock = socket.create_connection((sys.argv[1], 6379))
sock.sendall(sys.argv[2].encode() + b"\\r\\n")
print(sock.recv(4096).decode(), end="")
"""


def output(machine: Machine, *command: str) -> str:
    return subprocess.check_output(["ip", "netns", "exec", machine.namespace, *command], text=True)


def redis(machine: Machine, host: str, command: str) -> str:
    return output(machine, sys.executable, "-c", REDIS, host, command)


def start(machine: Machine, *flags: str) -> None:
    machine.kill()
    machine.serve(*PORTS, *flags)
    probe = ["ip", "netns", "exec", machine.namespace, "curl", "--silent", "--fail", "127.0.0.1:7700/readyz"]
    until(lambda: subprocess.run(probe, capture_output=True, check=False).returncode == 0, "it is ready")


def test_a_node_without_accounts_serves_its_own_machine_at_every_address_and_no_other(tmp_path: Path) -> None:
    with machines(tmp_path, ("n1", "stranger")) as (node, stranger):
        start(node)
        assert node.run("set", "key", "hunter2").returncode == 0
        for host, url in ((node.address, node.address), (node.address_v6, f"[{node.address_v6}]")):
            assert node.run("get", "key", "--url", f"{url}:7700").stdout == "hunter2"
            assert "hunter2" in redis(node, host, "GET key")
            refusal = stranger.run("get", "key", "--url", f"{url}:7700")
            assert (refusal.returncode, refusal.stdout) == (1, "")
            assert "--open-clients (KVGOSSIP_OPEN_CLIENTS=true)" in refusal.stderr
            assert redis(stranger, host, "GET key").startswith("-DENIED ")
            assert output(stranger, "curl", "--silent", f"{url}:7700/livez") == "ok\n"
        assert node.events("port-is-closed")
        assert "--open-peers (KVGOSSIP_OPEN_PEERS=true)" in node.run("join", stranger.address).stderr

        start(node, "--open-clients")
        assert stranger.run("get", "key", "--url", f"{node.address}:7700").stdout == "hunter2"
        assert "hunter2" in redis(stranger, node.address, "GET key")


def test_a_token_crosses_the_network_in_plaintext_only_with_tls_allow(tmp_path: Path) -> None:
    accounts = ("--accounts", str(tmp_path / "accounts"))
    with machines(tmp_path, ("n1", "app")) as (node, client):
        token = node.run("account", "add", "admin", "--write", "--token", *accounts).stdout.strip()
        request = ("curl", "--silent", "--oauth2-bearer", token, f"{node.address}:7700/v1/kv/key")
        start(node, *accounts)
        assert "/problems/not-found" in output(node, *request)
        assert "/problems/plaintext-credentials" in output(client, *request)
        assert redis(client, node.address, f"AUTH {token}").startswith("-DENIED ")

        start(node, *accounts, "--tls", "allow")
        assert "/problems/not-found" in output(client, *request)
        assert redis(client, node.address, f"AUTH {token}").startswith("+OK")


def test_a_node_on_loopback_gives_a_seed_on_another_machine_nothing(tmp_path: Path) -> None:
    with machines(tmp_path, ("n1", "stranger")) as (node, stranger):
        stranger.serve_open("--peer-listen", ":7701")
        node.serve("--peer-listen", "127.0.0.1:7701", "--seeds", stranger.address)
        for machine in (node, stranger):
            events = until(lambda machine=machine: machine.events("peer-refused"), "it logs the refusal")
            assert "--open-peers" in events[0]["reason"]
        assert "n1" not in stranger.run("members").stdout


def test_a_node_accepts_the_fully_qualified_name_of_its_machine(tmp_path: Path) -> None:
    with machines(tmp_path, ("n1",), hosts="{0} n1.corp.example n1 n1.evil.example") as (node,):
        start(node)
        assert "/problems/unknown-host" in output(node, "curl", "--silent", "n1.evil.example:7700/v1/kv/a")
        assert "/problems/not-found" in output(node, "curl", "--silent", "n1.corp.example:7700/v1/kv/a")
