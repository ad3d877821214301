"""Named cases in the simulator: clocks that are wrong and directories that are copied, one at a time."""

from collections.abc import Callable

import pytest

from kvgossip.model.causality.hlc import stamp_ms
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key, Kind, make_key
from kvgossip.node.interface.results import Written
from kvgossip.sim.faults.network import NetworkFaults
from kvgossip.sim.faults.nodes import TEN_YEARS_MS
from kvgossip.sim.run import Case, Simulation
from kvgossip.sim.world.clock import EPOCH_MS
from kvgossip.sim.world.fault import Fault
from kvgossip.sim.world.history import Outcome
from kvgossip.sim.world.node import SimNode
from kvgossip.sim.world.scheduler import MS, SECOND, Action

KV = make_key(Kind.KV, b"k")
MV = make_key(Kind.MV, b"m")


class World:
    """A cluster under all checkers, with only the writes and faults that a test adds."""

    def __init__(self, nodes: int) -> None:
        simulation = Simulation(Case(1, windows=(), clients=(), nodes=nodes))
        self.cluster, self.operator = simulation.cluster, simulation.operator
        self._bodies = 0
        for node in self.cluster.nodes:
            self.cluster.start(node)
        self.pass_s(10)

    def pass_s(self, seconds: float) -> None:
        scheduler = self.cluster.scheduler
        scheduler.run_until(scheduler.now_us + int(seconds * SECOND))
        self.cluster.check_invariants()

    @property
    def right_ms(self) -> int:
        """What a correct wall clock shows."""
        return EPOCH_MS + self.cluster.scheduler.now_us // MS

    def write(self, node: SimNode, key: Key) -> Written:
        self._bodies += 1
        value = Value(b"%d" % self._bodies)
        operation = self.cluster.requests.write(node, key, value, None, lambda _: None)
        self.pass_s(0.05)
        assert operation.written is not None
        return operation.written

    def correction_ms(self, node: SimNode) -> int:
        assert node.replica is not None
        return node.replica.status().clock_correction_ms

    def bodies(self, node: SimNode, key: Key) -> list[bytes]:
        assert node.replica is not None
        entry = node.replica.get(key)
        if isinstance(entry, LwwRegister):
            return [entry.value.body] if entry.value else []
        return sorted(s.value.body for s in entry.siblings if s.value) if entry else []

    def isolate(self, node: SimNode) -> Action:
        return NetworkFaults(self.cluster, lambda: False).isolate(node, Fault.ISOLATE)

    def settle(self) -> None:
        """Let a minute pass, then let every checker judge."""
        self.pass_s(60)
        states = self.cluster.states()
        for checker in self.cluster.checkers:
            checker.on_settled(states)


@pytest.mark.long
def test_one_of_three_ten_years_ahead_is_corrected_and_does_not_win_for_ever() -> None:
    world = World(3)
    wrong, right, other = world.cluster.nodes
    world.cluster.crash(wrong, is_power_loss=False)  # while it runs, a jump would be corrected at once
    wrong.clock.wall_offset_ms += TEN_YEARS_MS
    world.cluster.start(wrong)
    world.pass_s(0.05)
    before = world.write(wrong, KV)
    assert stamp_ms(before.stamp) > world.right_ms + TEN_YEARS_MS // 2
    world.pass_s(15)
    assert abs(world.correction_ms(wrong) + TEN_YEARS_MS) < 5_000
    assert world.correction_ms(right) == world.correction_ms(other) == 0
    assert world.write(right, KV).stamp > before.stamp
    world.pass_s(5)
    assert world.bodies(wrong, KV) == world.bodies(other, KV) == [b"2"]
    fresh = world.write(wrong, make_key(Kind.KV, b"fresh"))
    assert abs(stamp_ms(fresh.stamp) - world.right_ms) < 10_000
    wrong.clock.wall_offset_ms -= TEN_YEARS_MS
    world.settle()
    assert world.correction_ms(wrong) == 0


def test_of_two_nodes_neither_adopts_the_wrong_clock_of_the_other() -> None:
    world = World(2)
    wrong, right = world.cluster.nodes
    wrong.clock.wall_offset_ms += TEN_YEARS_MS
    world.write(wrong, KV)
    world.pass_s(30)
    assert world.correction_ms(wrong) == world.correction_ms(right) == 0
    assert world.write(right, KV).stamp > 0
    fresh = world.write(right, make_key(Kind.KV, b"fresh"))
    assert abs(stamp_ms(fresh.stamp) - world.right_ms) < 10_000, "the wrong clock pulled the right one along"
    world.settle()


@pytest.mark.long
def test_a_clock_that_jumps_or_drifts_within_the_limit_is_nobodys_business() -> None:
    world = World(3)
    node = world.cluster.nodes[0]
    node.clock.set_rate(world.cluster.scheduler.now_us, 20_000)
    world.pass_s(60)
    assert 1_000 < node.clock.offset_ms(world.cluster.scheduler.now_us) < 5_000
    assert world.correction_ms(node) == 0
    for jump_ms in (6 * 3_600_000, -7 * 3_600_000):
        node.clock.wall_offset_ms += jump_ms
        stamp = world.write(node, KV).stamp
        world.pass_s(20)
        assert abs(world.correction_ms(node)) > 3_000_000
        assert world.write(node, KV).stamp > stamp
    world.settle()


@pytest.mark.long
def test_a_wiped_directory_loses_only_what_nobody_else_held() -> None:
    world = World(3)
    node = world.cluster.nodes[2]
    world.write(node, KV)
    world.pass_s(5)
    mend = world.isolate(node)
    world.write(node, MV)
    world.operator.wipe(node)
    world.cluster.start(node)
    world.pass_s(5)
    mend()
    world.settle()
    spread, alone = world.cluster.history.operations
    assert (spread.outcome, alone.outcome) == (Outcome.ACKED, Outcome.ERASED)
    assert world.bodies(node, KV) == [b"1"]
    assert world.bodies(node, MV) == []


def copied(world: World, make_copy: Callable[[SimNode], SimNode]) -> tuple[SimNode, list[bytes]]:
    """Let a copy write while it is cut off. Returns the copy, and what a node holds of the key at the end."""
    copy = make_copy(world.cluster.nodes[2])
    mend = world.isolate(copy)
    world.pass_s(1)
    world.write(copy, MV)
    world.pass_s(5)
    mend()
    world.settle()
    return copy, world.bodies(world.cluster.nodes[0], MV)


@pytest.mark.long
def test_a_backup_restored_while_cut_off_issues_no_dot_again_and_loses_nothing() -> None:
    world = World(3)
    node = world.cluster.nodes[2]
    world.write(node, MV)
    backup = world.operator.back_up(node)
    lost = world.write(node, MV)
    world.pass_s(5)

    def restore(node: SimNode) -> SimNode:
        world.operator.restore(backup)
        world.cluster.start(node)
        return node

    copy, bodies = copied(world, restore)
    assert copy.replica is not None
    assert copy.replica.writer != lost.dot.writer
    assert bodies == [b"1", b"2", b"3"]


@pytest.mark.long
def test_a_directory_live_twice_ends_as_two_members_and_loses_nothing() -> None:
    world = World(3)
    world.write(world.cluster.nodes[2], MV)
    world.pass_s(5)
    _, bodies = copied(world, world.operator.clone)
    assert bodies == [b"1", b"2"]
    assert len({state.replica for state in world.cluster.states()}) == 4


@pytest.mark.long
def test_a_clone_and_a_backup_that_are_restarted_before_they_meet_anybody_lose_nothing() -> None:
    world = World(3)
    original = world.cluster.nodes[0]
    backup = world.operator.back_up(original)
    world.write(original, MV)
    world.pass_s(5)
    twin = world.operator.clone(original)
    ends = [world.isolate(twin), world.isolate(original)]
    world.operator.restore(backup)
    for node in (twin, original):
        for _ in range(2):
            world.cluster.crash(node, is_power_loss=False)
            world.cluster.start(node)
            world.pass_s(1)
            world.write(node, MV)
    for mend in ends:
        mend()
    world.settle()
    assert world.bodies(twin, MV) == [b"1", b"2", b"3", b"4", b"5"]
