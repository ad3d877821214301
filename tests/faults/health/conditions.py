"""The conditions. Each lasts until the test ends it, so that no observer has to be quick.

A condition is a generator with three parts. It configures the nodes before they start, then brings the fault
about, and finally checks that the fault is still in effect and ends it.
"""

import json
import signal
import subprocess
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from itertools import count

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from kvgossip import Client
from kvgossip.client.errors import UnreachableError
from kvgossip.replica.gc.tombstone_collector import STEP_MS
from kvgossip.store.directory.limits import RESERVE_BYTES, free_bytes
from tests.faults.calls import call, get, has_key, members, status
from tests.faults.disks.small_disks import fill, set_data_dir, small_disk
from tests.faults.health.cluster import (
    BULK_PREFIX,
    REDIS_PORT,
    Cluster,
    events,
    host,
    problems,
    write,
    write_bulk,
)
from tests.faults.health.switches import SleptClock, StretchedDelay
from tests.faults.strace import injecting_into_commits, need_strace
from tests.timers import DEFAULT_TIMERS
from tests.waiting import DEADLINE_S, until

Steps = Generator[None]

REPAIR_BYTES_PER_S = 20_000
BACKLOG_COUNT = 200
"""Each value of a backlog takes a second to repair, so that it outlasts ``DEADLINE_S``."""
SLEPT_S = 3_600
TOMBSTONE_COUNT = 4_000
GC_STEP_MS = 3_000


# -- disks


def hung_disk(cluster: Cluster) -> Steps:
    need_strace()
    yield
    with injecting_into_commits(cluster.subject, "delay_enter=600s"):
        write(cluster.second, "unstored", "v")
        _wait_until_peers_know(cluster, "disk-stalled")
        yield
        assert not has_key(cluster.subject, "unstored")


def slow_disk(cluster: Cluster) -> Steps:
    need_strace()
    cluster.subject.constants["kvgossip.runtime.disk.slow_commits.REPORTED_S"] = 3_600.0  # for a busy host
    yield
    with injecting_into_commits(cluster.subject, "delay_enter=700ms") as has_synced:
        write(cluster.second, "slow", "v")
        until(has_synced, "a sync is delayed")
        yield


def full_disk(cluster: Cluster) -> Steps:
    disk = cluster.cleanup.enter_context(small_disk(cluster.directory / "disk"))
    set_data_dir(cluster.subject, disk / "data")
    yield
    fill(disk / "filler", free_bytes(disk) - RESERVE_BYTES // 2)
    write(cluster.second, "unstored", "v")
    _wait_until_peers_know(cluster, "disk-full")
    yield
    assert not has_key(cluster.subject, "unstored")
    (disk / "filler").unlink()


def _wait_until_peers_know(cluster: Cluster, problem: str) -> None:
    def all_know() -> bool:
        return all(problem in members(node)[cluster.subject.name]["troubles"] for node in cluster.others)

    until(all_know, f"the peers learn of {problem}", pause_s=0.5)


# -- pauses and restarts


def freeze_and_thaw(cluster: Cluster) -> Steps:
    """Two clients also give up on a write during the freeze, and write a newer value at another node."""
    subject = cluster.subject
    subject.constants.update(DEFAULT_TIMERS)
    _limit_repair(cluster)
    yield
    no_retry = Retry(NoBackoff(), 0)
    with (
        Client(subject.url, timeout=2) as http,
        closing(redis.Redis(host(subject), REDIS_PORT, socket_timeout=2, retry=no_retry)) as resp,
    ):
        until(lambda: http.get("http") is None, ignoring=UnreachableError)
        until(resp.ping, ignoring=redis.TimeoutError)
        subject.process.send_signal(signal.SIGSTOP)
        with pytest.raises(UnreachableError):
            http.set("http", "abandoned")
        with pytest.raises(redis.TimeoutError):
            resp.set("resp", "abandoned")
    for key in ("http", "resp"):
        write(cluster.second, key, "newer")
    with _backlog(cluster):
        subject.process.send_signal(signal.SIGCONT)
        yield
    for node in cluster.nodes:
        assert [get(node, key).body for key in ("http", "resp")] == [b"newer"] * 2


def suspend(cluster: Cluster) -> Steps:
    """The subject is cut off while it sleeps. Stopping it instead would show on its monotonic clock."""
    switch = cluster.directory / "slept"
    cluster.subject.constants["time.clock_gettime_ns"] = SleptClock(switch, SLEPT_S)
    # Its wall clock does not show the time asleep, and must not count as having jumped back.
    cluster.subject.tuning = {**cluster.subject.tuning, "clock_drift_ms_max": 2_000 * SLEPT_S}
    _limit_repair(cluster)
    yield
    cluster.network.partition([1])
    with _backlog(cluster):
        cluster.staleness_s = SLEPT_S // 2  # only the time asleep exceeds this
        assert call(cluster.subject, "GET", f"/v1/kv/login?max-staleness={cluster.staleness_s}").status == 404
        switch.touch()
        cluster.network.heal()
        yield
        cluster.staleness_s = 0


def restart_behind_a_backlog(cluster: Cluster) -> Steps:
    subject = cluster.subject
    _limit_repair(cluster)
    yield
    subject.process.terminate()
    assert subject.process.wait(DEADLINE_S) == 0
    with _backlog(cluster):
        subject.start()
        until(lambda: status(subject)["is_ready"], "the subject serves requests", ignoring=OSError)
        yield


def _limit_repair(cluster: Cluster) -> None:
    cluster.subject.tuning = {**cluster.subject.tuning, "repair_bytes_per_s": REPAIR_BYTES_PER_S}


@contextmanager
def _backlog(cluster: Cluster) -> Iterator[None]:
    """Let the subject miss more than it can repair. At the end, delete most of it, so that it catches up."""
    subject = cluster.subject
    cluster.wait_subject_gone()
    keys = [write_bulk(cluster.second, f"missed/{n}", REPAIR_BYTES_PER_S) for n in range(BACKLOG_COUNT)]
    write(cluster.second, "login", "missed")
    until(lambda: all(has_key(cluster.third, key) for key in ("login", *keys[-20:])), "both peers have it")
    earlier_count = len(events(subject))
    yield
    assert not all(has_key(subject, key) for key in keys)
    assert call(cluster.second, "DELETE", f"/v1/kv?prefix={BULK_PREFIX}").status == 200
    until(lambda: call(subject, "GET", "/readyz").status == 200, "the subject is ready")
    assert get(subject, "login").body == b"missed"
    until(
        lambda: "catch-up-ended" in events(subject)[earlier_count:], "the subject logs that it has caught up"
    )
    assert "catch-up-abandoned" not in events(subject)[earlier_count:]


# -- networks


def isolation(cluster: Cluster) -> Steps:
    yield
    cluster.network.partition([1])
    cluster.wait_subject_gone()
    until(lambda: len(status(cluster.subject)["members"]["down"]) == 2, "it gives its peers up", pause_s=0.5)
    yield
    assert cluster.network.dropped_packets()
    cluster.network.heal()


TLS_HANDSHAKE = "0>>22&0x3C@12>>26&0x3C@0>>16=0x1603"
"""Matches a TCP segment whose payload begins with a TLS handshake record (iptables-extensions(8), u32)."""


def lost_large_packets(cluster: Cluster) -> Steps:
    """Small writes continue meanwhile. Those that get through must not count as progress.

    A TLS handshake gets through too. A large one that is lost isolates the node, which is another row.
    """
    yield
    iptables = ["ip", "netns", "exec", cluster.subject.namespace, "iptables", "-w"]
    for node in cluster.others:
        rule = ["INPUT", "-s", host(node), "-m", "length", "--length", "1401:65535", "-j", "DROP"]
        subprocess.run([*iptables, "-A", *rule, "-m", "u32", "!", "--u32", TLS_HANDSHAKE], check=True)
    key, beats = write_bulk(cluster.second, "lost", 3_000), count()

    def is_reported() -> bool:
        write(cluster.second, "heartbeat", str(next(beats)))
        return "replication-stalled" in problems(cluster.subject)

    until(is_reported, "the subject reports the stall", pause_s=2)
    yield
    assert not has_key(cluster.subject, key)
    subprocess.run([*iptables, "-F"], check=True)


# -- housekeeping


def long_gc_pass(cluster: Cluster) -> Steps:
    """All nodes collect at once. Their steps are far apart, as a stand-in for millions of tombstones."""
    switch = cluster.directory / "slow-gc"
    for node in cluster.nodes:
        node.tuning = {**node.tuning, "frontier_interval_ms": 2_000}
        node.constants["kvgossip.replica.gc.tombstone_collector.STEP_MS"] = StretchedDelay(
            switch, STEP_MS, GC_STEP_MS
        )
    yield

    def left() -> list[int]:
        return [status(node)["retirement"]["waiting"] for node in cluster.nodes]

    switch.touch()
    deletes = [json.dumps({"op": "delete", "key": f"job/{n}"}) for n in range(TOMBSTONE_COUNT)]
    assert call(cluster.second, "POST", "/v1/batch", "\n".join(deletes).encode()).status == 200
    until(lambda: min(left()) > TOMBSTONE_COUNT - 500, "the tombstones are replicated", pause_s=0.5)
    until(lambda: max(left()) < TOMBSTONE_COUNT, "every node is collecting", pause_s=0.5)
    yield
    assert min(left()) > 0
    switch.unlink()
    until(lambda: max(left()) == 0, "the pass ends", pause_s=0.5)


CONDITIONS: dict[str, Callable[[Cluster], Steps]] = {
    "hung disk": hung_disk,
    "slow disk": slow_disk,
    "full disk": full_disk,
    "freeze and thaw": freeze_and_thaw,
    "suspend": suspend,
    "restart behind a backlog": restart_behind_a_backlog,
    "isolation": isolation,
    "lost large packets": lost_large_packets,
    "long GC pass": long_gc_pass,
}
