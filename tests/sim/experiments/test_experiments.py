"""Experiments at small scale: rounds as in the literature, and a simplified model that agrees with replicas.

Runs vary by chance, so each claim has a tolerance. Seeds are fixed, and a failure names its setting.
"""

import shutil
from collections.abc import Iterable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import replace
from functools import cache, partial
from itertools import pairwise
from math import exp
from pathlib import Path
from statistics import fmean, stdev

import pytest

from kvgossip.config import RumorDirection, Tuning
from kvgossip.lab.sim.epidemic import Epidemic, PeerAddresses, in_cycles
from kvgossip.lab.sim.experiments import full_replicas, spread
from kvgossip.lab.sim.experiments.markdown import result_table
from kvgossip.lab.sim.experiments.result import ResultRow, Sample, summarize
from kvgossip.lab.sim.experiments.sweep import Measurement, Run, Task, make_row, sweep
from kvgossip.model.ids import Address
from tests.sim.experiments.commands import main
from tests.simulation.experiments import demers, failure_detection, loss
from tests.simulation.experiments.files import from_json
from tests.simulation.experiments.paper_epidemic import PAPER, PaperEpidemic
from tests.suites import cases

pytestmark = pytest.mark.slow

DEFAULT_RUMOR_K = Tuning().rumor_k


@cache
def endless(nodes: int) -> ResultRow:
    """A run at fan-out 2 in which no node loses interest."""
    seeds = range(3 if nodes > 100 else 20)
    return next(sweep(spread.run, [Task(setting(nodes, 2, spread.NEVER), seeds)]))


def setting(nodes: int, fanout: int, interest: int | str) -> dict[str, int | float | str]:
    return {"fanout": fanout, spread.INTEREST: interest, "nodes": nodes}


@cases(("nodes", "rounds"), [(10, 4), (100, 7), (1_000, 10)], ci=2)
def test_rounds_at_fan_out_2_match_the_literature(nodes: int, rounds: int) -> None:
    t_last = endless(nodes).figures["t_last"]
    assert t_last.mean == pytest.approx(rounds, abs=1.0)


def test_rounds_grow_logarithmically_with_cluster_size() -> None:
    last = [endless(nodes).figures["t_last"].mean for nodes in (10, 100, 1_000)]
    assert [later - earlier for earlier, later in pairwise(last)] == pytest.approx([3.25, 3.25], abs=1.0)


def test_informed_fraction_depends_only_on_the_updates_sent() -> None:
    """N(1 - e^(-m/N)) for m updates to random nodes."""
    run = Epidemic(1_000, in_cycles(Tuning(fanout=2, rumor_k=5)), 3).run()
    for reached, sent in zip(run.reached, run.sent, strict=True):
        assert reached / 1_000 == pytest.approx(1 - exp(-sent / 1_000), abs=0.03)


def test_pull_matches_table_3() -> None:
    tuning = replace(PAPER, rumor_direction=RumorDirection.PULL)
    runs = [PaperEpidemic(1_000, tuning, seed).run() for seed in range(4)]
    published = demers.published({"table": 3, "k": 1})
    for name, value in published.items():
        assert published[name].agrees(summarize([getattr(run, name) for run in runs])), (name, value)


def test_the_pulls_of_one_cycle_count_once() -> None:
    """Without the footnote of Table 3 each useless pull would count, and fewer would be answered."""
    tuning = replace(PAPER, rumor_direction=RumorDirection.PULL)
    for seed in range(3):
        by_footnote = PaperEpidemic(300, tuning, seed).run()
        each_counts = Epidemic(300, tuning, seed).run()
        assert by_footnote.traffic > 1.1 * each_counts.traffic


def test_full_replicas_match_the_simplified_model() -> None:
    """The two must agree within three standard errors."""
    task = Task(setting(30, 2, DEFAULT_RUMOR_K), range(30))
    full, simplified = (
        full_replicas.run_task(task),
        next(sweep(spread.run, [replace(task, seeds=range(200))])),
    )
    for name in ("residue", "traffic", "t_avg", "t_last", "bytes a node"):
        first, second = full.figures[name], simplified.figures[name]
        allowed = 3 * (first.error**2 + second.error**2) ** 0.5 + 0.02 * second.mean
        assert abs(first.mean - second.mean) <= allowed, (name, first, second)


def test_run_is_deterministic_across_processes() -> None:
    task = Task(setting(50, 2, DEFAULT_RUMOR_K), range(4))
    with ProcessPoolExecutor(2) as pool:
        first, second = next(sweep(spread.run, [task])), next(sweep(spread.run, [task], pool))
    assert first.curves == second.curves
    assert first.figures["t_avg"] == second.figures["t_avg"]


def test_peer_addresses_exclude_the_local_node() -> None:
    addresses = [Address(f"n{number}:1") for number in range(5)]
    index = {address: number for number, address in enumerate(addresses)}
    for me in range(5):
        others = PeerAddresses(addresses, index, me)
        assert list(others) == [a for a in addresses if a != addresses[me]]
        assert len(others) == 4
        assert addresses[me] not in others
        assert all(address in others for address in others)


def test_sample_has_mean_standard_error_and_90_percent_range() -> None:
    values = [float(value) for value in range(101)]
    assert summarize(values) == Sample(50, stdev(values) / 101**0.5, 5, 95)
    assert fmean(values) == 50


def test_tolerance_of_a_published_value_follows_its_digits() -> None:
    figure = demers.published({"table": 3, "k": 2})["residue"]
    assert figure.rounding == pytest.approx(0.05e-4)
    assert figure.agrees(Sample(5.8e-4 * 1.09, 0, 0, 0))
    assert not figure.agrees(Sample(5.8e-4 * 1.11, 0, 0, 0))
    assert figure.agrees(Sample(5.8e-4 * 1.2, 0.5e-4, 0, 0))
    assert demers.published({"table": 3, "k": 4}) == {}


def test_runs_continue_until_the_residue_is_precise(monkeypatch: pytest.MonkeyPatch) -> None:
    misses = iter([0.0, 2.0] * 400)
    monkeypatch.setattr(demers, "run", lambda setting, seed: Measurement({"residue": next(misses)}))
    assert demers.run_until_precise({"table": 1, "k": 1}, 60).seed_count == 420
    assert demers.run_until_precise({"table": 3, "k": 5}, 60).seed_count == demers.RUNS_UNPUBLISHED
    assert demers.run_until_precise({"table": 1, "k": 1}, 0).seed_count == demers.RUNS


def test_a_result_is_written_as_json_and_drawn(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    command = ["spread", "--nodes", "10,30", "--fanout", "2", "--seeds", "3", "--out", str(tmp_path)]
    assert main(command) == 0
    assert "| 2 | never | 30 | 3 |" in capsys.readouterr().out
    result = from_json((tmp_path / "spread-fanout-2.json").read_text())
    assert result.command == "kvgossip sim spread --nodes 10,30 --fanout 2"
    assert [row.setting["nodes"] for row in result.rows] == [10, 30, 10, 30]
    assert result.rows[0].seed_count == 3
    assert (tmp_path / "spread-fanout-2.png").read_bytes().startswith(b"\x89PNG")


@pytest.fixture(scope="module")
def default_spread(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with one result at the default fan-out."""
    directory = tmp_path_factory.mktemp("results")
    assert main(["spread", "--nodes", "10", "--seeds", "2", "--out", str(directory)]) == 0
    return directory


@pytest.mark.parametrize(
    "options",
    [
        ("--nodes", "10,30", "--seeds", "2"),
        ("--nodes", "10", "--seeds", "1", "--fanout", "3"),
        ("--nodes", "10", "--seeds", "1", "--fanout", "4"),
        ("--nodes", "10", "--seeds", "2", "--whole"),
    ],
)
def test_report_includes_every_spread_result(
    tmp_path: Path, default_spread: Path, options: tuple[str, ...]
) -> None:
    """Its sections are about certain sizes. Other results are shown as they are."""
    directory, page = str(tmp_path / "results"), tmp_path / "new" / "page.md"
    shutil.copytree(default_spread, directory)
    assert main(["spread", *options, "--out", directory]) == 0
    assert main(["report", "--from", directory, "--out", str(page)]) == 0
    text = page.read_text()
    for result in (tmp_path / "results").glob("*.json"):
        assert f"![{result.stem}](../results/{result.stem}.png)" in text
        assert result_table(from_json(result.read_text())) in text


def test_invalid_result_file_is_named_in_the_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "package.json").write_text('{"name": "x"}')
    assert main(["report", "--from", str(tmp_path), "--out", str(tmp_path / "page.md")]) == 1
    assert "package.json: " in capsys.readouterr().err


@pytest.mark.parametrize(
    "words",
    [
        *(f"{name} --nodes 4,1" for name in ("spread", "partition", "loss", "detect")),
        "crossings --seeds -1",
        "spread --fanout -1",
        "demers --tables 4",
        "members one_way --nodes 2",
        "members traffic --seconds 0",
        "partition --nodes 4 --fanout 4",
        "partition --keys 5 --differences 6",
        "partition --differences 10%",
        "partition --keys 5 --differences 1%",
        "partition --keys 5 --differences 101%",
    ],
)
def test_impossible_size_is_a_usage_error(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(words.split())
    assert words.split()[-2] in capsys.readouterr().err


def test_partition_takes_a_share_of_the_keys(tmp_path: Path) -> None:
    flags = "--nodes 2 --seeds 1 --keys 20 --differences 25% --duration 1s"
    assert main(["partition", *flags.split(), "--out", str(tmp_path)]) == 0
    assert "--keys 20 --differences 5 " in from_json((tmp_path / "partition.json").read_text()).command


def test_demers_runs_the_chosen_tables_and_seeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demers, "run", partial(demers.run, nodes=20))
    assert main(["demers", "--tables", "2", "--seeds", "2", "--out", str(tmp_path)]) == 0
    rows = from_json((tmp_path / "demers.json").read_text()).rows
    assert [(row.setting["table"], row.seed_count) for row in rows] == [(2, 2)] * 5


def test_write_reaches_all_nodes_at_50_percent_loss() -> None:
    none = loss.run({"nodes": 5, "loss, %": 0}, 0).metrics
    half = [loss.run({"nodes": 5, "loss, %": 50}, seed).metrics for seed in range(3, 6)]
    assert none["residue of the rumor"] == 0
    assert none["t_last, ms"] < 100 < max(metrics["t_last, ms"] for metrics in half) < 30_000
    assert fmean(metrics["traffic"] for metrics in half) > none["traffic"]


def test_failure_detection_experiment_detects_a_crash() -> None:
    metrics = failure_detection.run({"nodes": 6}, 0).metrics
    assert 0 < metrics["first suspicion, s"] < metrics["down everywhere, s"] < 10


@pytest.mark.parametrize("name", ["spread", "loss", "detect"])
def test_experiment_without_sizes_uses_the_documented_defaults(
    name: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fake_sweep(run: Run, tasks: Iterable[Task], pool: Executor | None = None) -> Iterator[ResultRow]:
        return (make_row(task.setting, [Measurement({"figure": 1.0})]) for task in tasks)

    monkeypatch.setattr("kvgossip.lab.sim.experiments.sweep.sweep", fake_sweep)
    assert main([name]) == 0
    assert {"spread": "| 100,000 |", "loss": "| 24 |", "detect": "| 300 |"}[name] in capsys.readouterr().out


def test_partition_without_sizes_uses_the_documented_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[str] = []

    def record_sizes(scenarios, **_):
        sizes.extend(scenario.varied["nodes"] for scenario in scenarios)
        return []

    monkeypatch.setattr("tests.simulation.commands.partition.run_partition", record_sizes)
    assert main(["partition"]) == 0
    assert sizes[-1] == "24"
