"""``LocalCluster``: which environment variables its nodes inherit, and how ports are allocated."""

import os
import subprocess
import sys
from http.client import HTTPConnection

import pytest

from kvgossip.lab.local_cluster import PORT_POOL_COUNT, LocalCluster, free_addresses
from tests.waiting import DEADLINE_S


@pytest.mark.slow
def test_settings_of_the_users_own_nodes_do_not_reach_a_local_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("KVGOSSIP_TLS_CERT", "/nowhere/n1.pem")
    monkeypatch.setenv("KVGOSSIP_ACCOUNTS", "/nowhere/accounts")
    monkeypatch.setenv("KVGOSSIP_CONFIG", "/nowhere/settings.toml")
    monkeypatch.setenv("KVGOSSIP_TOKEN", "token")
    monkeypatch.setenv("KVGOSSIP_TUNING_CONNECTION_IDLE_MS", "77000")
    with LocalCluster(1) as cluster:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        host, port = cluster.nodes[0].api.rsplit(":", 1)
        connection = HTTPConnection(host, int(port), timeout=DEADLINE_S)
        connection.request("GET", "/v1/status")
        response = connection.getresponse()
        connection.close()
    assert response.status == 200
    assert response.headers["Keep-Alive"] == "timeout=77", "those of the tuning do: benchmarks set them"


def test_free_addresses_are_not_handed_out_twice() -> None:
    """Otherwise, two calls could start two servers on the same port."""
    chosen = [address for _ in range(300) for address in free_addresses(2)]
    assert len(set(chosen)) == len(chosen)


def test_processes_with_congruent_ids_use_different_ports() -> None:
    own = free_addresses(1)
    script = (
        f"import os; os.getpid = lambda: {os.getpid() + PORT_POOL_COUNT}\n"
        "from kvgossip.lab.local_cluster import free_addresses; print(*free_addresses(1))"
    )
    other = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert len({int(address.rpartition(":")[2]) % PORT_POOL_COUNT for address in (*own, *other)}) == 2
