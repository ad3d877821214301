"""A node that restarts on a snapshot enforces the accounts in it, and keeps what it was configured with."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvgossip.model.member import AccountMode
from kvgossip.replica.bootstrap.snapshots.receiver import SnapshotReceiver
from kvgossip.replica.repair.anti_entropy import AntiEntropy
from kvgossip.runtime import startup
from kvgossip.runtime.accounts.ledger_rows import other_members
from kvgossip.runtime.engine import Engine
from kvgossip.runtime.transport.wan.tuning import SlowPathDetector
from tests.service.account_cluster import AccountCluster, call, login_statuses, wait_replicating
from tests.waiting import until


def test_a_revoked_account_is_never_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(startup, "SNAPSHOT_ROWS_MIN", 1)
    with AccountCluster(tmp_path) as cluster:
        source = cluster.start("source", is_on_disk=True, accounts=cluster.file("source", replicates=True))
        until(lambda: source.node.accounts.ledger, "the first node has opted in")
        assert call(source, "PUT", "/v1/kv/key", b"value").status < 300
        assert call(source, "DELETE", "/v1/accounts/app").status < 300
        modes: list[AccountMode] = []
        replaced: list[weakref.ref] = []
        ingest = Engine._ingest_snapshot

        def ingest_and_observe(engine: Engine) -> None:
            modes.append(engine._replica.local_member.account_mode)
            replica = engine._replica
            replaced.extend(map(weakref.ref, (replica.peers.routes, replica.bootstrap, replica.wall_clock)))
            ingest(engine)
            modes.append(engine._replica.local_member.account_mode)

        monkeypatch.setattr(Engine, "_ingest_snapshot", ingest_and_observe)
        # One has no file, and the file of the other still has the account.
        stale = cluster.file("stale", replicates=True)
        bare = cluster.start("bare", source, is_on_disk=True, tag=("rack=1",))
        wait_replicating(source, bare)
        outdated = cluster.start("outdated", source, is_on_disk=True, accounts=stale)
        wait_replicating(source, bare, outdated)

        assert modes == [AccountMode.SUSPENDED] * 4
        assert login_statuses("app", bare, outdated) == [401, 401]
        for port in (bare, outdated):
            assert call(port, "GET", "/v1/kv/key").body == b"value"
            assert port.http.call("GET", "/v1/kv/key").status == 401
            assert call(port, "PUT", "/v1/kv/other", b"value").status < 300
            counters = port.in_loop(port.node.counters)
            assert (counters["snapshots_ingested"], counters["internal_errors"]) == (1, 0)
        local = bare.in_loop(lambda: bare.node.replica.members(bare.node.now()))[0].member
        assert (local.generation, local.tags) == (2, (("rack", "1"),))
        assert local.redis is not None
        gc.collect()
        assert [reference() for reference in replaced] == [None] * 6, "the runtime keeps a former component"


@pytest.mark.slow
def test_a_joining_node_confirms_a_revocation_before_its_copy_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup, "SNAPSHOT_ROWS_MIN", 1)
    with AccountCluster(tmp_path) as cluster, ThreadPoolExecutor(1) as pool:
        source = cluster.start("source", is_on_disk=True, accounts=cluster.file("source", replicates=True))
        until(lambda: source.node.accounts.ledger, "the first node has opted in")
        # Gossip will not bring this revocation, and repeating the command waits for it to be stored.
        assert call(source, "DELETE", "/v1/accounts/app").status == 200
        blocks: list[object] = []
        with monkeypatch.context() as stalled:
            stalled.setattr(SnapshotReceiver, "handle_block", lambda *args: blocks.append(args))
            stalled.setattr(AntiEntropy, "receive", lambda *args: None)
            joining = pool.submit(cluster.start, "new", source, is_on_disk=True)
            until(lambda: blocks, "the snapshot has begun")
            until(lambda: source.in_loop(lambda: other_members(source.node.replica)), "the node is a member")
            response = call(source, "DELETE", "/v1/accounts/app?max-wait=20")
        assert response.status == 200, response.body
        wait_replicating(source, joining.result())
        assert login_statuses("app", joining.result()) == [401]


@pytest.mark.slow
@pytest.mark.linux
def test_a_link_that_the_transport_finds_slow_gets_no_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(startup, "SNAPSHOT_ROWS_MIN", 1)
    monkeypatch.setattr(SlowPathDetector, "observe", lambda *args: True)
    with AccountCluster(tmp_path) as cluster:
        source = cluster.start("source", is_on_disk=True, accounts=cluster.file("source", replicates=True))
        until(lambda: source.node.accounts.ledger, "the first node has opted in")
        new = cluster.start("new", source, is_on_disk=True)
        wait_replicating(source, new)
        assert not new.in_loop(new.node.counters).get("snapshots_ingested")
