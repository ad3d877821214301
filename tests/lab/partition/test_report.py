"""The report of a benchmark: its rows, its notes, and how it detects and flags a saturated host."""

import json
import os
from collections import Counter
from dataclasses import replace
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from kvgossip.cli.lab.reporting.report import chart_lines, markdown_lines, report_lines, sweep_lines
from kvgossip.cli.main import main
from kvgossip.lab.partition.link import LinkShape
from kvgossip.lab.partition.load import HostLoad, HostLoadMeter
from kvgossip.lab.partition.measurements import ExperimentPlan, HealSample, RunMeasurements
from kvgossip.lab.partition.result import BenchmarkResult
from kvgossip.lab.partition.sides import Sides
from kvgossip.lab.partition.workload import Workload, json_record
from kvgossip.terminal.exit_code import ExitCode
from tests.cli.commands import Captured
from tests.lab.partition.nodes import RunningCluster
from tests.lab.partition.results import outcome
from tests.lab.partition.results import sweep as constructed_sweep

QUIET, BUSY = HostLoad(2, 1.0, 0.1), HostLoad(2, 20.0, 0.8)


def report(shape: LinkShape | None, *loads: HostLoad) -> str:
    workload = Workload("bench/", 1, Random(0), json_record)
    outcomes = [
        RunMeasurements(
            workload,
            Sides(([0], [1])),
            ["n1", "n2"],
            missing=[(0, 1), (1, 0)],
            samples=[HealSample(0, Counter())],
            host_load=load,
        )
        for load in loads
    ]
    figures = {
        "partition_s": 1.0,
        "differing_bytes": 1e3,
        "link_bytes": 2e3,
        "lacked_bytes": 3e3,
        "sent_bytes": 4e3,
    }
    result = BenchmarkResult(ExperimentPlan(1, 1, 1.0), shape, True, outcomes, [figures] * len(loads))
    return " ".join(report_lines(result, None, is_ascii=True))


@pytest.mark.parametrize(
    ("load", "is_saturated"),
    [
        (HostLoad(2, 4.0, 0.4), False),
        (HostLoad(2, 8.0, None), True),
        (HostLoad(64, 8.0, 0.0), False),
        (HostLoad(64, 1.0, 0.7), True),
        (HostLoad(2, None, None), False),
    ],
)
def test_either_figure_shows_saturation(load: HostLoad, is_saturated: bool) -> None:
    assert load.is_saturated is is_saturated


def test_only_waits_during_the_interval_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def set_waits(*waits_s: int) -> None:
        for pid, wait_s in zip((os.getpid(), 0), waits_s, strict=True):
            (tmp_path / str(pid)).mkdir(exist_ok=True)
            (tmp_path / str(pid) / "schedstat").write_text(f"5 {wait_s * 10**9} 7\n")

    monkeypatch.setattr("kvgossip.lab.partition.load.PROC", tmp_path)
    assert HostLoadMeter([0]).read().cpu_wait_share is None, "as on macOS"
    monkeypatch.setattr(
        "kvgossip.lab.partition.load.time", SimpleNamespace(monotonic=iter([100.0, 110.0]).__next__)
    )
    set_waits(50, 60)
    meter = HostLoadMeter([0])
    set_waits(52, 66)
    assert meter.read().cpu_wait_share == pytest.approx(0.4)


def test_a_real_link_is_called_slower_only_on_a_quiet_host() -> None:
    quiet, busy = report(LinkShape(0.15), QUIET), report(LinkShape(0.15), QUIET, BUSY, QUIET)
    assert "slower" in quiet
    assert "saturated" not in quiet
    assert "saturated in 1 of 3 runs (load average 20.0 on 2 cores, 80% of the heal" in busy
    assert "packet loss" in busy
    assert "slower" not in busy


def test_the_report_states_the_loss_model() -> None:
    text = report(LinkShape(0.15, loss=0.005), QUIET)
    for part in ("150 ms RTT", "0.5% loss", "round trip later", "retransmission timeouts", "with CUBIC"):
        assert part in text


@pytest.mark.parametrize(("shape", "sizes"), [(LinkShape(0.15), [1, 2]), (None, [3, 4])])
def test_the_table_has_two_comparable_byte_rows(shape: LinkShape | None, sizes: list[int]) -> None:
    assert [size for size in range(5) if f"{size} kB" in report(shape, QUIET)] == sizes


def sweep(scale: int, width: int | None = 80, **varied: str) -> list[str]:
    """The report of a sweep of the mechanism, with single spaces. Each point has three runs."""
    units = {"entries": 10, "duplicates": 2, "bytes": 300}
    received = Counter({(name, unit): 0 for name in ("rumors", "anti-entropy") for unit in units})
    runs = [
        {"partition_s": 1.0, "converged_s": 1.0}
        | {f"anti_entropy_{unit}": n * scale * count for unit, count in units.items()}
        for n in (1, 2, 3)
    ]
    results = []
    for mechanism in ("rumors", "anti-entropy"):
        tuning = {"mechanism": mechanism, "fanout": 3, "own_fanout": 3, "exchange_interval_ms": 1_000}
        workload = Workload("bench/", 1, Random(0), json_record)
        run = RunMeasurements(
            workload,
            Sides(([0], [1])),
            ["n1", "n2"],
            [None] * 2,
            [tuning] * 2,
            samples=[HealSample(0, received)],
        )
        values = {"mechanism": mechanism, **varied}
        results.append(BenchmarkResult(ExperimentPlan(1, 1, 1.0), None, True, [run] * 3, runs, values))
    lines = list(sweep_lines(results, width))
    assert width is None or max(map(len, lines)) <= max(width, 100)
    return [" ".join(line.split()) for line in lines]


def test_a_sweep_says_what_each_mechanism_delivered_and_with_which_tuning() -> None:
    lines = sweep(1)
    assert "MECHANISM HEALED BY NEW WRITES DUPLICATES" in lines
    assert "rumors anti-entropy (Merkle tree) 20 (10-30) 4 (2-6)" in lines
    assert "2 local nodes using gossip with fan-out 3 or anti-entropy alone" in lines[0]


def test_the_phases_of_a_short_heal_add_up_as_printed() -> None:
    phases = {"converged_s": 0.02, "reconnect_s": 0.005, "search_s": 0.005, "transfer_s": 0.01}
    plan, runs = ExperimentPlan(1, 1, 1.0), [{"partition_s": 1.0} | phases]
    lines = sweep_lines([BenchmarkResult(plan, None, True, [outcome()], runs, {"nodes": "2"})], None)
    assert "2 0.020 s 0.005 s 0.005 s 0.010 s" in [" ".join(line.split()) for line in lines]


@pytest.mark.parametrize(
    ("width", "last_range"), [(80, ""), (200, " (2,000-6,000)"), (None, " (2,000-6,000)")]
)
def test_only_a_table_that_exceeds_a_terminal_omits_its_ranges(width: int | None, last_range: str) -> None:
    lines = sweep(1_000, width, **{"anti-entropy-interval": "1s"})
    assert f"rumors 1s anti-entropy (Merkle tree) 20,000 (10,000-30,000) 4,000{last_range}" in lines


def test_redirected_output_is_never_folded() -> None:
    lines = sweep(1, None, nodes="2" * 100)
    assert f"rumors {'2' * 100} anti-entropy (Merkle tree) 20 (10-30) 4 (2-6)" in lines
    assert lines[0].startswith("Measured: ")
    assert lines[0].endswith("median and range of 3 runs")


def test_markdown_is_one_table_of_medians_and_ranges() -> None:
    points = constructed_sweep({"nodes": "2,4", "rtt": "9ms"})
    assert markdown_lines(
        [replace(each, runs=[run | {"lost_writes": 7} for run in each.runs]) for each in points]
    ) == [
        "| Nodes | Round-trip time | Time to converge | Traffic between nodes | Lost a conflict |",
        "| --- | --- | --: | --: | --: |",
        "| 2 | 9ms | 0.60 s (0.54-0.78) | 30 kB (27-39) | 7 |",
        "| 4 | 9ms | 1.20 s (1.08-1.56) | 60 kB (54-78) | 7 |",
    ]
    assert markdown_lines(constructed_sweep({}), ["transfer_s", "link_bytes"])[2:] == [
        "| 0.30 s (0.27-0.39) | - |"
    ]


@pytest.mark.slow
def test_the_json_and_the_plot_record_saturation(
    cluster: RunningCluster,
    capsys: Captured,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    monkeypatch.setattr(os, "getloadavg", lambda: (9_999.0, 0.0, 0.0))
    assert main(cluster.argv("-o", "json", "--plot", str(tmp_path / "heal.svg"))) == ExitCode.OK
    out, err = capsys.readouterr()
    result, plot = json.loads(out), (tmp_path / "heal.svg").read_text()
    (run,) = result["runs"]
    assert (result["is_host_saturated"], run["is_host_saturated"], run["load_average"]) == (True, True, 9_999)
    assert "host was saturated" in err
    assert "host was saturated" in plot
    assert f"{len(run['delivered']['rumors'])} samples" in plot


POINTS = [(0.0, 1.0), (1.0, 0.5), (2.0, 0.001), (4.0, 0.0)]


def test_the_area_follows_the_share_and_a_small_remainder_stays_visible() -> None:
    assert chart_lines(POINTS, 27) == [
        "100% ┤█████",
        "     │█████",
        "     │█████",
        "     │█████",
        " 50% ┤██████████",
        "     │██████████",
        "     │██████████",
        "     │██████████▁▁▁▁▁▁▁▁▁▁",
        "  0% └▴────▴────▴────────▴",
        "      0       2.00  4.00 s",
        "      ▴ 4 samples",
    ]


@pytest.mark.parametrize("width", [40, 80])
def test_it_fits_a_terminal_without_unicode(width: int) -> None:
    assert all(line.isascii() and len(line) < width for line in chart_lines(POINTS, width, is_ascii=True))
