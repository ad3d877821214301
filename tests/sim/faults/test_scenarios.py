"""Scripted simulations of wrong clocks and copied data directories, one fault at a time."""

from collections.abc import Callable

import pytest

from kvgossip.model.causality.hlc import timestamp_ms
from kvgossip.model.ids import Kind, make_key
from tests.sim.faults.scripted_world import World
from tests.sim.scripted_history import KV, MV
from tests.simulation.faults.nodes import TEN_YEARS_MS
from tests.simulation.world.history import WriteOutcome
from tests.simulation.world.node import SimNode


@pytest.mark.slow
def test_clock_ten_years_ahead_is_corrected_and_does_not_win_forever() -> None:
    world = World(3)
    skewed, correct, other = world.cluster.nodes
    world.cluster.crash(skewed, is_power_loss=False)  # while it runs, a jump would be corrected at once
    skewed.clock.wall_offset_ms += TEN_YEARS_MS
    world.cluster.start(skewed)
    world.advance_s(0.05)
    before = world.write(skewed, KV)
    assert timestamp_ms(before.timestamp) > world.true_ms + TEN_YEARS_MS // 2
    world.advance_s(15)
    assert abs(world.correction_ms(skewed) + TEN_YEARS_MS) < 5_000
    assert world.correction_ms(correct) == world.correction_ms(other) == 0
    assert world.write(correct, KV).timestamp > before.timestamp
    world.advance_s(5)
    assert world.bodies(skewed, KV) == world.bodies(other, KV) == [b"2"]
    fresh = world.write(skewed, make_key(Kind.KV, b"fresh"))
    assert abs(timestamp_ms(fresh.timestamp) - world.true_ms) < 10_000
    skewed.clock.wall_offset_ms -= TEN_YEARS_MS
    world.settle()
    assert world.correction_ms(skewed) == 0


def test_of_two_nodes_neither_adopts_the_wrong_clock_of_the_other() -> None:
    world = World(2)
    skewed, correct = world.cluster.nodes
    skewed.clock.wall_offset_ms += TEN_YEARS_MS
    world.write(skewed, KV)
    world.advance_s(30)
    assert world.correction_ms(skewed) == world.correction_ms(correct) == 0
    assert world.write(correct, KV).timestamp > 0
    fresh = world.write(correct, make_key(Kind.KV, b"fresh"))
    assert abs(timestamp_ms(fresh.timestamp) - world.true_ms) < 10_000, (
        "the wrong clock pulled the right one along"
    )
    world.settle()


@pytest.mark.slow
def test_drift_within_the_limit_is_ignored_and_jumps_are_corrected() -> None:
    world = World(3)
    node = world.cluster.nodes[0]
    node.clock.set_rate(world.cluster.scheduler.now_us, 20_000)
    world.advance_s(60)
    assert 1_000 < node.clock.offset_ms(world.cluster.scheduler.now_us) < 5_000
    assert world.correction_ms(node) == 0
    for jump_ms in (6 * 3_600_000, -7 * 3_600_000):
        node.clock.wall_offset_ms += jump_ms
        timestamp = world.write(node, KV).timestamp
        world.advance_s(20)
        assert abs(world.correction_ms(node)) > 3_000_000
        assert world.write(node, KV).timestamp > timestamp
    world.settle()


@pytest.mark.slow
def test_wiped_directory_loses_only_unreplicated_writes() -> None:
    world = World(3)
    node = world.cluster.nodes[2]
    world.write(node, KV)
    world.advance_s(5)
    heal = world.isolate(node)
    world.write(node, MV)
    world.operator.wipe(node)
    world.cluster.start(node)
    world.advance_s(5)
    heal()
    world.settle()
    replicated, unreplicated = world.cluster.history.operations
    assert (replicated.outcome, unreplicated.outcome) == (WriteOutcome.ACKED, WriteOutcome.ERASED)
    assert world.bodies(node, KV) == [b"1"]
    assert world.bodies(node, MV) == []


def write_on_isolated_copy(
    world: World, make_copy: Callable[[SimNode], SimNode]
) -> tuple[SimNode, list[bytes]]:
    """Write on an isolated copy of a node. Return the copy and the key's final values."""
    copy = make_copy(world.cluster.nodes[2])
    heal = world.isolate(copy)
    world.advance_s(1)
    world.write(copy, MV)
    world.advance_s(5)
    heal()
    world.settle()
    return copy, world.bodies(world.cluster.nodes[0], MV)


@pytest.mark.slow
def test_backup_restored_in_isolation_reuses_no_dot_and_loses_nothing() -> None:
    world = World(3)
    node = world.cluster.nodes[2]
    world.write(node, MV)
    backup = world.operator.back_up(node)
    lost = world.write(node, MV)
    world.advance_s(5)

    def restore(node: SimNode) -> SimNode:
        world.operator.restore(backup)
        world.cluster.start(node)
        return node

    copy, bodies = write_on_isolated_copy(world, restore)
    assert copy.replica is not None
    assert copy.replica.group_commit.writer.id != lost.dot.writer
    assert bodies == [b"1", b"2", b"3"]


@pytest.mark.slow
def test_cloned_directory_becomes_a_second_member_and_loses_nothing() -> None:
    world = World(3)
    world.write(world.cluster.nodes[2], MV)
    world.advance_s(5)
    _, bodies = write_on_isolated_copy(world, world.operator.clone)
    assert bodies == [b"1", b"2"]
    assert len({state.replica for state in world.cluster.states()}) == 4


@pytest.mark.slow
def test_clone_and_backup_restarted_in_isolation_lose_nothing() -> None:
    world = World(3)
    original = world.cluster.nodes[0]
    backup = world.operator.back_up(original)
    world.write(original, MV)
    world.advance_s(5)
    twin = world.operator.clone(original)
    heals = [world.isolate(twin), world.isolate(original)]
    world.operator.restore(backup)
    for node in (twin, original):
        for _ in range(2):
            world.cluster.crash(node, is_power_loss=False)
            world.cluster.start(node)
            world.advance_s(1)
            world.write(node, MV)
    for heal in heals:
        heal()
    world.settle()
    assert world.bodies(twin, MV) == [b"1", b"2", b"3", b"4", b"5"]
