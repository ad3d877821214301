"""Opting in, merges, restores and old files neither revive a token nor turn valid clients away."""

import asyncio
import socket
import threading
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.member import AccountMode
from kvgossip.replica.membership import cluster_check
from kvgossip.runtime.accounts import enforcement as runtime_accounts
from kvgossip.security.auth.ledger import AccountChange
from tests.api.server import read_to_end
from tests.resp.port import Port, encode
from tests.security.accounts import token
from tests.service.account_cluster import (
    AccountCluster,
    call,
    cluster_per_test,
    login_statuses,
    restore,
    states,
    status_of,
    wait_replicating,
)
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow
RESCUE = f"account rescue\n{token('rescue')}\nwrite\noperate\n"


cluster = cluster_per_test


def start_alone(cluster: AccountCluster, name: str, ledger: str, /, **settings: object) -> Port:
    """Start a cluster with a key. An edited ledger has removed ``app``, and has added ``name``."""
    file = None if ledger == "none" else cluster.file(name, replicates=True)
    port = cluster.start(name, accounts=file, **settings)
    until(lambda: file is None or port.node.accounts.ledger, "the node has opted in")
    assert call(port, "PUT", f"/v1/kv/{name}", b"1").status == 201
    if ledger == "edited":
        assert call(port, "DELETE", "/v1/accounts/app").status == 200
        assert call(port, "PUT", f"/v1/accounts/{name}", {"token": True}).status == 200
    return port


def marked_file_with_rescue(cluster: AccountCluster, name: str) -> Path:
    path = cluster.file(name, replicates=True)
    path.write_text(path.read_text() + RESCUE)
    return path


def join(port: Port, target: Port) -> None:
    port.in_loop(lambda: port.node.join(target.node.peer_bound.address))


def declare_complete(port: Port) -> None:
    """Tell a restored node that its old members are lost, without needing an account for that."""
    port.in_loop(lambda: asyncio.ensure_future(port.node.declare_complete()))
    until(lambda: port.node.is_ready, "the restored node serves")


def is_complete(port: Port) -> bool:
    return port.node.is_ready and not port.node.replica.bootstrap.is_incomplete


@pytest.mark.parametrize(
    ("older", "newer"),
    [("none", "copied"), ("none", "edited"), ("copied", "none"), ("copied", "edited"), ("edited", "copied")],
)
def test_merged_clusters_accept_their_accounts_but_no_revoked_one(
    cluster: AccountCluster, older: str, newer: str
) -> None:
    first, second = start_alone(cluster, "n0", older), start_alone(cluster, "n1", newer)
    join(second, first)
    until(lambda: call(first, "GET", "/v1/kv/n1").status == 200, "the clusters have merged")
    wait_replicating(first, second)
    assert login_statuses("admin", first, second) == [200, 200]
    assert login_statuses("app", first, second) == [401 if "edited" in (older, newer) else 200] * 2


def test_a_merge_with_an_unconfirmed_backup_keeps_the_two_sides_accounts_apart(
    cluster: AccountCluster,
) -> None:
    lost = start_alone(cluster, "n0", "copied")
    leaked = call(lost, "PUT", "/v1/accounts/leaked", {"token": True}).json()["token"]
    restore(cluster, lost, "n1")
    cluster.stop(lost)
    restored, live = cluster.start("n1", is_on_disk=True), start_alone(cluster, "n2", "edited")
    declare_complete(restored)
    join(live, restored)
    until(lambda: "leaked" in live.node.accounts.ledger and is_complete(live), "the clusters have merged")
    assert login_statuses(leaked, live, restored) == [503, 503]
    assert login_statuses("admin", live) == [200]
    assert call(live, "DELETE", "/v1/accounts/leaked?max-wait=0").status < 300
    assert call(live, "POST", "/v1/cluster/confirm-accounts").status == 200
    until(lambda: login_statuses("admin", restored) == [200], "the restored node has synced")
    assert login_statuses(leaked, live, restored) == [401, 401]


def receive_foreign_grant(port: Port) -> None:
    change = AccountChange("foreign", 1, {token("foreign"): 1}, 1)
    body = port.node.accounts.rows.body_for(change, "admin", b"another cluster")
    port.in_loop(lambda: port.node.ledger_sync.hold([body]))


@pytest.mark.parametrize("remedy", ["heal", "confirm"])
def test_a_grant_from_another_cluster_waits_for_an_absent_member(
    cluster: AccountCluster, monkeypatch: pytest.MonkeyPatch, remedy: str
) -> None:
    monkeypatch.setattr(runtime_accounts, "MEMBERSHIP_LAG_MS", 0)
    first, second, absent = cluster.replicating(3)
    assert call(absent, "POST", "/v1/faults", {"block": ["n0", "n1"]}).status == 200
    receive_foreign_grant(first)
    until(lambda: second.node.accounts.quarantine._answered, "the grant was passed on, and asked about")
    assert login_statuses("foreign", first, second) == [503, 503]
    assert login_statuses("app", first, second) == [200, 200]
    assert first.http.get("/readyz").status == 200
    own = call(first, "PUT", "/v1/accounts/own?max-wait=0", {"token": True}).json()["token"]
    assert login_statuses(own, first) == [200]

    if remedy == "heal":
        call(absent, "DELETE", "/v1/faults")
    else:
        assert call(first, "POST", "/v1/cluster/confirm-accounts").status == 200
    until(lambda: login_statuses("foreign", first, second) == [200, 200], "the quarantine has ended")


def test_an_unconfirmed_clone_joins_no_other_cluster(
    cluster: AccountCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_check, "LOG_DELAY_MS", 0)
    live = start_alone(cluster, "n0", "edited", cluster="trial")
    wait_replicating(live, cluster.start("n3", live, cluster="trial"))
    lost = start_alone(cluster, "n1", "copied")
    call(lost, "PUT", "/v1/accounts/leaked", {"token": True})
    restore(cluster, lost, "n2", new_cluster="trial")
    file = marked_file_with_rescue(cluster, "n2")
    clone = cluster.start("n2", is_on_disk=True, accounts=file, cluster="trial")
    foreign_nodes = clone.node.replica.peers.cluster_check.foreign_nodes
    join(clone, live)
    until(lambda: foreign_nodes.addresses or "leaked" in live.node.accounts.ledger, "the nodes have met")
    assert "leaked" not in live.node.accounts.ledger
    assert call(clone, "POST", "/v1/cluster/confirm-accounts", secret="rescue").status == 200
    join(clone, live)
    until(lambda: "leaked" in live.node.accounts.ledger, "the clusters have merged")


@pytest.mark.parametrize("new_cluster", [None, "trial"])
def test_a_backup_from_before_the_opt_in_revives_no_account(
    cluster: AccountCluster, new_cluster: str | None
) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0"))
    call(first, "PUT", "/v1/kv/a", b"1")
    restore(cluster, first, "n1", new_cluster=new_cluster)
    cluster.stop(first)
    settings = {
        "accounts": marked_file_with_rescue(cluster, "n1"),
        "cluster": new_cluster or first.node.settings.cluster,
    }
    restored = cluster.start("n1", is_on_disk=True, **settings)
    assert login_statuses("app", restored) == [503]
    declare_complete(restored)
    until(lambda: restored.node.accounts.ledger, "the file is up for review")
    cluster.stop(restored)
    restored = cluster.start("n1", is_on_disk=True, **settings)
    assert login_statuses("app", restored) + login_statuses("admin", restored) == [503, 503]
    assert call(restored, "DELETE", "/v1/accounts/app?max-wait=0", secret="rescue").status < 300
    assert call(restored, "POST", "/v1/cluster/confirm-accounts", secret="rescue").status == 200
    assert login_statuses("app", restored) + login_statuses("admin", restored) == [401, 200]


def test_a_restored_node_does_not_suspend_a_cluster_that_has_yet_to_opt_in(cluster: AccountCluster) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0"))
    call(first, "PUT", "/v1/kv/a", b"1")
    restore(cluster, first, "n1")
    restored = cluster.start("n1", is_on_disk=True, accounts=cluster.file("n1", replicates=True))
    wait_replicating(first, restored)
    assert login_statuses("app", first, restored) == [200, 200]


def test_a_wiped_node_refuses_its_old_file_while_it_waits_for_seeds(cluster: AccountCluster) -> None:
    first = start_alone(cluster, "n0", "edited")
    (address,) = free_addresses(1)
    first.in_loop(lambda: first.node.faults.replace(to=[address], from_=[address]))
    file = cluster.file("n1", replicates=True)
    wiped = cluster.start("n1", first, accounts=file, peer_listen=address, wait_for_seeds=3_600)
    assert login_statuses("app", wiped) == [503]
    call(first, "DELETE", "/v1/faults")
    until(lambda: (status := login_statuses("app", wiped)) != [503] and status, "the node has synced")
    assert login_statuses("app", wiped) == [401]


def test_securing_a_running_cluster_has_no_downtime(cluster: AccountCluster) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0"))
    second = cluster.start("n1", first)
    until(lambda: second.node.is_ready and len(states(first)) == 2, "the nodes have met")
    http = second.clients.enter_context(closing(HTTPConnection("127.0.0.1", second.http.port, DEADLINE_S)))
    redis, prompt, impostor = (second.connect() for _ in range(3))
    assert [redis("AUTH app"), prompt("AUTH app"), impostor("AUTH wrong")] == ["OK"] * 3
    uploads = {secret: begin_upload(second, secret) for secret in ("app", "wrong")}
    is_closed = threading.Event()
    second.node.accounts.on_required(is_closed.set)
    second.node.accounts.on_required(lambda: prompt.sock.sendall(encode("exists", "app/none")))

    def use_both_ports() -> bool:
        is_last = second.node.accounts.mode is AccountMode.CLUSTER
        if is_closed.is_set() and "app" in uploads:
            upload = uploads.pop("app")
            upload.sendall(b"2")
            assert upload.recv(13) == b"HTTP/1.1 201 "
        assert status_of(http, "GET", "/readyz") == 200
        assert status_of(http, "PUT", "/v1/kv/app/http", "app") < 300
        assert status_of(http, "GET", "/v1/kv/app/http", "app") == 200
        assert redis.pipeline("SET app/redis 1", "GET app/redis") == ["OK", b"1"]
        return is_last

    use_both_ports()
    cluster.file("n0", replicates=True)
    until(use_both_ports, "the node accepts the replicated accounts")
    assert prompt.read() == 0, "a command that arrives during the suspension waits for its end"
    assert redis("SET other 1").startswith("NOPERM")
    assert impostor("GET app/redis").startswith("WRONGPASS")
    read_to_end(uploads["wrong"])
    assert call(second, "GET", "/v1/kv/app/upload-wrong").status == 404


def begin_upload(port: Port, secret: str) -> socket.socket:
    """Start a PUT, and return once the node is waiting for its one byte."""
    sock = port.clients.enter_context(socket.create_connection(("127.0.0.1", port.http.port), DEADLINE_S))
    headers = (
        f"Host: 127.0.0.1\r\nAuthorization: Bearer {secret}\r\nContent-Length: 1\r\nExpect: 100-continue"
    )
    sock.sendall(f"PUT /v1/kv/app/upload-{secret} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
    assert sock.recv(100).startswith(b"HTTP/1.1 100 ")
    return sock
