"""The median rule: who is wrong about the time, when nobody can say, and how long a vote holds."""

import pytest

from kvgossip.model.ids import ReplicaId
from kvgossip.protocol.clock_skew import ClockOffsets

DAY_MS = 86_400_000
HOUR_MS = 3_600_000
MINUTE_MS = 60_000
RIGHT_MS = 1_700_000_000_000


class Machine:
    """A node's two clocks and what it makes of those of others. The right time passes when told."""

    def __init__(self, wrong_ms: int = 0, *, hint_ms: int = 0) -> None:
        self.passed_ms = 0
        self.wrong_ms = wrong_ms
        self.offsets = ClockOffsets(5_000, hint_ms)

    @property
    def wall_ms(self) -> int:
        return RIGHT_MS + self.passed_ms + self.wrong_ms

    @property
    def error_ms(self) -> int:
        """How far the time that the node goes by is ahead of the right one."""
        corrected_ms = self.offsets.corrected_ms(wall_ms=self.wall_ms, monotonic_ms=self.passed_ms)
        return corrected_ms - RIGHT_MS - self.passed_ms

    def hear(self, *wrong_ms: int) -> int:
        """A second later there are others whose clocks are so wrong. Returns the correction."""
        self.passed_ms += 1_000
        for number, their_wrong_ms in enumerate(wrong_ms, start=1):
            their_wall_ms = RIGHT_MS + self.passed_ms + their_wrong_ms
            self.offsets.note(
                ReplicaId(number),
                their_wall_ms=their_wall_ms,
                wall_ms=self.wall_ms,
                monotonic_ms=self.passed_ms,
            )
        return self.vote(len(wrong_ms))

    def vote(self, live_count: int) -> int:
        live = {ReplicaId(number) for number in range(1, live_count + 1)}
        self.offsets.vote(live, wall_ms=self.wall_ms, monotonic_ms=self.passed_ms)
        return self.offsets.correction_ms


@pytest.mark.parametrize(
    ("offsets_ms", "correction_ms"),
    [
        ((), 0),
        ((DAY_MS,), 0),  # two nodes: neither can say who is wrong
        ((DAY_MS, DAY_MS), DAY_MS),
        ((DAY_MS, 0), 0),  # one of three is wrong, and it is not this one
        ((-DAY_MS, -DAY_MS + 100, -DAY_MS + 200), -DAY_MS + 200),  # of four the one nearer to ours
        ((4_900, 4_950), 0),  # within the limit
        ((5_001, 5_001), 5_001),
        ((DAY_MS, -DAY_MS), 0),
    ],
)
def test_the_median_of_all_offsets_corrects_from_three_nodes_on(
    offsets_ms: tuple[int, ...], correction_ms: int
) -> None:
    assert Machine().hear(*offsets_ms) == correction_ms


@pytest.mark.parametrize(
    ("heard", "error_ms"),
    [
        (((0, 0), (0,)), 0),  # one of two others has gone
        (((0, 0), ()), 0),  # both have
        (((0, 0), (DAY_MS,)), 0),  # the one that is left is wrong by itself
        (((0, 0), (HOUR_MS,)), 0),  # it is as wrong as this one: two are no vote
        (((0, 0), (900,), (200,), ()), 200),  # it agrees but for what its message was under way
        (((0, 0), (HOUR_MS, HOUR_MS)), HOUR_MS),  # three say otherwise
        (((0, 0, 0, HOUR_MS), (0, 0, HOUR_MS)), 0),  # two against two: half of all is not most
        (((HOUR_MS, 0, 0), (0, 0, HOUR_MS), (0, HOUR_MS, HOUR_MS)), HOUR_MS),
        (((0,), ()), HOUR_MS),  # there never was a vote
    ],
)
def test_the_last_vote_holds_until_another_one_says_otherwise(
    heard: tuple[tuple[int, ...], ...], error_ms: int
) -> None:
    """This node's clock is an hour ahead."""
    machine = Machine(HOUR_MS)
    for wrong_ms in heard:
        machine.hear(*wrong_ms)
    assert machine.error_ms == error_ms


def test_without_a_vote_the_agreed_time_does_not_move_with_the_wall_clock() -> None:
    machine = Machine(-5 * MINUTE_MS)
    machine.hear(0, 0)
    for wrong_ms in (-HOUR_MS, 0, DAY_MS):  # set wrong, set right and set wrong again
        machine.wrong_ms = wrong_ms
        assert machine.error_ms == 0, "at once"
        assert machine.hear(0) == -wrong_ms
        assert machine.error_ms == 0


@pytest.mark.parametrize("wrong_ms", [HOUR_MS, -10 * MINUTE_MS])
@pytest.mark.parametrize("heard", [(), (0,), (0, 0), (DAY_MS,)])
def test_a_clock_that_was_found_right_and_jumps_is_corrected_from_the_first_moment(
    wrong_ms: int, heard: tuple[int, ...]
) -> None:
    machine = Machine()
    machine.hear(0, 0)
    machine.wrong_ms = wrong_ms
    assert machine.error_ms == 0, "before anybody has said anything"
    assert machine.hear(*heard) == -wrong_ms
    assert machine.error_ms == 0
    machine.wrong_ms = 0
    assert machine.error_ms == 0
    assert machine.hear(0) == 0
    assert machine.error_ms == 0


@pytest.mark.parametrize("count", [1, 2, 3])
def test_clocks_that_are_set_together_are_believed_once_they_are_heard(count: int) -> None:
    """As when their machines were frozen, or had all been wrong since they were booted."""
    machine = Machine()
    machine.hear(0, 0)
    machine.wrong_ms = HOUR_MS
    assert machine.error_ms == 0
    assert machine.hear(*count * (HOUR_MS,)) == 0
    assert machine.error_ms == HOUR_MS


def test_two_clocks_that_are_set_one_after_the_other_are_both_believed() -> None:
    """The third node is down, and a time server sets the others within seconds."""
    one, two = Machine(), Machine()
    for machine in (one, two):
        machine.hear(0, 0)
        machine.hear(0)
    one.wrong_ms = HOUR_MS
    one.hear(0)
    assert one.error_ms == 0, "only one of them was set yet"
    two.wrong_ms = HOUR_MS
    for machine in (one, two):
        machine.hear(HOUR_MS)
    assert one.error_ms == two.error_ms == HOUR_MS


def test_a_clock_that_nobody_has_confirmed_is_gone_by_also_when_it_is_set() -> None:
    """As when a time server is reached after the boot, or an operator sets the clock of a lone node."""
    for heard in ((), (0,), (0, 0)):
        machine = Machine()
        machine.hear(*heard)
        machine.hear()
        machine.wrong_ms = HOUR_MS
        assert machine.error_ms == HOUR_MS
        assert machine.hear() == 0
        assert machine.error_ms == HOUR_MS


def test_what_others_told_before_the_own_clock_was_set_is_forgotten() -> None:
    machine = Machine(HOUR_MS)
    machine.hear(0, 0)
    machine.wrong_ms = 0
    assert machine.vote(2) == 0
    assert machine.offsets.offset_ms(ReplicaId(1)) is None
    assert machine.error_ms == 0


def test_a_correction_ends_at_half_the_limit_so_that_it_does_not_flicker() -> None:
    machine = Machine()
    assert machine.hear(5_001, 5_001) == 5_001
    assert machine.hear(4_999, 4_999) == 4_999
    assert machine.hear(2_500, 2_500) == 0
    assert machine.hear(4_999, 4_999) == 0


@pytest.mark.parametrize(
    ("wrong_ms", "heard", "error_ms"),
    [
        (HOUR_MS, (), HOUR_MS),  # alone: the own clock
        (HOUR_MS, (0,), 0),  # the other agrees with the hint
        (HOUR_MS, (100,), 100),
        (0, (0,), 0),  # the clock was repaired
        (0, (), 0),
        (HOUR_MS, (DAY_MS,), HOUR_MS),  # the other agrees with neither
        (HOUR_MS, (DAY_MS, DAY_MS), DAY_MS),  # a vote asks for no hint
        (HOUR_MS, (HOUR_MS, 0), HOUR_MS),
    ],
)
def test_after_a_restart_one_other_clock_decides_about_the_hint(
    wrong_ms: int, heard: tuple[int, ...], error_ms: int
) -> None:
    machine = Machine(wrong_ms, hint_ms=-HOUR_MS)
    machine.hear(*heard)
    assert machine.error_ms == error_ms


def test_a_hint_waits_for_the_first_clock_that_decides_and_then_stands_like_a_vote() -> None:
    machine = Machine(HOUR_MS, hint_ms=-HOUR_MS)
    for heard in ((), (DAY_MS,), ()):
        assert machine.hear(*heard) == 0
        assert machine.offsets.next_hint_ms == -HOUR_MS, "kept for another restart"
    assert machine.hear(0) == -HOUR_MS
    assert machine.hear() == -HOUR_MS


def test_a_hint_that_was_dropped_does_not_come_back() -> None:
    machine = Machine(hint_ms=-HOUR_MS)
    machine.hear(0)
    assert machine.offsets.next_hint_ms == 0
    assert machine.hear(-HOUR_MS) == 0


def test_a_node_that_is_gone_has_no_voice() -> None:
    machine = Machine()
    machine.hear(DAY_MS, DAY_MS, 0)
    machine.vote(1)
    assert machine.offsets.offset_ms(ReplicaId(1)) == DAY_MS
    assert machine.offsets.offset_ms(ReplicaId(2)) is None
    assert machine.offsets.voice_count == 2
