"""Clock skew correction: the median vote, how long it stays in effect, clock jumps and restarts."""

import pytest

from kvgossip.model.ids import ReplicaId
from kvgossip.replica.clocks.clock_skew import VOTERS_SOUGHT, ClockOffsets

DAY_MS = 86_400_000
HOUR_MS = 3_600_000
MINUTE_MS = 60_000
TRUE_TIME_MS = 1_700_000_000_000


class Host:
    """A node's wall clock, monotonic clock and ``ClockOffsets``, on manually advanced time."""

    def __init__(self, skew_ms: int = 0, *, saved_correction_ms: int = 0) -> None:
        self.elapsed_ms = 0
        self.skew_ms = skew_ms
        self.offsets = ClockOffsets(5_000, saved_correction_ms)

    @property
    def wall_ms(self) -> int:
        return TRUE_TIME_MS + self.elapsed_ms + self.skew_ms

    @property
    def error_ms(self) -> int:
        """How far the node's corrected time is ahead of the true time."""
        corrected_ms = self.offsets.corrected_ms(wall_ms=self.wall_ms, monotonic_ms=self.elapsed_ms)
        return corrected_ms - TRUE_TIME_MS - self.elapsed_ms

    def sample_peers(self, *skew_ms: int) -> int:
        """Advance one second, sample peers with the given skews, and return the resulting correction."""
        self.elapsed_ms += 1_000
        for number, peer_skew_ms in enumerate(skew_ms, start=1):
            peer_wall_ms = TRUE_TIME_MS + self.elapsed_ms + peer_skew_ms
            self.offsets.record_sample(
                ReplicaId(number),
                remote_wall_ms=peer_wall_ms,
                round_trip_ms=0,
                wall_ms=self.wall_ms,
                monotonic_ms=self.elapsed_ms,
            )
        return self.vote(len(skew_ms))

    def vote(self, live_count: int) -> int:
        live = {ReplicaId(number) for number in range(1, live_count + 1)}
        self.offsets.update(live, wall_ms=self.wall_ms, monotonic_ms=self.elapsed_ms)
        return self.offsets.correction_ms


@pytest.mark.parametrize(
    ("offsets_ms", "correction_ms"),
    [
        ((), 0),
        ((DAY_MS,), 0),  # two clocks cannot show which is wrong
        ((DAY_MS, DAY_MS), DAY_MS),
        ((DAY_MS, 0), 0),  # one of three is wrong, and it is not this one
        ((-DAY_MS, -DAY_MS + 100, -DAY_MS + 200), -DAY_MS + 200),  # even count: the closer median
        ((4_900, 4_950), 0),  # within the limit
        ((5_001, 5_001), 5_001),
        ((DAY_MS, -DAY_MS), 0),
    ],
)
def test_the_median_of_all_offsets_corrects_from_three_nodes_on(
    offsets_ms: tuple[int, ...], correction_ms: int
) -> None:
    assert Host().sample_peers(*offsets_ms) == correction_ms


@pytest.mark.parametrize(
    ("peer_skews", "error_ms"),
    [
        (((0, 0), (0,)), 0),  # one of two others has gone
        (((0, 0), ()), 0),  # both have
        (((0, 0), (DAY_MS,)), 0),  # the remaining peer is skewed
        (((0, 0), (HOUR_MS,)), 0),  # equally skewed, but two clocks cannot vote
        (((0, 0), (900,), (200,), ()), 200),  # it agrees, apart from network delay
        (((0, 0), (HOUR_MS, HOUR_MS)), HOUR_MS),  # three say otherwise
        (((0, 0, 0, HOUR_MS), (0, 0, HOUR_MS)), 0),  # two against two is no majority
        (((HOUR_MS, 0, 0), (0, 0, HOUR_MS), (0, HOUR_MS, HOUR_MS)), HOUR_MS),
        (((0,), ()), HOUR_MS),  # there never was a vote
    ],
)
def test_the_last_vote_holds_until_another_one_says_otherwise(
    peer_skews: tuple[tuple[int, ...], ...], error_ms: int
) -> None:
    """This node's clock is an hour ahead."""
    host = Host(HOUR_MS)
    for skew_ms in peer_skews:
        host.sample_peers(*skew_ms)
    assert host.error_ms == error_ms


def test_without_a_vote_the_agreed_time_does_not_move_with_the_wall_clock() -> None:
    host = Host(-5 * MINUTE_MS)
    host.sample_peers(0, 0)
    for skew_ms in (-HOUR_MS, 0, DAY_MS):  # set wrong, set right and set wrong again
        host.skew_ms = skew_ms
        assert host.error_ms == 0, "at once"
        assert host.sample_peers(0) == -skew_ms
        assert host.error_ms == 0


@pytest.mark.parametrize("skew_ms", [HOUR_MS, -10 * MINUTE_MS])
@pytest.mark.parametrize("peer_skews", [(), (0,), (0, 0), (DAY_MS,)])
def test_jump_of_a_confirmed_clock_is_corrected_immediately(
    skew_ms: int, peer_skews: tuple[int, ...]
) -> None:
    host = Host()
    host.sample_peers(0, 0)
    host.skew_ms = skew_ms
    assert host.error_ms == 0, "before anybody has said anything"
    assert host.sample_peers(*peer_skews) == -skew_ms
    assert host.error_ms == 0
    host.skew_ms = 0
    assert host.error_ms == 0
    assert host.sample_peers(0) == 0
    assert host.error_ms == 0


@pytest.mark.parametrize("count", [1, 2, 3])
def test_simultaneous_jumps_are_accepted_once_peers_are_sampled(count: int) -> None:
    """This happens if all hosts were suspended, or were all wrong since boot."""
    host = Host()
    host.sample_peers(0, 0)
    host.skew_ms = HOUR_MS
    assert host.error_ms == 0
    assert host.sample_peers(*count * (HOUR_MS,)) == 0
    assert host.error_ms == HOUR_MS


def test_two_clocks_that_are_set_one_after_the_other_are_both_believed() -> None:
    """The third node is down, and a time server sets the others within seconds."""
    first, second = Host(), Host()
    for host in (first, second):
        host.sample_peers(0, 0)
        host.sample_peers(0)
    first.skew_ms = HOUR_MS
    first.sample_peers(0)
    assert first.error_ms == 0, "only one of them was set yet"
    second.skew_ms = HOUR_MS
    for host in (first, second):
        host.sample_peers(HOUR_MS)
    assert first.error_ms == second.error_ms == HOUR_MS


def test_jump_of_an_unconfirmed_clock_is_accepted() -> None:
    """This happens when NTP first syncs after boot, or an operator sets the clock of a single node."""
    for peer_skews in ((), (0,), (0, 0)):
        host = Host()
        host.sample_peers(*peer_skews)
        host.sample_peers()
        host.skew_ms = HOUR_MS
        assert host.error_ms == HOUR_MS
        assert host.sample_peers() == 0
        assert host.error_ms == HOUR_MS


def test_local_clock_jump_discards_earlier_samples() -> None:
    host = Host(HOUR_MS)
    host.sample_peers(0, 0)
    host.skew_ms = 0
    assert host.vote(2) == 0
    assert host.offsets.offset_ms(ReplicaId(1)) is None
    assert host.error_ms == 0


def test_a_correction_ends_at_half_the_limit_so_that_it_does_not_flicker() -> None:
    host = Host()
    assert host.sample_peers(5_001, 5_001) == 5_001
    assert host.sample_peers(4_999, 4_999) == 4_999
    assert host.sample_peers(2_500, 2_500) == 0
    assert host.sample_peers(4_999, 4_999) == 0


@pytest.mark.parametrize(
    ("skew_ms", "peer_skews", "error_ms"),
    [
        (HOUR_MS, (), HOUR_MS),  # alone, the node uses its own clock
        (HOUR_MS, (0,), 0),  # the other agrees with the saved correction
        (HOUR_MS, (100,), 100),
        (0, (0,), 0),  # the clock was repaired
        (0, (), 0),
        (HOUR_MS, (DAY_MS,), HOUR_MS),  # the other agrees with neither
        (HOUR_MS, (DAY_MS, DAY_MS), DAY_MS),  # a vote overrides the saved correction
        (HOUR_MS, (HOUR_MS, 0), HOUR_MS),
    ],
)
def test_after_a_restart_one_other_clock_decides_about_the_saved_correction(
    skew_ms: int, peer_skews: tuple[int, ...], error_ms: int
) -> None:
    host = Host(skew_ms, saved_correction_ms=-HOUR_MS)
    host.sample_peers(*peer_skews)
    assert host.error_ms == error_ms


def test_saved_correction_is_kept_until_a_peer_decides_and_then_persists_like_a_vote() -> None:
    host = Host(HOUR_MS, saved_correction_ms=-HOUR_MS)
    for peer_skews in ((), (DAY_MS,), ()):
        assert host.sample_peers(*peer_skews) == 0
        assert host.offsets.correction_to_save_ms == -HOUR_MS, "kept for another restart"
    assert host.sample_peers(0) == -HOUR_MS
    assert host.sample_peers() == -HOUR_MS


def test_a_saved_correction_that_was_dropped_does_not_come_back() -> None:
    host = Host(saved_correction_ms=-HOUR_MS)
    host.sample_peers(0)
    assert host.offsets.correction_to_save_ms == 0
    assert host.sample_peers(-HOUR_MS) == 0


def test_departed_node_does_not_vote() -> None:
    host = Host()
    host.sample_peers(DAY_MS, DAY_MS, 0)
    host.vote(1)
    assert host.offsets.offset_ms(ReplicaId(1)) == DAY_MS
    assert host.offsets.offset_ms(ReplicaId(2)) is None
    assert host.offsets.voter_count == 2


@pytest.mark.parametrize("skew_ms", [0, -HOUR_MS], ids=["confirmed", "corrected"])
def test_disagreement_makes_a_node_ask_each_missing_voter_once(skew_ms: int) -> None:
    host, live = Host(), [ReplicaId(number) for number in range(1, 5)]
    host.sample_peers(0, 0)
    assert host.offsets.take_missing_voters(live) == [], "without a disagreement, regular probes suffice"
    host.sample_peers(-HOUR_MS, skew_ms)
    assert host.offsets.take_missing_voters(live) == [3, 4]
    assert host.offsets.take_missing_voters(live) == []
    assert host.offsets.take_missing_voters(live[:3]) == []
    assert host.offsets.take_missing_voters(live) == [4], "a member that returns is asked again"


def test_node_asks_only_a_few_members_of_a_large_cluster() -> None:
    host, live = Host(), [ReplicaId(number) for number in range(1, 300)]
    host.sample_peers(-HOUR_MS, -HOUR_MS)
    assert len(host.offsets.take_missing_voters(live)) == VOTERS_SOUGHT - 3
    assert host.offsets.take_missing_voters(live) == []
