"""A result says if no peer had to forward a write."""

from dataclasses import replace

import pytest

from kvgossip.cli.lab.reporting.report import forwarding_note
from kvgossip.config import Mechanism, Tuning
from kvgossip.lab.partition.result import BenchmarkResult
from kvgossip.runtime.settings import reported_tuning
from tests.lab.partition.results import outcome, sweep


def result_of(node_count: int, tuning: Tuning, zone_count: int = 1) -> BenchmarkResult:
    heal = replace(
        outcome(node_count),
        tunings=[reported_tuning(tuning)] * node_count,
        releases=["0.15.0"] * node_count,
        zones=[f"z{node % zone_count}" for node in range(node_count)],
    )
    return replace(sweep({"nodes": str(node_count)})[0], outcomes=[heal] * 3)


@pytest.mark.parametrize(
    ("node_count", "tuning", "zone_count", "has_note"),
    [
        (5, Tuning(), 1, True),
        (6, Tuning(), 1, False),
        (5, Tuning(), 2, False),
        (3, Tuning(fanout=2), 1, True),
        (4, Tuning(fanout=2), 1, False),
        (9, Tuning(own_fanout=8), 1, True),
        (5, Tuning(own_fanout=2), 1, True),
        (3, Tuning(mechanism=Mechanism.ANTI_ENTROPY), 1, False),
    ],
)
def test_a_note_says_when_the_writer_reaches_all(
    node_count: int, tuning: Tuning, zone_count: int, has_note: bool
) -> None:
    note = forwarding_note([result_of(node_count, tuning, zone_count)])
    assert "this cluster" in note if has_note else not note


def test_a_sweep_names_the_points_at_which_the_writer_reaches_all() -> None:
    note = forwarding_note([result_of(count, Tuning()) for count in (3, 5, 9)])
    assert "with nodes=3 or nodes=5," in note


def test_the_note_omits_parameters_that_make_no_difference() -> None:
    results = [
        replace(result_of(count, Tuning()), varied={"nodes": str(count), "loss": loss})
        for count in (3, 9)
        for loss in ("0%", "1%")
    ]
    assert "with nodes=3," in forwarding_note(results)
