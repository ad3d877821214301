"""Injects failing, slow and hanging syncs of the journal, and failing and hanging syncs of a fold."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from kvgossip.cli.main import main
from kvgossip.store.directory.files import DATABASE
from kvgossip.store.sqlite.commits import FOLD_BYTES
from kvgossip.terminal.exit_code import ExitCode
from tests.faults.calls import (
    ACKNOWLEDGED,
    WriteLoad,
    check_writes_survive,
    get,
    has_key,
    members,
    put,
    status,
    wait_for_probes,
    wait_for_state,
)
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.faults.strace import injecting, injecting_into_commits, need_strace
from tests.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, pytest.mark.root]

LARGE_VALUE = "x" * 100_000
"""About a hundred of them start a fold."""


def test_after_a_sync_failed_nothing_is_acknowledged_and_a_restart_recovers(
    make_cluster: MakeCluster,
) -> None:
    need_strace()
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    with injecting_into_commits(node, "error=EIO:when=20+"), WriteLoad(node, "eio", pause_s=0.001) as load:
        until(lambda: len(load.rejected) >= 20, "writes are rejected")
    print(f"{len(load.acknowledged)} acknowledged before the EIO, {len(load.rejected)} refused after it")
    problems = [response.problem for response in load.rejected]
    assert len(load.acknowledged) >= 10
    assert 1 <= problems.count("outcome-unknown") <= load.threads  # the failed batch
    assert set(problems) == {"outcome-unknown", "read-only"}
    assert {response.status for response in load.rejected} == {503}
    acknowledged = dict(load.acknowledged)

    # The disk works again, but the node must not trust it.
    assert put(node, "late", "v").problem == "read-only"
    assert status(node)["read_only_because"]
    check_writes_survive(node, acknowledged)  # reads still work
    assert get(node, "late").status == 404
    node.stop()
    start_and_wait(node)
    check_writes_survive(node, acknowledged)
    assert put(node, "late", "v").status == 201


def test_reads_and_gossip_continue_while_a_sync_is_blocked(make_cluster: MakeCluster) -> None:
    need_strace()
    cluster = make_cluster(3, tuning={"commit_timeout_ms": 0})
    slow, second, third = cluster.nodes
    start_and_wait(cluster)
    assert put(slow, "read", "v").status == 201
    until(lambda: len(members(second)) == len(members(slow)) == 3, "all know each other")
    with ThreadPoolExecutor(1) as pool, injecting_into_commits(slow, "delay_enter=600s") as is_syncing:
        write = pool.submit(put, slow, "waiting", "v")
        until(is_syncing, "a sync is blocked")
        for number in range(3):
            for _ in range(30):
                assert get(slow, "read").body == b"v"
            assert put(second, f"gossip{number}", "v").status == 201
            until(partial(has_key, third, f"gossip{number}"), "a rumor arrives")
            wait_for_probes([slow, second], 1)
            wait_for_state("n1", "alive", seen_by=second)
            wait_for_state("n2", "alive", seen_by=slow)
        assert not write.done(), "the sync was not blocked"
    assert write.result().status == 201
    until(partial(has_key, slow, "gossip2"), "the slow node hears of the others' writes")


def test_a_hung_sync_is_reported_until_it_ends(
    make_cluster: MakeCluster, capfd: pytest.CaptureFixture[str]
) -> None:
    need_strace()
    cluster = make_cluster(2, tuning={"commit_timeout_ms": 1_500})
    hung, other = cluster.nodes
    start_and_wait(cluster)
    until(lambda: len(members(other)) == 2, "they know each other")
    assert put(hung, "old", "v").status == 201

    def run(command: str) -> tuple[int, str]:
        capfd.readouterr()
        return main([command, "--url", hung.url]), capfd.readouterr().out

    with injecting_into_commits(hung, "delay_enter=600s"):
        assert put(hung, "waiting", "v").problem == "outcome-unknown"
        assert put(hung, "new", "v").problem == "disk-stalled"
        until(lambda: members(other)["n1"]["troubles"] == ["disk-stalled"], "the peer knows")
        for command, text in (("status", "waiting for the disk"), ("check", "stalled disk")):
            code, output = run(command)
            assert code == ExitCode.UNHEALTHY
            assert text in output
        assert '"old"' in run("export")[1]
        wait_for_state("n1", "alive", seen_by=other)
    until(partial(has_key, other, "waiting"), "the stalled write is committed and replicated")
    assert put(hung, "new", "v").status == 201

    # strace cannot detach from a process that has exited, so this delay has to run out.
    with injecting_into_commits(hung, "delay_enter=15s"):
        assert put(hung, "last", "v").problem == "outcome-unknown"
        hung.process.terminate()
        until(lambda: "node-stopped" in hung.log.read_text(), "it stops although the disk hangs")
        wait_for_state("n1", "left", seen_by=other)
        assert hung.process.wait(DEADLINE_S) == 0


@pytest.mark.parametrize("is_close_slow", [False, True], ids=["commits", "close"])
def test_a_disk_that_needs_a_second_for_a_sync_does_not_keep_a_node_from_stopping(
    make_cluster: MakeCluster, is_close_slow: bool
) -> None:
    need_strace()
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    slow_disk = (
        injecting(node, "fsync,fdatasync:delay_enter=1s")
        if is_close_slow
        else injecting_into_commits(node, "delay_enter=1s")
    )
    with slow_disk, WriteLoad(node, "slow", value=LARGE_VALUE, pause_s=0.05) as load:
        until(lambda: len(load.acknowledged) >= 3 * load.threads, "some commits have ended")
        assert node.stop() == 0
    start_and_wait(node)
    check_writes_survive(node, load.acknowledged)


@pytest.mark.parametrize("file", [DATABASE, f"{DATABASE}-wal"])
@pytest.mark.parametrize("calls", ["pwrite64", "fsync,fdatasync"])
def test_after_an_eio_in_a_fold_writes_stop_and_a_restart_recovers(
    make_cluster: MakeCluster, calls: str, file: str
) -> None:
    need_strace()
    node = make_cluster(1).nodes[0]
    start_and_wait(node)
    with injecting(node, f"{calls}:error=EIO", [file]), WriteLoad(node, "eio", value=LARGE_VALUE) as load:
        until(lambda: load.rejected, "writes are rejected")
    assert {response.status for response in load.rejected} == {503}
    assert status(node)["read_only_because"]
    check_writes_survive(node, load.acknowledged)  # reads still work
    node.kill()
    start_and_wait(node)
    check_writes_survive(node, load.acknowledged)
    assert put(node, "late", "v").status == 201
    assert "log-lost" not in node.log.read_text()


def test_a_hung_fold_stalls_writes_but_not_reads(make_cluster: MakeCluster) -> None:
    """Commits continue until the journal is full, so the overlay cannot grow without a limit."""
    need_strace()
    node = make_cluster(1, tuning={"commit_timeout_ms": 1_500}).nodes[0]
    start_and_wait(node)
    with (
        injecting(node, "fsync,fdatasync:delay_enter=600s") as is_syncing,
        WriteLoad(node, "hung", value=9 * LARGE_VALUE, pause_s=0.01) as load,
    ):
        until(is_syncing, "a fold hangs")
        until(lambda: (node.data_dir / "journal.1").stat().st_size >= 2 * FOLD_BYTES, "the journal is full")
        until(lambda: b"disk-stalled" in put(node, "probe", "v").body, "writes stall", pause_s=0.1)
        check_writes_survive(node, dict(load.acknowledged))
    until(lambda: put(node, "late", "v").status in ACKNOWLEDGED, "writes resume")
    check_writes_survive(node, load.acknowledged)
