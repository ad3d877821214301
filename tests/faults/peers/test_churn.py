"""Replaces real nodes in turn, gracefully and by crashes, without operator intervention."""

import json
import multiprocessing
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from kvgossip.cli.local_cluster import NodeProcess, free_addresses
from kvgossip.cli.main import main
from tests.faults.calls import call, converged, members, put, status
from tests.waiting import DEADLINE_S, until

NODE_COUNT = 4
CRASH_EVERY = 10
TUNING = {"KVGOSSIP_TUNING_FRONTIER_INTERVAL_MS": "1200", "KVGOSSIP_FORGET_AFTER": "5s"}
EXPECTED_WARNINGS = {"data-not-kept", "secret-is-default", "loop-stalled"}
"""The nodes have neither a directory nor a secret, and the machine may be busy."""


def serve(node: NodeProcess) -> None:
    with node.log.open("ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    os.environ.update(TUNING)
    sys.exit(main(node.command))


class Fleet:
    """Starts nodes from a fork server, because imports would otherwise dominate the test's time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._context = multiprocessing.get_context("forkserver")
        self._context.set_forkserver_preload([__name__, "kvgossip.api.server", "kvgossip.runtime.node"])
        self.processes: dict[str, Any] = {}
        self.running: list[NodeProcess] = []
        self.crashed: list[NodeProcess] = []

    def add(self) -> NodeProcess:
        name, (api, peer) = f"n{len(self.processes)}", free_addresses(2)
        seeds = ["--seeds", ",".join(node.peer for node in self.running[-2:])] if self.running else []
        command = ["serve", "--node", name, "--listen", api, "--peer-listen", peer, *seeds]
        node = NodeProcess(name, api, peer, self._directory, self._directory / f"{name}.log", command)
        self.processes[name] = self._context.Process(target=serve, args=(node,))
        self.processes[name].start()
        self.running.append(node)
        until(lambda: is_ready(node), f"{name} is ready")
        until(lambda: self._all_know(node), f"all know {name}")
        return node

    def remove_oldest(self, *, crashes: bool) -> None:
        node = self.running.pop(0)
        process = self.processes[node.name]
        if crashes:
            self.crashed.append(node)
            process.kill()
        else:
            process.terminate()
        process.join(DEADLINE_S)
        assert crashes or process.exitcode == 0

    def unforgotten_crashes(self) -> int:
        return len(members(self.running[-1]).keys() & {node.name for node in self.crashed})

    def warnings(self) -> Iterator[dict[str, Any]]:
        """The warnings and errors of all nodes."""
        for log in self._directory.glob("*.log"):
            lines = [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]
            yield from (line for line in lines if line["level"] != "info")

    def _all_know(self, node: NodeProcess) -> bool:
        return all(node.name in members(other) for other in self.running)


def is_ready(node: NodeProcess) -> bool:
    with suppress(OSError):
        return call(node, "GET", "/readyz").status == 200
    return False


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    for process in fleet.processes.values():
        process.kill()
        process.join()


@pytest.mark.parametrize(
    "replacements",
    [pytest.param(30, marks=pytest.mark.faults), pytest.param(100, marks=pytest.mark.faults_long)],
)
def test_churn_keeps_members_tombstones_and_tokens_bounded_without_false_warnings(
    fleet: Fleet, replacements: int
) -> None:
    for _ in range(NODE_COUNT):
        fleet.add()
    for number in range(replacements):
        new = fleet.add()
        assert put(new, f"key{number}", "value").status == 201
        assert call(new, "DELETE", f"/v1/kv/key{number - 1}").status in (204, 404)
        token = call(new, "GET", "/v1/kv?watch&wait=0").json()["token"]
        assert len(token) < 3_200
        assert call(new, "GET", f"/v1/kv?watch&wait=0&token={token}").status == 200
        crashes = number % CRASH_EVERY == CRASH_EVERY - 1
        if crashes:
            until(lambda: fleet.unforgotten_crashes() + 1 < NODE_COUNT, "a majority would stay")
        fleet.remove_oldest(crashes=crashes)

    nodes = fleet.running
    names = {node.name for node in nodes}
    until(lambda: all(members(node).keys() == names for node in nodes), "the rest is forgotten")
    until(lambda: not any(status(node)["retirement"]["waiting"] for node in nodes), "no tombstones")
    until(lambda: converged(nodes), "all hold the same")
    assert status(nodes[0])["entries"] == 1
    assert len(call(nodes[0], "GET", "/v1/kv?watch&wait=0").json()["token"]) < 200

    warnings = [line for line in fleet.warnings() if line["event"] not in EXPECTED_WARNINGS]
    crashed = {node.peer for node in fleet.crashed}
    assert [line for line in warnings if line.get("peer") not in crashed] == []
    assert {line["peer"] for line in warnings if line["event"] == "member-down"} == crashed
