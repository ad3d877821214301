"""Ephemeral members that are killed hold tombstones back, and the status says until when."""

import json
from types import SimpleNamespace

import pytest

from kvgossip.api.admin import gc as gc_api
from kvgossip.cli.cluster.gc import GcStatusJson, describe_gc_status
from kvgossip.model.member import EPHEMERAL_TAG
from kvgossip.replica.gc import coordinator
from tests.replica.gc.fast_gc import fast_gc_node, is_collected, three_node_cluster
from tests.replica.manual_replica import ManualReplica, kv, run

pytestmark = pytest.mark.slow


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


def restarted(node: ManualReplica, start: int) -> ManualReplica:
    name = node.address.split(":")[0]
    return fast_gc_node(name, start=start, ms=node.ms, store=node.store.reopen())


@pytest.mark.parametrize("leader", ["same", "restarted", "new"])
def test_write_of_a_forgotten_member_loses_to_a_later_delete(leader: str) -> None:
    nodes = three_node_cluster()
    worker = fast_gc_node("e1", "n1", start=11, ms=nodes[0].ms, tags=(EPHEMERAL_TAG,))
    run([*nodes, worker], 2_000)
    worker.write(kv("session"), b"1")
    run([worker], 100)  # its rumors are lost
    run(nodes, 1_000)
    nodes[0].write(kv("session"), None)
    run(nodes, 30_000)
    assert len(nodes[0].replica.members(nodes[0].now)) == 3, "the worker is forgotten"
    if leader == "restarted":
        nodes = [restarted(node, 20 + index) for index, node in enumerate(nodes)]
    elif leader == "new":  # it has the lowest ID, and never hears of the worker
        lowest = min(node.replica.status().replica for node in nodes)
        candidates = (fast_gc_node("n4", "n1", start=start, ms=nodes[0].ms) for start in range(30, 999))
        nodes.append(next(node for node in candidates if node.replica.status().replica < lowest))
    horizon = nodes[0].replica.horizon_state.effective.number
    run(nodes, 10_000)
    assert nodes[0].replica.horizon_state.effective.number > horizon
    worker.ms = nodes[0].ms
    run([*nodes, worker], 15_000)
    assert not any(node.bodies(kv("session")) for node in (*nodes, worker))


def test_tombstones_go_after_the_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator, "EPHEMERAL_HOLD_MS", 40_000)
    nodes = three_node_cluster()
    join_and_kill(nodes, 1)
    nodes[0].write(kv("a"), None)
    run(nodes, 38_000)
    assert not any(is_collected(node, kv("a")) for node in nodes)
    run(nodes, 8_000)
    assert all(is_collected(node, kv("a")) for node in nodes)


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


def test_status_reports_no_limit_without_a_majority() -> None:
    node = fast_gc_node()
    join_and_kill([node], 1)
    node.write(kv("a"), None)
    run([node], 30_000)
    status = report(node)
    (blocker,) = status["held_up_by"]
    assert (status["waiting"], status["has_majority"]) == (1, False)
    assert (blocker["state"], blocker["hold_ms"]) == ("down", None)


def test_succession_of_killed_members_is_reported_and_does_not_stop_gc(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(coordinator, "EPHEMERAL_HOLD_MS", 25_000)
    nodes = three_node_cluster()
    join_and_kill(nodes, 1)
    nodes[0].write(kv("a"), None)
    join_and_kill(nodes, 2)
    for node in nodes:
        status = report(node)
        assert (status["waiting"], status["ephemeral_failures"], status["has_majority"]) == (1, 2, True)
        (hold_ms,) = {member["hold_ms"] for member in status["held_up_by"]}
        assert 9_000 < status["held_up_ms_ago"] <= 10_000 < hold_ms < 30_000
    text = "; ".join(describe_gc_status(status))
    assert f" {hold_ms // 1_000} seconds" in text
    assert "kvgossip forget" not in text
    for number in (3, 4, 5):  # overlapping absences can double the hold time
        join_and_kill(nodes, number)
        assert report(nodes[0])["held_up_by"]
    assert all(is_collected(node, kv("a")) for node in nodes)

    # New deletes keep the backlog from emptying, so that only the new horizon can end the period.
    for second in range(20):
        nodes[0].write(kv(f"later {second}"), None)
        run(nodes, 1_000)
    nodes[0].write(kv("last"), None)
    status = report(nodes[0])
    assert (status["held_up_by"], status["held_up_ms_ago"], status["ephemeral_failures"]) == ([], None, 0)


def test_paused_member_rejoins_with_its_writes_after_it_was_forgotten_and_revives_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(coordinator, "EPHEMERAL_HOLD_MS", 10_000)  # the pause outlasts the hold
    nodes = three_node_cluster()
    worker = fast_gc_node("e1", "n1", start=11, ms=nodes[0].ms, tags=(EPHEMERAL_TAG,))
    run([*nodes, worker], 2_000)
    worker.write(kv("kept"), b"1")
    worker.write(kv("deleted"), b"1")
    run([*nodes, worker], 2_000)
    worker.write(kv("unreplicated"), b"1")
    run([worker], 100)  # its rumors are lost
    nodes[0].write(kv("deleted"), None)
    run(nodes, 30_000)
    for node in nodes:
        assert report(node)["held_up_by"] == [], "the worker is forgotten"
        assert is_collected(node, kv("deleted"))
        assert node.bodies(kv("unreplicated")) == []
    worker.ms = nodes[0].ms
    run([*nodes, worker], 15_000)
    for node in (*nodes, worker):
        assert [member.state for member in node.replica.members(node.now)] == ["alive"] * 4
        assert [node.bodies(kv(key)) for key in ("kept", "unreplicated", "deleted")] == [[b"1"], [b"1"], []]


@pytest.mark.parametrize("forgotten_after_ms", [0, 25_000])
def test_ephemeral_member_that_leaves_does_not_block_gc(forgotten_after_ms: int) -> None:
    nodes = three_node_cluster()
    ephemeral = fast_gc_node("e1", "n1", start=11, ms=nodes[0].ms, tags=(EPHEMERAL_TAG,))
    run([*nodes, ephemeral], 2_000)
    ephemeral.leave()
    run([*nodes, ephemeral], 1_000)
    run(nodes, forgotten_after_ms)
    assert len(nodes[0].replica.members(nodes[0].now)) == (3 if forgotten_after_ms else 4)
    nodes = [restarted(node, 20 + index) for index, node in enumerate(nodes)]
    run(nodes, 3_000)
    nodes[0].write(kv("a"), None)
    run(nodes, 4_000)
    assert all(is_collected(node, kv("a")) for node in nodes)
