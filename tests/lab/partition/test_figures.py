"""The figures of a benchmark, on constructed runs whose true values are known."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from random import Random

import pytest

from kvgossip.cli.lab.reporting.report import describe_setup, report_lines, sweep_lines
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.measurements import ExperimentPlan, HealSample, RunMeasurements, has_crossed
from kvgossip.lab.partition.metrics import (
    METRICS,
    WAITS,
)
from kvgossip.lab.partition.result import BenchmarkResult, figures_of
from kvgossip.lab.partition.sides import Sides
from kvgossip.lab.partition.workload import PlannedWrite, Workload, json_record
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.ids import ReplicaId

TUNING = {"mechanism": "rumors", "fanout": 3, "own_fanout": 32, "exchange_interval_ms": 10_000}
COUNTS = {"entries": 8, "superseded": 3, "duplicates": 4, "bytes": 900}


def run_of(samples: list[HealSample]) -> RunMeasurements:
    """Two nodes write keys 0 and 1, and three others then write keys 1 and 2."""
    workload = Workload("bench/", 3, Random(0), json_record)
    for number, (side, index) in enumerate([(0, 0), (0, 1), (1, 1), (1, 2)], start=1):
        write = PlannedWrite(side, workload.name_at(index), b"value%d" % side)
        workload.record(write, Dot(ReplicaId(side + 1), number), Timestamp(number))
    run = RunMeasurements(
        workload,
        Sides(([0, 1], [2, 3, 4])),
        list("abcde"),
        [None] * 5,
        [TUNING] * 5,
        ["0.11.0"] * 5,
        converged_s=samples[-1].at_s,
        missing=[(0, 1), (samples[-1].at_s, 0)],
        samples=samples,
    )
    run.find_lacked_writes()
    return run


def result_of(counts: Mapping[str, int], shape: LinkShape | None = None, **varied: str) -> BenchmarkResult:
    received = Counter({("rumors", unit): count for unit, count in counts.items()})
    run = run_of([HealSample(0, Counter()), HealSample(1, received, True)])
    return BenchmarkResult(ExperimentPlan(3, 3, 1.0), shape, True, [run], [figures_of(run)], varied)


@pytest.mark.parametrize(
    ("connected", "new", "superseded", "phases"),
    [
        ("0011111", "0000059", "0000000", (1, 3, 2)),
        ("0011111", "0000059", "0001111", (1, 1, 4)),
        ("0001111", "0009999", "0000000", (2, 0, 4)),
        ("0001111", "0122259", "0000000", (2, 2, 2)),
        ("0000000", "0000009", "0000000", (5, 0, 1)),
        ("01", "09", "00", (0, 0, 1)),
    ],
    ids=["wait", "loser first", "no wait", "other clients", "no direct contact", "one interval"],
)
def test_the_phases_of_a_heal(connected: str, new: str, superseded: str, phases: tuple[int, ...]) -> None:
    """Each string has one digit per second."""
    samples = [
        HealSample(at_s, Counter({("rumors", "entries"): int(n), ("rumors", "superseded"): int(s)}), c == "1")
        for at_s, (c, n, s) in enumerate(zip(connected, new, superseded, strict=True))
    ]
    figures = figures_of(run_of(samples))
    assert (figures["reconnect_s"], figures["gossip_wait_s"], figures["transfer_s"]) == phases
    assert sum(phases) == figures["converged_s"]


@pytest.mark.parametrize(("ms_ago", "expected"), [(None, False), (2_500, False), (1_500, True)])
def test_only_a_frame_from_the_other_side_since_the_heal_reconnects(
    ms_ago: int | None, expected: bool
) -> None:
    heard_ms_ago = [{0: 0, 1: 5, 2: 9_000}, {0: 5, 1: 0, 2: 9_000}, {0: 9_000, 1: ms_ago, 2: 0}]
    assert has_crossed(heard_ms_ago, Sides(([0, 1], [2])), at_s=2.0) is expected


def test_a_write_that_lost_is_not_missing() -> None:
    (figures,) = result_of(COUNTS).runs
    assert figures["missing_entries"] == 2 * 2 + 3 * 1
    assert (figures["rumors_superseded"], figures["superseded"], figures["duplicates"]) == (3, 3, 4)
    assert figures["duplicates_per_missing_entry"] == round(4 / 7, 4)


def test_a_write_that_lost_is_reported_even_if_it_was_never_delivered() -> None:
    result = result_of(COUNTS | {"superseded": 0}, nodes="5")
    assert "Writes that lost a conflict 1 " in " ".join(
        " ".join(report_lines(result, None, is_ascii=True)).split()
    )
    assert "DUPLICATES PER MISSING WRITE 5 1 7 " in " ".join(" ".join(sweep_lines([result], None)).split())


def test_a_sweep_of_the_loss_names_its_round_trip_and_its_source() -> None:
    results = [result_of(COUNTS, LinkShape(0.15, loss=n / 100), loss=f"{n}%") for n in (0, 10)]
    setup = describe_setup(results)
    assert all(part in setup for part in ("emulated link", "5 local nodes", "3 keys", "150 ms RTT", "10 s"))
    assert results[0].document()["source"] == "measured"
    simulated = replace(results[0], is_simulated=True)
    assert describe_setup([simulated]).startswith("Simulated: 5 nodes")
    assert simulated.document()["source"] == "simulated"


@pytest.mark.parametrize(
    ("tunings", "phrase"),
    [
        ([TUNING | {"mechanism": "rumors", "own_fanout": 3}] * 5, "gossip with fan-out 3,"),
        ([TUNING | {"mechanism": "rumors"}] * 5, "gossip with fan-out 3 (32 for a node's own writes),"),
        ([TUNING | {"mechanism": "anti-entropy"}] * 5, "anti-entropy alone,"),
        ([TUNING | {"mechanism": "anti-entropy"}, *[TUNING] * 4], "different mechanisms,"),
        ([None, *[TUNING] * 4], "an unknown mechanism,"),
    ],
)
def test_the_mechanism_is_named_in_plain_words(tunings, phrase):
    result = result_of(COUNTS)
    result.outcomes[0].tunings = tunings
    assert describe_setup([result]).startswith(f"Measured: 5 local nodes using {phrase}")


@pytest.mark.parametrize("plays_part", [False, True])
def test_zones_and_compression_are_mentioned_only_if_they_play_a_part(plays_part: bool) -> None:
    result = result_of(COUNTS)
    if plays_part:
        result.outcomes[0].zones, result.outcomes[0].saved_bytes = list("aabbb"), 100
    swept = replace(result, varied={"keys": "3"})
    for lines in (report_lines(result, None, is_ascii=True), sweep_lines([swept], None)):
        text = " ".join(lines)
        assert ("zone" in text, "compress" in text) == (plays_part, plays_part)


@pytest.mark.parametrize("interval", ["1s", "1." + "0" * 40 + "s"])
def test_a_sweep_fits_100_columns_of_a_terminal(interval: str) -> None:
    counts = {unit: count * 10**7 for unit, count in COUNTS.items()}
    results = [
        result_of(counts, LinkShape(0.15), **{"anti-entropy-interval": interval, "mechanism": mechanism})
        for mechanism in ("rumors", "anti-entropy")
    ]
    lines = list(sweep_lines(results, 80))
    assert max(map(len, lines)) <= 100
    assert any("30,000,000" in line for line in lines)


@pytest.mark.parametrize(
    ("mechanisms", "name", "title"),
    [
        ("rumors", "gossip_wait_s", "waiting for the first write"),
        ("anti-entropy rumors", "search_s", "waiting for anti-entropy"),
    ],
)
def test_the_second_phase_is_named_for_what_ended_it(mechanisms: str, name: str, title: str) -> None:
    received = Counter({(each, "entries"): 5 for each in mechanisms.split()})
    run = run_of([HealSample(0, Counter()), HealSample(2, Counter(), True), HealSample(3, received, True)])
    result = replace(result_of(COUNTS), outcomes=[run], runs=[figures_of(run)])
    assert {each: result.runs[0][each] for each in WAITS} == dict.fromkeys(WAITS, 0) | {name: 2}
    text = " ".join(" ".join(report_lines(result, None, is_ascii=True)).split())
    assert f"3.00 s reconnecting 0.000 s {title} 2.00 s transferring the missing writes 1.00 s" in text


@pytest.mark.parametrize(("count", "is_shown"), [(50, False), (200, True)])
def test_a_p99_is_shown_only_with_enough_samples(count: int, is_shown: bool) -> None:
    result = result_of(COUNTS, nodes="5")
    result.runs[0].update(replication_writes=count, replication_p50_ms=1.5, replication_p99_ms=7.5)
    for lines in (report_lines(result, None, is_ascii=True), sweep_lines([result], None)):
        text = " ".join(lines)
        assert ("1.5 ms" in text, "7.5 ms" in text) == (True, is_shown)
    assert result.csv_rows()[0]["replication_p99_ms"] == (7.5 if is_shown else None)
    assert result.medians()["replication_p99_ms"] == 7.5


@pytest.mark.parametrize("is_idle", [True, False])
def test_time_without_progress_is_pointed_out(is_idle: bool) -> None:
    entries = (0, 0, 0, 1, 1, 1, 1, 5) if is_idle else (0, 0, 0, 1, 2, 3, 4, 5)
    run = run_of(
        [
            HealSample(
                at_s, Counter({("anti-entropy", "entries"): count}), at_s > 0, (), count if is_idle else at_s
            )
            for at_s, count in enumerate(entries)
        ]
    )
    result = replace(result_of(COUNTS), outcomes=[run], runs=[figures_of(run)])
    text = " ".join(report_lines(result, None, is_ascii=True))
    assert ("message for 2.00 s" in text) == is_idle
    assert ("arrived for 3.00 s" in text) == is_idle


@pytest.mark.parametrize("name", [name for name in METRICS if name.startswith("duplicates_per")])
@pytest.mark.parametrize("rate", [0, 0.0002, 0.007, 0.03, 0.25, 12.5])
def test_a_small_rate_is_not_rounded_away(name: str, rate: float) -> None:
    assert float(METRICS[name].show(rate)) == rate
