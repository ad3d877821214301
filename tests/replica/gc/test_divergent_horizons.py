"""Two sides with separate GC horizons keep each other's deletes, whichever of their nodes meet first."""

import pytest

from kvgossip.model.ids import Key
from tests.replica.gc.fast_gc import EACH_KIND, is_collected, three_node_cluster
from tests.replica.manual_replica import ManualReplica, kv, roots, run


def run_apart(sides: list[list[ManualReplica]], ms: int) -> None:
    for _ in range(ms // 250):
        for side in sides:
            run(side, 250)


@pytest.mark.slow
@EACH_KIND
@pytest.mark.parametrize("meets_deleter", [True, False])
def test_late_node_of_the_side_with_the_later_horizon_resurrects_nothing(
    key: Key, meets_deleter: bool
) -> None:
    nodes = early, late, deleter = three_node_cluster()
    context = early.write(key, b"1").context
    run(nodes, 2_000)
    sides = [[early, late], [deleter]]
    run_apart(sides, 40_000)
    for node, gone in ((early, deleter), (deleter, early), (deleter, late)):
        assert node.replica.forget(gone.replica.status().replica, node.now)
        node.perform_effects()
    deleter.write(key, None, context=context)
    run_apart(sides, 5_000)
    assert is_collected(deleter, key)
    for name in ("x", "y", "z"):
        early.write(kv(name), b"1")
        early.write(kv(name), None)
        run_apart(sides, 4_000)
    assert (
        late.replica.gc_coordinator.status().gc_horizon > deleter.replica.gc_coordinator.status().gc_horizon
    )
    late.write(kv("kept"), b"2")

    run_apart([[early, deleter], [late]], 15_000)
    assert is_collected(early, key)
    assert late.bodies(key) == [b"1"]

    run(nodes, 10_000, partitioned=(late, early if meets_deleter else deleter))
    run(nodes, 10_000)
    assert [node.bodies(key) for node in nodes] == [[]] * 3
    assert [node.bodies(kv("kept")) for node in nodes] == [[b"2"]] * 3
    assert not any(node.replica.gc_coordinator.status().is_behind for node in nodes)
    assert len(roots(nodes)) == 1
