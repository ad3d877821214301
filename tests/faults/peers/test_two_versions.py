"""Mixed versions: unknown fields and messages are ignored, and another wire version is rejected."""

from functools import partial
from pathlib import Path

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import (
    call,
    check_writes_survive,
    converged,
    get,
    members,
    put,
    start_and_join,
    status,
)
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.simulation.mutants.runner import mutated_package
from tests.simulation.world.mutant import Mutant
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

LATER_MINOR = Mutant(
    name="later-minor",
    path="wire/codec.py",
    old="return _pack(without_empty_tail(all_fields(message), type(message)))",
    new="""if isinstance(message, messages.RootAsk):
        return _pack((125, "a message that is not invented yet"))
    return _pack((*all_fields(message), "a field of a later version", 7))""",
    invariant="P1",
)
"""Appends two fields to each message, and sends an unknown message instead of ``RootAsk``."""
NEXT_WIRE = Mutant(
    name="next-wire", path="config.py", old="WIRE_VERSION = 1", new="WIRE_VERSION = 2", invariant="P1"
)


def run_as(node: NodeProcess, directory: str, environment: dict[str, str]) -> None:
    node.command = ["env", "-C", directory, f"PYTHONPATH={environment['PYTHONPATH']}", *node.command]


def test_fields_and_messages_of_a_later_version_are_ignored_and_counted(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    old, later, _ = cluster.nodes
    with mutated_package(LATER_MINOR) as (directory, environment):
        run_as(later, directory, environment)
        start_and_join(cluster)
        written = {}
        for number in range(40):
            for node in cluster.nodes:
                assert put(node, f"{node.name}-{number}", str(number)).status == 201
                written[f"{node.name}-{number}"] = str(number)
        later.kill()  # so that it needs an exchange when it is back
        for number in range(40, 80):
            assert put(old, f"{old.name}-{number}", str(number)).status == 201
            written[f"{old.name}-{number}"] = str(number)
        start_and_wait(later)
        until(lambda: converged(cluster.nodes), "all agree")
        for node in cluster.nodes:
            check_writes_survive(node, written)
        assert status(old)["counters"].get("frames_refused", 0) == 0  # extra fields are accepted
        request_roots(later)
        until(lambda: status(old)["counters"].get("frames_refused", 0) >= 1, "the new message is counted")
        assert "frame-refused" in old.log.read_text()
        assert put(later, "after", "v").status == 201
        until(lambda: get(old, "after").status == 200, "they go on")
        for node in cluster.nodes:
            assert status(node)["counters"]["internal_errors"] == 0
        later.kill()


def request_roots(node: NodeProcess) -> None:
    """Let a node ask the others for their roots."""
    assert call(node, "GET", "/v1/cluster/check").status == 200


def test_different_wire_version_is_rejected_and_both_sides_keep_serving(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    first, second, newer = cluster.nodes
    for node in cluster.nodes:
        node.command += ["--wait-for-seeds", "0"]  # an empty node would wait for the seed that rejects it
    with mutated_package(NEXT_WIRE) as (directory, environment):
        run_as(newer, directory, environment)
        start_and_wait(cluster)
        assert put(first, "one", "v").status == 201
        assert put(newer, "next", "v").status == 201
        until(lambda: get(second, "one").status == 200, "those of one version gossip")
        for node in cluster.nodes:
            until(partial(reports_version_mismatch, node.log), f"{node.name} names both versions")
        assert get(first, "next").status == get(newer, "one").status == 404
        assert "n3" not in members(first)
        newer.kill()


def reports_version_mismatch(log: Path) -> bool:
    text = log.read_text()
    return "wire version" in text and "upgrade the older one" in text
