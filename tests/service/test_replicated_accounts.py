"""On real nodes, a revocation wins, no node is open, and an operator with a host can always get in."""

from contextlib import closing
from http.client import HTTPConnection

import pytest

from kvgossip.lab.local_cluster import free_addresses
from kvgossip.model.member import AccountMode
from kvgossip.runtime.accounts import enforcement as runtime_accounts
from tests.api.keys.event_reader import open_watch
from tests.api.server import read_to_end
from tests.security.accounts import token
from tests.service.account_cluster import (
    AccountCluster,
    call,
    cluster_per_test,
    login_statuses,
    open_request,
    redis_as,
    restore,
    states,
    status_of,
    wait_replicating,
)
from tests.suites import cases
from tests.waiting import DEADLINE_S, until

RESCUE = [token("rescue"), "write", "operate"]


cluster = cluster_per_test


@pytest.mark.slow
def test_an_open_node_closes_for_good_when_its_cluster_opts_in(cluster: AccountCluster) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0"))
    second = cluster.start("n1", first, is_on_disk=True)
    until(lambda: second.http.put("/v1/kv/a", b"1").status < 300, "the node is ready")
    until(lambda: second.http.get("/v1/kv/a") and second.node.read_cache.hit_count, "the GET is cached")
    watch, redis = open_request(second, "/v1/kv?watch"), second.connect()
    idle = second.clients.enter_context(closing(HTTPConnection("127.0.0.1", second.http.port, DEADLINE_S)))
    assert status_of(idle, "GET", "/v1/kv/a") == 200
    assert redis("GET a") == b"1"

    cluster.file("n0", replicates=True)
    read_to_end(watch)
    assert status_of(idle, "GET", "/v1/kv/a") == 401
    assert redis.is_closed()
    wait_replicating(first, second)
    assert call(second, "GET", "/v1/kv/a").body == b"1"
    assert second.http.get("/v1/kv/a").status == 401
    assert second.connect()("GET a").startswith("NOAUTH")

    cluster.stop(first)
    cluster.stop(second)
    second = cluster.start("n1", is_on_disk=True)
    assert second.http.get("/v1/kv/a").status == 401
    assert login_statuses("app", second) == [200]


def test_the_handshake_alone_closes_a_new_node(cluster: AccountCluster) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0"))
    first.in_loop(first.node.accounts.confirm)  # as after a crash before the first row
    second = cluster.start("n1", first, is_on_disk=True)
    until(lambda: len(states(second)) == 2, "the nodes have met")
    assert second.http.get("/v1/kv/a").status == 401
    assert not second.node.accounts.ledger
    cluster.stop(first)
    cluster.stop(second)
    assert cluster.start("n1", is_on_disk=True).http.get("/v1/kv/a").status == 401


@pytest.mark.slow
def test_a_member_with_another_file_blocks_opting_in(cluster: AccountCluster) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0", leaked=[token("leaked")]))
    second = cluster.start("n1", first, accounts=cluster.file("n1"))
    until(lambda: len(states(first)) == 2, "the nodes have met")
    cluster.file("n0", replicates=True, leaked=[token("leaked")])
    until(lambda: "n1 has different accounts" in call(first, "GET", "/v1/accounts").body.decode(), "it waits")
    cluster.file("n0", replicates=True)
    wait_replicating(first, second)
    assert login_statuses("leaked", first, second) == [401, 401]


def test_a_new_node_meets_its_members_before_it_opts_in(cluster: AccountCluster) -> None:
    first = cluster.start("n0", accounts=cluster.file("n0"))
    second = cluster.start(
        "n1", first, accounts=cluster.file("n1", replicates=True, leaked=[token("leaked")])
    )
    until(
        lambda: "n0 has different accounts" in call(second, "GET", "/v1/accounts").body.decode(), "it waits"
    )
    assert not second.node.accounts.ledger


@pytest.mark.slow
def test_a_node_that_opted_in_again_from_its_old_file_is_no_survivor(cluster: AccountCluster) -> None:
    (first,) = cluster.replicating(1)
    secret = call(first, "PUT", "/v1/accounts/leaked", {"token": True}).json()["token"]
    restore(cluster, first, "n1")
    call(first, "DELETE", "/v1/accounts/leaked")
    cluster.stop(first)
    (first,) = cluster.replicating(1)
    restored = cluster.start("n1", is_on_disk=True)
    first.in_loop(lambda: first.node.join(restored.node.peer_bound.address))
    until(lambda: "leaked" in first.node.accounts.ledger, "the empty node has the rows of the backup")
    assert [port.node.accounts.mode for port in (first, restored)] == [AccountMode.SUSPENDED] * 2
    assert login_statuses(secret, first, restored) == [503, 503]


@pytest.mark.slow
def test_a_removal_returns_once_all_members_enforce_it(cluster: AccountCluster) -> None:
    ports = cluster.replicating(3)
    watches = [open_request(port, "/v1/kv?watch&prefix=app/", "app") for port in ports]
    clients = [redis_as(port, "app") for port in ports]
    response = call(ports[1], "DELETE", "/v1/accounts/app")
    assert [port.node.guard.accounts.find_by_token("app", None) for port in ports] == [None] * 3
    assert (response.status, response.json()["unconfirmed"]) == (200, [])
    assert login_statuses("app", *ports) == [401] * 3
    for watch, client in zip(watches, clients, strict=True):
        read_to_end(watch)
        read_to_end(client.sock)

    response = call(ports[2], "PATCH", "/v1/accounts/admin", {"token": True})
    assert response.status == 200
    assert login_statuses("admin", *ports) == [401] * 3
    assert login_statuses(response.json()["token"], *ports) == [200] * 3


@pytest.mark.slow
def test_a_removal_names_the_members_that_may_not_enforce_it(cluster: AccountCluster) -> None:
    first, partitioned = cluster.replicating(2)
    stopped = cluster.start("n2", first, is_on_disk=True)
    wait_replicating(first, partitioned, stopped)

    def remove(wait_s: float) -> tuple[int, dict[str, str]]:
        response = call(first, "DELETE", f"/v1/accounts/app?max-wait={wait_s}")
        return response.status, {each["name"]: each["reason"] for each in response.json()["unconfirmed"]}

    cluster.stop(stopped)
    until(lambda: states(first)["n2"] == "left", "the node has left")
    assert call(first, "POST", "/v1/faults", {"block": ["n1"]}).status == 200
    status, reasons = remove(0.05)
    assert (status, set(reasons), reasons["n2"]) == (202, {"n1", "n2"}, "has left")
    assert login_statuses("app", first, partitioned) == [401, 200]
    until(lambda: states(first)["n1"] == "down", "the node is down")
    assert remove(0.05) == (202, {"n1": "is down", "n2": "has left"})

    call(first, "DELETE", "/v1/faults")
    until(lambda: remove(0.2) == (202, {"n2": "has left"}), "the partition has healed")
    assert login_statuses("app", partitioned) == [401]


def test_the_digest_of_many_accounts_is_published(
    cluster: AccountCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime_accounts, "INLINE_DIGEST_MAX", 0)
    (port,) = cluster.replicating(1)
    call(port, "DELETE", "/v1/accounts/app")

    def is_published() -> bool:
        member = port.node.replica.members(port.node.now())[0].member
        return member.accounts_digest == port.node.guard.accounts.digest

    until(lambda: port.in_loop(is_published), "the member record has the digest")


@pytest.mark.slow
@cases("has_survivor", [True, False], quick=1)
def test_a_restored_node_waits_for_a_survivor_or_an_operator(
    cluster: AccountCluster, has_survivor: bool
) -> None:
    (first,) = cluster.replicating(1)
    restore(cluster, first, "n1")
    call(first, "DELETE", "/v1/accounts/app")
    (address,) = free_addresses(1)
    if has_survivor:
        first.in_loop(lambda: first.node.faults.replace(to=[address], from_=[address]))
    else:
        cluster.stop(first)
    file = cluster.file("n1", replicates=True, rescue=RESCUE)
    restored = cluster.start("n1", is_on_disk=True, accounts=file, peer_listen=address)
    assert [login_statuses(name, restored)[0] for name in ("app", "admin", "rescue")] == [503, 503, 200]
    assert restored.http.get("/readyz").status == 503

    if has_survivor:
        call(first, "DELETE", "/v1/faults")
    else:
        until(lambda: restored.node.replica.bootstrap.may_skip_wait, "the node has no member left to try")
        assert call(restored, "POST", "/v1/cluster/declare-complete", secret="rescue").status == 200
        for response in restored.http.get("/readyz"), call(restored, "GET", "/v1/kv/k", secret="app"):
            assert b"kvgossip account confirm" in response.body
        assert call(restored, "DELETE", "/v1/accounts/app?max-wait=0.01", secret="rescue").status == 202
        assert restored.node.accounts.mode is AccountMode.SUSPENDED
        assert call(restored, "POST", "/v1/cluster/confirm-accounts", secret="rescue").status == 200
    until(lambda: login_statuses("admin", restored) == [200], "the node accepts the replicated accounts")
    assert login_statuses("app", restored) == [401]


@pytest.mark.slow
def test_a_new_name_in_a_file_gets_an_operator_back_in(cluster: AccountCluster) -> None:
    first, second = cluster.replicating(2)
    assert call(first, "DELETE", "/v1/accounts/admin").status == 409
    call(first, "PATCH", "/v1/accounts/admin", {"token": True})  # and the new token is lost
    cluster.file("n0", replicates=True, rescue=RESCUE)
    until(lambda: login_statuses("rescue", first, second) == [200, 401], "the file is reloaded")
    assert login_statuses("admin", first) == [401]
    secret = call(first, "PATCH", "/v1/accounts/admin", {"token": True}, secret="rescue").json()["token"]
    assert login_statuses(secret, first, second) == [200, 200]


@pytest.mark.slow
def test_a_prefix_granted_at_another_node_reaches_an_open_watch(cluster: AccountCluster) -> None:
    first, second = cluster.replicating(2)
    assert call(second, "PUT", "/v1/kv/shared/old", b"1").status == 201
    with open_watch(second.http, "/v1/kv?watch", Authorization="Bearer app") as stream:
        assert len(stream.until("present")) == 1
        assert call(first, "PATCH", "/v1/accounts/app", {"grant": ["read shared/"]}).status == 200
        events = stream.until("present")
    assert [event.get("key", event["event"]) for event in events] == ["reset", "shared/old", "present"]
