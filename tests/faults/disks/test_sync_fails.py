"""Injects failing, slow and hanging syncs of the write-ahead log."""

import subprocess
import sys
import time
from functools import partial
from statistics import quantiles

import pytest

from tests.faults.calls import (
    Client,
    WriteLoad,
    check_writes_survive,
    get,
    has_key,
    members,
    put,
    status,
)
from tests.faults.conftest import MakeCluster
from tests.faults.strace import injecting, need_strace
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.faults


def test_after_a_sync_failed_nothing_is_acknowledged_and_a_restart_recovers(
    make_cluster: MakeCluster,
) -> None:
    need_strace()
    node = make_cluster(1).nodes[0]
    node.start()
    node.wait_ready(DEADLINE_S)
    with injecting(node, "fdatasync:error=EIO:when=20+"), WriteLoad(node, "eio", pause_s=0.001) as load:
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
    node.start()
    node.wait_ready(DEADLINE_S)
    check_writes_survive(node, acknowledged)
    assert put(node, "late", "v").status == 201


def test_reads_and_gossip_continue_during_a_two_second_sync(make_cluster: MakeCluster) -> None:
    need_strace()
    cluster = make_cluster(3)
    slow, second, third = cluster.nodes
    cluster.start()
    cluster.wait_ready(DEADLINE_S)
    assert put(slow, "read", "v").status == 201
    until(lambda: len(members(second)) == 3, "all know each other")
    latencies_s: list[float] = []
    with injecting(slow, "fdatasync:delay_enter=2000000"), WriteLoad(slow, "slow", threads=2) as load:
        end_s = time.monotonic() + 9
        client = Client(slow)
        number = 0
        while time.monotonic() < end_s:
            started_s = time.monotonic()
            assert client.get("read").body == b"v"
            latencies_s.append(time.monotonic() - started_s)
            if len(latencies_s) % 100 == 0:  # gossip among the others
                number += 1
                assert put(second, f"gossip{number}", "v").status == 201
                until(partial(has_key, third, f"gossip{number}"), "a rumor arrives")
                assert members(second)["n1"]["state"] == "alive"
                assert members(slow)["n2"]["state"] == "alive"
            time.sleep(0.005)
    p99_s = quantiles(latencies_s, n=100)[98]
    print(f"{len(latencies_s)} reads, p99 {p99_s * 1_000:.1f} ms; {number} rumors meanwhile")
    assert 2 <= len(load.acknowledged) <= 14, "the syncs were not slow"
    assert number >= 3
    assert max(latencies_s) < 1.5, "a read has waited for a sync"
    assert p99_s < 0.05, f"p99 of {len(latencies_s)} reads is {p99_s * 1_000:.1f} ms"
    until(partial(has_key, slow, f"gossip{number}"), "the slow node hears of the others' writes")
    assert not load.rejected


def test_a_hung_sync_is_reported_until_it_ends(make_cluster: MakeCluster) -> None:
    need_strace()
    cluster = make_cluster(2, tuning={"commit_timeout_ms": 1_500})
    hung, other = cluster.nodes
    cluster.start()
    cluster.wait_ready(DEADLINE_S)
    until(lambda: len(members(other)) == 2, "they know each other")
    assert put(hung, "old", "v").status == 201

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "kvgossip", *words, "--url", hung.url]
        return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)

    with injecting(hung, "fsync,fdatasync:delay_enter=600s"):
        assert put(hung, "waiting", "v").problem == "outcome-unknown"
        assert put(hung, "new", "v").problem == "disk-stalled"
        until(lambda: members(other)["n1"]["troubles"] == ["disk-stalled"], "the peer knows")
        report = run("status")
        assert report.returncode == 5
        assert "waiting for the disk" in report.stdout
        report = run("check")
        assert (report.returncode, "stalled disk" in report.stdout) == (5, True)
        assert '"old"' in run("export").stdout
        assert members(other)["n1"]["state"] == "alive"
    until(partial(has_key, other, "waiting"), "the stalled write is committed and replicated")
    assert put(hung, "new", "v").status == 201

    # strace cannot detach from a process that has exited, so this delay has to run out.
    with injecting(hung, "fsync,fdatasync:delay_enter=15s"):
        assert put(hung, "last", "v").problem == "outcome-unknown"
        hung.process.terminate()
        until(lambda: "node-stopped" in hung.log.read_text(), "it stops although the disk hangs")
        assert members(other)["n1"]["state"] == "left"
        assert hung.process.wait(DEADLINE_S) == 0


def test_a_disk_that_needs_a_second_for_a_sync_does_not_keep_a_node_from_stopping(
    make_cluster: MakeCluster,
) -> None:
    need_strace()
    node = make_cluster(1).nodes[0]
    node.start()
    node.wait_ready(DEADLINE_S)
    with (
        injecting(node, "fsync,fdatasync:delay_enter=1000000"),
        WriteLoad(node, "slow", value="x" * 100_000) as load,
    ):
        until(lambda: len(load.acknowledged) >= 3 * load.threads, "some syncs have ended")
        started_s = time.monotonic()
        assert node.stop() == 0
        print(f"stopped after {time.monotonic() - started_s:.1f} s")
    node.start()
    node.wait_ready(DEADLINE_S)
    check_writes_survive(node, load.acknowledged)
