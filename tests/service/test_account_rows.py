"""No client can read, forge or undo the rows of the replicated accounts, and a damaged row fails closed."""

import json
from dataclasses import replace
from urllib.parse import quote

import pytest

from kvgossip.cli.main import main
from kvgossip.errors import CorruptRowError
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.model.ledger_row import ROW_PREFIX
from kvgossip.model.member import AccountMode
from kvgossip.replica.writes.committed_rows import RowReader
from kvgossip.replica.writes.operations import Write
from kvgossip.runtime.accounts.enforcement import DAMAGED_REASON
from kvgossip.security.auth.ledger import AccountChange, Edit
from kvgossip.service import operations
from kvgossip.service.caller import Caller
from tests.api.history.times import time_between_writes
from tests.resp.port import Port
from tests.runtime.nodes import FAST_TUNING
from tests.security.accounts import token
from tests.service.account_cluster import (
    AccountCluster,
    call,
    cluster_per_test,
    login_statuses,
    open_request,
    redis_as,
    wait_replicating,
)
from tests.waiting import until

FORGED = json.dumps({"name": "forged", "length": 1, "lines": {token("forged"): 1, "operate": 1}}).encode()


cluster = cluster_per_test


@pytest.fixture
def port(cluster: AccountCluster) -> Port:
    """A single node that collects tombstones quickly, and keeps the history of all keys."""
    tuning = replace(FAST_TUNING, frontier_interval_ms=50)
    port = cluster.start("n0", accounts=cluster.file("n0", replicates=True), tuning=tuning, redis_flush=True)
    until(lambda: port.node.accounts.ledger, "the node has opted in")
    for kind in ("kv", "mv"):
        assert call(port, "PUT", f"/v1/history/{kind}?prefix=&keep=1d").status < 300
    return port


def rows_of(port: Port) -> dict[bytes, bytes]:
    end = Key(ROW_PREFIX + b"\xff")
    return dict(
        port.in_loop(
            lambda: port.node.replica.rows.scan_bytes(ROW_PREFIX, end, rows_max=99, bytes_max=1 << 20)
        )
    )


def command(port: Port, cluster: AccountCluster, *words: object) -> None:
    (cluster.directory / "token").write_text("admin")
    access = ("--url", f"http://127.0.0.1:{port.http.port}", "--token-file", cluster.directory / "token")
    assert main([*map(str, (*words, *access))]) == 0


def test_nothing_that_undoes_or_deletes_keys_touches_the_rows(cluster: AccountCluster, port: Port) -> None:
    backup = cluster.directory / "backup"
    backup.write_bytes(call(port, "GET", "/v1/backup").body)
    call(port, "PUT", "/v1/kv/old", b"1")
    before = time_between_writes(port.http)
    call(port, "DELETE", "/v1/accounts/app")
    secret = call(port, "PUT", "/v1/accounts/later", {"token": True}).json()["token"]
    rows = rows_of(port)
    assert len(rows) == 4

    for undo in (
        lambda: call(port, "POST", f"/v1/revert/kv?prefix=&to={before}"),
        lambda: command(port, cluster, "restore", backup, "--rollback", "--yes"),
        lambda: redis_as(port, "admin")("FLUSHALL"),
        lambda: [call(port, "DELETE", f"/v1/kv?prefix={start}") for start in ("%05", "%1f", "a", "n")],
    ):
        call(port, "PUT", "/v1/kv/new", b"1")
        time_between_writes(port.http)  # a key of the current millisecond would be kept
        result = undo()
        assert call(port, "GET", "/v1/kv/new").status == 404, result
        assert rows_of(port) == rows
    until(lambda: not call(port, "GET", "/v1/status").json()["retirement"]["waiting"], "GC has run")
    assert rows_of(port) == rows
    assert login_statuses("app", port) + login_statuses(secret, port) == [401, 200]


def test_no_client_reads_the_rows(
    cluster: AccountCluster, port: Port, capfd: pytest.CaptureFixture[str]
) -> None:
    watch, subscriber, redis = (
        open_request(port, "/v1/kv?watch", "admin"),
        *(redis_as(port, "admin") for _ in "12"),
    )
    redis("CONFIG SET notify-keyspace-events KA")
    subscriber("PSUBSCRIBE *")
    call(port, "PATCH", "/v1/accounts/app", {"token": True})
    call(port, "PUT", "/v1/kv/visible", b"1")
    assert subscriber.read()[2].endswith(b":visible")
    seen = [b""]
    while b"visible" not in seen[0]:
        seen[0] += watch.recv(4_096)

    listings = ("kv", "mv", "set", "map", "keys", "history", "history/kv", "history/mv", "purges/kv")
    for path in (*listings, "mirrors", "faults", "accounts", "status"):
        response = call(port, "GET", f"/v1/{path}")
        assert response.status == 200, path
        seen.append(response.body)
    command(port, cluster, "export")
    seen.append(capfd.readouterr().out.encode())
    assert b"visible" in seen[-1]
    assert (
        redis("KEYS *")
        == redis("SCAN 0")[1]
        == redis("EVAL", "return redis.call('KEYS', '*')", 0)
        == [b"visible"]
    )
    assert redis("DBSIZE") == 1
    for key in rows_of(port):
        for name in (key, key[1:], key[2:]):
            assert not isinstance(redis("GET", name), bytes)
            for path in ("kv", "mv", "history/kv"):
                seen.append(call(port, "GET", f"/v1/{path}/{quote(name)}").body.replace(key[2:], b""))
            line = json.dumps({"op": "get", "key": name.decode()}).encode()
            seen.append(call(port, "POST", "/v1/batch", line).body.replace(key[2:], b""))
    assert [text for text in seen if b"sha256:" in text or b"account/" in text] == []


def test_no_client_forges_or_replaces_a_row(port: Port) -> None:
    rows, redis = rows_of(port), redis_as(port, "admin")
    for key in (min(rows), ROW_PREFIX + b"0" * 32):
        for name in (key, key[1:], key[2:]):
            for kind in ("kv", "mv"):
                call(port, "PUT", f"/v1/{kind}/{quote(name)}", FORGED)
                call(port, "DELETE", f"/v1/{kind}/{quote(name)}")
            for kind in ("kv", "receipt"):
                line = {"op": "put", "kind": kind, "key": name.decode(), "value": FORGED.decode()}
                call(port, "POST", "/v1/batch", json.dumps(line).encode())
            redis("SET", name, FORGED)
            redis("EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", 1, name, FORGED)
            marker = {"link": {"prefix": f"../{name.decode()}", "source": "0" * 32, "id": "1"}}
            call(
                port, "PUT", f"/v1/mirrors?prefix={quote(marker['link']['prefix'])}&source={'0' * 32}", marker
            )
            headers = {"Authorization": "Bearer admin", "Idempotency-Key": name.decode()}
            status = port.http.call("POST", "/v1/kv/counter?add=1", None, headers).status
            assert status == (200 if name == key[2:] else 400)
    assert call(port, "GET", "/v1/mirrors").json()["mirrors"]
    assert rows_of(port) == rows
    assert login_statuses("forged", port) == [401]


def test_an_undecodable_row_suspends_the_node_and_hides_no_revocation(cluster: AccountCluster) -> None:
    file = cluster.file("n0", replicates=True)
    port = cluster.start("n0", accounts=file, is_on_disk=True)
    until(lambda: port.node.accounts.ledger, "the node has opted in")
    accounts = port.node.accounts
    writes = [
        Write(Key(ROW_PREFIX + b"0"), Value(b"not JSON")),
        accounts.rows.write_for(AccountChange("odd", 1, {token("odd"): 1, "operate on": 1}), "admin"),
        accounts.rows.write_for(accounts.ledger.plan(Edit("app", removes=True), {}), "admin"),
    ]
    port.run(operations.write_each(Caller(port.node), writes))
    for is_restarted in (False, True):
        if is_restarted:
            cluster.stop(port)
            port = cluster.start("n0", accounts=file, is_on_disk=True)
        assert port.node.accounts.problem == DAMAGED_REASON
        assert login_statuses("admin", port) + login_statuses("app", port) == [503, 503]
        port.in_loop(port.node.accounts.confirm)
        assert [login_statuses(name, port)[0] for name in ("admin", "app", "odd")] == [200, 401, 401]


@pytest.mark.slow
def test_rows_that_could_not_be_read_are_read_again_before_the_node_resumes(
    cluster: AccountCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    (first,) = cluster.replicating(1)
    second = cluster.start("n1", first, is_on_disk=True, accounts=cluster.file("n1"))
    wait_replicating(first, second)
    assert call(first, "DELETE", "/v1/accounts/app").status == 200
    cluster.stop(second)
    failures = []

    def fail(*arguments: object, **limits: int) -> None:
        failures.append(arguments)
        raise CorruptRowError("the block is corrupt")

    with monkeypatch.context() as patch:
        patch.setattr(RowReader, "scan_bytes", fail)
        second = cluster.start("n1", first, is_on_disk=True, accounts=cluster.file("n1"))
        until(lambda: len(failures) > 1, "the node has synced, and has tried again")
        assert second.node.accounts.mode is AccountMode.SUSPENDED
    wait_replicating(first, second)
    assert login_statuses("admin", second) + login_statuses("app", second) == [200, 401]
