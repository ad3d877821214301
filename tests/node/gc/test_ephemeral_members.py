"""Ephemeral members that are killed block tombstone GC, and the status says so after they are forgotten."""

import json
from types import SimpleNamespace

import pytest

from kvgossip.api.admin import gc as gc_api
from kvgossip.cli.cluster.gc import GcStatusJson, describe_gc_status
from kvgossip.model.member import EPHEMERAL_TAG
from tests.node.gc.test_tombstone_collector import fast_gc_node, is_collected, three_node_cluster
from tests.node.manual_replica import ManualReplica, kv, run

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def without_fault_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gc_api, "blocked_peers", lambda node: ())


def report(node: ManualReplica) -> GcStatusJson:
    status = gc_api.gc_status_json(SimpleNamespace(replica=node.replica, now=lambda: node.now))
    return json.loads(json.dumps(status))


def join_and_kill(nodes: list[ManualReplica], number: int) -> ManualReplica:
    """Run an ephemeral node for 2 s, and the others for 8 s more. It is down by then, but not forgotten."""
    ephemeral = fast_gc_node(f"e{number}", "n1", start=10 + number, ms=nodes[0].ms, tags=(EPHEMERAL_TAG,))
    run([*nodes, ephemeral], 2_000)
    run(nodes, 8_000)
    return ephemeral


def test_down_ephemeral_member_that_missed_a_delete_blocks_gc() -> None:
    nodes = three_node_cluster()
    nodes[0].write(kv("a"), b"1")
    ephemeral = join_and_kill(nodes, 1)
    assert report(nodes[0])["held_up_ms_ago"] is None, "no tombstone is waiting"
    nodes[0].write(kv("a"), None)
    run(nodes, 5_000)
    assert ephemeral.bodies(kv("a")) == [b"1"]
    assert not any(is_collected(node, kv("a")) for node in nodes)
    status = report(nodes[0])
    (blocker,) = status["held_up_by"]
    assert (blocker["name"], blocker["is_ephemeral"], status["ephemeral_failures"]) == ("e1", True, 1)
    assert 4_000 < status["held_up_ms_ago"] <= 5_000 < blocker["down_ms_ago"] < 13_000


def test_status_reports_a_succession_of_killed_members_until_gc_resumes() -> None:
    nodes = three_node_cluster()
    join_and_kill(nodes, 1)
    nodes[0].write(kv("a"), None)
    for number in (2, 3, 4):
        join_and_kill(nodes, number)
    for node in nodes:
        status = report(node)
        assert {"e1", "e2"}.isdisjoint(member["name"] for member in status["held_up_by"])
        assert (status["waiting"], status["ephemeral_failures"]) == (1, 4)
        assert 29_000 < status["held_up_ms_ago"] <= 30_000
    text = "; ".join(describe_gc_status(status))
    assert "blocked for at least 29 seconds; ephemeral nodes went down 4 times in that period" in text
    assert "kvgossip forget" not in text

    # New deletes keep the backlog from emptying, so that only the new horizon can end the period.
    for second in range(20):
        nodes[0].write(kv(f"later {second}"), None)
        run(nodes, 1_000)
    assert all(is_collected(node, kv("a")) for node in nodes)
    nodes[0].write(kv("last"), None)
    status = report(nodes[0])
    assert (status["held_up_by"], status["held_up_ms_ago"], status["ephemeral_failures"]) == ([], None, 0)


def test_ephemeral_member_that_leaves_does_not_block_gc() -> None:
    nodes = three_node_cluster()
    ephemeral = fast_gc_node("e1", "n1", start=11, ms=nodes[0].ms, tags=(EPHEMERAL_TAG,))
    run([*nodes, ephemeral], 2_000)
    ephemeral.replica.leave(ephemeral.now)
    ephemeral.pump()
    run([*nodes, ephemeral], 1_000)
    nodes[0].write(kv("a"), None)
    run(nodes, 4_000)
    assert all(is_collected(node, kv("a")) for node in nodes)
