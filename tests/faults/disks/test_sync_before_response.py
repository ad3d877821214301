"""A write is on the disk before it is acknowledged: seen from outside, in the order of the system calls.

``kill -9`` proves nothing here, because the page cache survives it.
"""

import os
import re
from contextlib import suppress
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import WriteLoad
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.faults.strace import JOURNAL_FILES, Call, need_strace, read_calls, traced
from tests.simulation.mutants.runner import mutated_package
from tests.simulation.world.mutant import Mutant
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

WRITES_MIN = 100
NO_SYNC_MUTANT = Mutant(
    name="sync-taken-out",
    path="store/sqlite/journal.py",
    old="os.O_DSYNC",
    new="0",
    invariant="P2",
)


def test_journal_is_synced_before_every_acknowledgment(make_cluster: MakeCluster, tmp_path: Path) -> None:
    node = make_cluster(1).nodes[0]
    assert find_unsynced_writes(node, tmp_path / "trace", []) == []


def test_build_without_the_sync_is_detected(make_cluster: MakeCluster, tmp_path: Path) -> None:
    node = make_cluster(1).nodes[0]
    with mutated_package(NO_SYNC_MUTANT) as (directory, environment):
        into_the_copy = ["env", "-C", directory, f"PYTHONPATH={environment['PYTHONPATH']}"]
        assert len(find_unsynced_writes(node, tmp_path / "trace", into_the_copy)) > WRITES_MIN / 2


def find_unsynced_writes(node: NodeProcess, trace: Path, prefix: list[str]) -> list[str]:
    """Put the node under load, and return the keys that were acknowledged before they were durable."""
    need_strace()
    node.command = [*prefix, *traced(trace), *node.command]
    start_and_wait(node)
    with WriteLoad(node, "strace", threads=8, pause_s=0.001) as load:
        until(lambda: len(load.acknowledged) >= WRITES_MIN or load.unanswered, "enough writes")
        node.check_alive()
        assert not load.unanswered
    synchronous = find_synchronous_descriptors(node)
    node.stop()
    calls = read_calls(trace)
    failed = [key for key in load.acknowledged if not was_synced(calls, key, load.dots[key], synchronous)]
    print(f"{len(failed)} of {len(load.acknowledged)} acknowledged writes without a sync before the answer")
    return failed


def find_synchronous_descriptors(node: NodeProcess) -> set[int]:
    """Return the descriptors whose writes return only once the data is on the disk."""
    descriptors = set()
    for file in Path(f"/proc/{node.process.pid}/fdinfo").iterdir():
        with suppress(FileNotFoundError):  # a connection has closed
            flags = file.read_text().partition("flags:")[2].split()[0]
            if int(flags, 8) & os.O_DSYNC:
                descriptors.add(int(file.name))
    return descriptors


def was_synced(calls: list[Call], key: str, dot: str, synchronous: set[int]) -> bool:
    """Return True if the write of ``key`` to the journal was durable before its response began."""
    pattern = re.compile(re.escape(key) + r"(?!\d)")
    written = next(
        (
            call
            for call in calls
            if call.file.endswith(JOURNAL_FILES) and "write" in call.name and pattern.search(call.text)
        ),
        None,
    )
    response = next((call for call in calls if f"Kv-Dot: {dot}\\r" in call.text), None)
    assert written is not None, f"the trace has no write of {key} to the journal"
    assert response is not None, f"the trace has no answer for {key}"
    assert "HTTP/1.1 20" in response.text
    if written.fd in synchronous:
        return written.ended < response.started
    return any(
        call.name in ("fdatasync", "fsync")
        and (call.fd, call.file) == (written.fd, written.file)
        and call.started > written.ended
        and call.ended < response.started
        for call in calls
    )
