"""The lag estimate, compared with the true number of missing entries while a node catches up."""

from collections.abc import Callable, Iterable
from random import Random

import pytest

from kvgossip.config import Tuning
from kvgossip.model.ids import Key
from kvgossip.replica.bootstrap.phases import META_RESTORED
from kvgossip.replica.health.lag.meter import OVERDUE_MS, PEAK_MS, RowDeficit
from kvgossip.replica.health.lag.sources import SAMPLE_COUNT_MAX, HashCoverage
from kvgossip.replica.interface.status import Lag, LagReason
from kvgossip.store.interface import HASH_MAX
from tests.replica.health.sampled_pair import STEP_MS, Reading, SampledPair, lag_of, write
from tests.replica.manual_replica import WALL_MS, ManualReplica, roots, with_tuning
from tests.suites import cases, slow

SMALL_BATCHES = {"batch_rows_max": 64}
LONG_QUEUE = with_tuning(**SMALL_BATCHES)
SHORT_QUEUE = with_tuning(**SMALL_BATCHES, rumors_hot_max=10)


def converged(count: int, tuning: Tuning, *, wall_ms: int = WALL_MS, samples: bool = True) -> SampledPair:
    n1 = ManualReplica("n1", tuning=tuning)
    n2 = ManualReplica("n2", seeds=["n1"], tuning=tuning, wall_ms=wall_ms)
    pair = SampledPair(n1, n2, samples=samples)
    write(n1, range(count))
    pair.run(6_000)
    assert len(roots(pair.nodes)) == 1
    return pair


def partitioned(count: int, tuning: Tuning) -> SampledPair:
    pair = converged(count, tuning)
    pair.is_partitioned = True
    pair.run(15_000)
    return pair


def check_estimates(readings: list[Reading], *, error: float) -> None:
    """From a fifth of the way on, every estimate is within ``error`` of the initial number of entries."""
    total = readings[0].true_count
    middle = [reading for reading in readings if 0.1 * total <= reading.true_count <= 0.8 * total]
    assert len(middle) >= 4
    for reading in middle:
        assert reading.lag is not None
        assert reading.lag.missing_entries == pytest.approx(reading.true_count, abs=error * total)


def check_time_remaining(readings: list[Reading]) -> None:
    halfway = next(reading for reading in readings if reading.true_count <= readings[0].true_count / 2)
    assert halfway.lag is not None
    assert halfway.lag.remaining_ms == pytest.approx(readings[-1].at_ms + 500 - halfway.at_ms, rel=0.35)


@pytest.mark.slow
def test_a_bootstrap_reports_the_exact_number_and_the_rate_of_the_link() -> None:
    n1, n2 = ManualReplica("n1", tuning=LONG_QUEUE), ManualReplica("n2", seeds=["n1"], tuning=LONG_QUEUE)
    pair = SampledPair(n1, n2)
    pair.bytes_per_ms = 30
    n1.advance(STEP_MS)  # so that its member record says for five seconds that it is empty
    readings = pair.record_catch_up(n2, write(n1, range(3_000)))
    check_estimates(readings, error=0)
    check_time_remaining(readings)
    lag = readings[len(readings) // 2].lag
    assert lag is not None
    assert (lag.reason, lag.stalled_ms) == (LagReason.BOOTSTRAP, 0)
    assert lag.bytes_per_s == pytest.approx(30_000, rel=0.25)
    assert lag.entries_per_s == pytest.approx(3_000 / len(readings), rel=0.25)


@pytest.mark.slow
@cases("behind", [0, 1], ids=["fetching", "being-sent"], ci=1)
@pytest.mark.parametrize(
    ("changed", "error"),
    [slow(range(0, 6_000, 3), 0.2), (range(5_000, 7_000), 0.4)],
    ids=["overwritten", "half-new"],
)
def test_estimate_tracks_anti_entropy_after_a_partition(behind: int, changed: range, error: float) -> None:
    pair = partitioned(6_000, SHORT_QUEUE)
    keys = write(pair.nodes[1 - behind], changed)
    pair.run(5_000)
    assert lag_of(pair.nodes[behind]) is None, "it cannot know what happens beyond the partition"
    pair.heal(bytes_per_ms=30)
    readings = pair.record_catch_up(pair.nodes[behind], keys)
    check_estimates(readings, error=error)
    check_time_remaining(readings)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changed",
    [range(3_000), slow([*range(3_000)] * 2), slow(Random(1).choices(range(3_000), k=7_000))],
    ids=["once", "in-turn", "at-random"],
)
def test_estimate_tracks_missed_overwrites(changed: Iterable[int]) -> None:
    pair = partitioned(3_000, LONG_QUEUE)
    n1, n2 = pair.nodes
    keys = write(n1, changed)
    pair.run(5_000)
    before = n2.replica.status().counters["entries_by_exchange"]
    pair.heal(bytes_per_ms=55)
    check_estimates(pair.record_catch_up(n2, keys), error=0.25)
    assert n2.replica.status().counters["entries_by_exchange"] - before == len(set(keys))


@pytest.mark.slow
def test_estimate_tracks_a_restored_node() -> None:
    pair = converged(3_000, SHORT_QUEUE)
    n1, n2 = pair.nodes
    backup = n2.store.reopen()
    backup._meta[META_RESTORED] = b"\x01"
    keys = write(n1, range(2_000))
    n1.sends = []  # the other node is down
    restored = ManualReplica("n2", store=backup, tuning=SHORT_QUEUE, start=2, wall_ms=WALL_MS + n1.ms)
    lag = lag_of(restored)
    assert lag is not None
    assert (lag.reason, lag.missing_entries, lag.remaining_ms) == (LagReason.RESTORE, None, None)
    pair = SampledPair(n1, restored)
    pair.heal(bytes_per_ms=30)
    check_estimates(pair.record_catch_up(restored, keys), error=0.2)


@pytest.mark.slow
def test_large_values_on_a_narrow_link_progress_by_bytes() -> None:
    pair = converged(1, Tuning())
    n1, n2 = pair.nodes
    pair.bytes_per_ms = 125
    readings = pair.record_catch_up(n2, write(n1, range(1, 11), b"x" * 400_000))
    assert all(reading.lag for reading in readings[5:]), "the report lasts from one value to the next"
    for reading in readings[12:-2]:
        assert reading.lag is not None
        assert reading.lag.missing_entries == pytest.approx(reading.true_count, abs=1)
        assert reading.lag.bytes_per_s == pytest.approx(125_000, rel=0.2)
        assert reading.lag.remaining_ms == pytest.approx(readings[-1].at_ms + 500 - reading.at_ms, abs=3_000)


@pytest.mark.slow
def test_a_burst_of_overwrites_on_a_narrow_link_shows_as_lag_of_unknown_size() -> None:
    pair = converged(2_000, with_tuning(batch_rows_max=32, exchange_interval_ms=600_000))
    pair.bytes_per_ms = 20
    readings = pair.record_catch_up(pair.nodes[1], write(pair.nodes[0], range(2_000)))
    assert len(readings) > 10
    for reading in readings[6:]:
        assert reading.lag is not None
        assert reading.lag.missing_entries is None
        assert reading.lag.entries_per_s > 0


@pytest.mark.slow
def test_an_interrupted_repair_is_stalled_and_then_resumes() -> None:
    pair = partitioned(3_000, SHORT_QUEUE)
    n1, n2 = pair.nodes
    keys = write(n1, range(3_000))
    pair.run(5_000)
    pair.heal(bytes_per_ms=30)
    pair.run(5_000)
    pair.is_partitioned = True
    pair.run(40_000)
    lag = lag_of(n2)
    assert lag is not None
    assert (lag.entries_per_s, lag.bytes_per_s, lag.remaining_ms) == (0, 0, None)
    assert lag.stalled_ms == pytest.approx(40_000, abs=2_000)
    pair.heal(bytes_per_ms=30)
    readings = pair.record_catch_up(n2, keys)
    check_estimates(readings, error=0.25)
    assert readings[4].lag is not None
    assert readings[4].lag.stalled_ms == 0


def keep_writing(pair: SampledPair, ms: int, after_step: Callable[[], None] = lambda: None) -> None:
    rng = Random(2)
    for _ in range(ms // STEP_MS):
        for node in pair.nodes:
            write(node, [rng.randrange(5_000) for _ in range(3)])
        if rng.random() < 0.02:
            write(pair.nodes[0], [rng.randrange(5_000)], b"x" * 100_000)
        pair.step()
        after_step()


@pytest.mark.slow
@pytest.mark.parametrize("skew_ms", [slow(0), 4_500])
def test_ordinary_write_load_never_shows_as_lag(skew_ms: int) -> None:
    pair = converged(100, with_tuning(exchange_interval_ms=1_000), wall_ms=WALL_MS + skew_ms)

    def check() -> None:
        assert [lag_of(node) for node in pair.nodes] == [None, None]

    keep_writing(pair, 12_000, check)
    assert len(roots(pair.nodes)) == 2, "writes are in flight"


@pytest.mark.slow
def test_measuring_the_lag_changes_nothing_that_is_sent() -> None:
    def frames(*, samples: bool) -> list[bytes]:
        pair = converged(100, SHORT_QUEUE, samples=samples)
        pair.is_partitioned = True
        write(pair.nodes[0], range(500))
        pair.run(5_000)
        pair.heal(bytes_per_ms=30)
        lags: list[Lag | None] = []
        keep_writing(pair, 7_000, lambda: lags.append(lag_of(pair.nodes[1]) if samples else None))
        assert any(lags) == samples
        return pair.frames

    assert frames(samples=True) == frames(samples=False)


def test_a_peer_that_collects_its_garbage_later_causes_no_deficit() -> None:
    deficit = RowDeficit()
    deficit.sample(announced=1_000, local_count=1_000, now_ms=0)
    deficit.sample(announced=1_000, local_count=400, now_ms=60_000)
    assert not deficit.is_overdue(local_count=400, now_ms=60_000 + OVERDUE_MS)
    deficit.sample(announced=1_000, local_count=400, now_ms=PEAK_MS + 1)
    assert deficit.is_overdue(local_count=400, now_ms=PEAK_MS + 1)


@pytest.mark.slow
def test_the_hash_sample_is_bounded_and_scales_to_many_entries() -> None:
    rng = Random(3)
    hashes = sorted(rng.randrange(HASH_MAX) for _ in range(100_000))
    coverage = HashCoverage(lambda key: hashes[int(key)])
    assert coverage.estimate_missing() is None
    for done in range(0, 100_000, 20_000):
        coverage.add((Key(b"%d" % index), rng.getrandbits(128)) for index in range(done, done + 20_000))
        assert coverage.estimate_missing() == pytest.approx(80_000 - done, rel=0.1)
        assert len(coverage._digests) <= SAMPLE_COUNT_MAX
