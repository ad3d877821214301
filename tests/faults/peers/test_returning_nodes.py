"""Durable nodes that missed different GC horizons return, and a deleted key stays deleted."""

import json
from collections.abc import Sequence

import pytest

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import call, converged, get, has_key, members, status
from tests.faults.conftest import MakeCluster
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.root]

TUNING = {"frontier_interval_ms": 1_000}
SLOW_REPAIR = {**TUNING, "repair_bytes_per_s": 1_000}
FILLER_COUNT, FILLER_BYTES = 500, 1_000
"""With ``SLOW_REPAIR``, copying this much takes longer than ``DEADLINE_S``."""


def test_two_nodes_that_stopped_at_different_times_do_not_resurrect_a_key(make_cluster: MakeCluster) -> None:
    """``early`` gets a clock that covers the delete, and then meets ``late``, which still has the value.

    If the two simply start together, that order is a race. A bandwidth limit and two kills force it.
    """
    cluster = make_cluster(3, tuning=TUNING)
    start_and_wait(cluster)
    staying, early, late = cluster.nodes
    until(lambda: all(len(members(node)) == 3 for node in cluster.nodes), "all know each other")
    write(staying, "first", copies=3)

    assert early.stop() == 0
    write_filler(staying)
    write(staying, "second", copies=2)
    delete_and_collect("first", [staying, late])
    assert has_key(late, "second")
    assert late.stop() == 0
    delete_and_collect("second", [staying])
    assert staying.stop() == 0

    late.tuning = SLOW_REPAIR
    start(late, early)
    until(lambda: is_behind(early), "the early node hears of the late node's horizon")
    late.kill()
    assert is_behind(early)
    start(staying)
    until(lambda: not is_behind(early), "the early node catches up", pause_s=0.005)
    staying.kill()

    late.tuning = TUNING
    start(late)
    until(lambda: converged([early, late]), "the returning nodes agree")
    start(staying)
    until(lambda: converged(cluster.nodes), "all agree")
    for key in ("first", "second"):
        assert [get(node, key).status for node in cluster.nodes] == [404] * 3, f"{key} is back"
    assert [status(node)["entries"] for node in cluster.nodes] == [FILLER_COUNT] * 3


def start(*nodes: NodeProcess) -> None:
    for node in nodes:
        start_and_wait(node)


def write(node: NodeProcess, key: str, *, copies: int) -> None:
    target = f"/v1/kv/{key}?copies={copies}"
    until(lambda: call(node, "PUT", target, b"old").status in (201, 204), f"{copies} nodes have {key}")


def write_filler(node: NodeProcess) -> None:
    lines = (json.dumps({"key": f"filler{n}", "value": "x" * FILLER_BYTES}) for n in range(FILLER_COUNT))
    assert call(node, "POST", "/v1/batch", "\n".join(lines).encode()).status == 200


def delete_and_collect(key: str, nodes: Sequence[NodeProcess]) -> None:
    assert call(nodes[0], "DELETE", f"/v1/kv/{key}").status == 204
    until(lambda: not any(has_key(node, key) for node in nodes), "all have the delete")
    until(lambda: not any(status(node)["retirement"]["waiting"] for node in nodes), "no tombstones")


def is_behind(node: NodeProcess) -> bool:
    return bool(status(node)["retirement"]["is_behind"])
