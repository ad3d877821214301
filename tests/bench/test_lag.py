"""The lag check measures what it claims to, names regressions, and tolerates chance."""

from itertools import combinations

import pytest

from bench.lag import command, simulation
from bench.lag.combinations import ALL, LOADS, PAST_REGRESSIONS, Combination, Load, select_pairwise
from bench.lag.regressions import CHECK_SEED_COUNT
from bench.lag.simulation import Simulation
from bench.lag.table import read_table
from bench.lag.workers import measure_all
from kvgossip.replica.interface.status import ConvergenceReport

IMPORT = Combination("3", "lan", "400ms", "import")
USUAL = {"lag_ms": 1_000, "latency_ms": 20, "stop_ms": 500, "kB": 100, "unconfirmed": 0, "lost": 0}


@pytest.fixture
def table(tmp_path):
    return tmp_path / "table.txt"


@pytest.fixture
def lag(monkeypatch, table):
    """Run the command on fake figures. A keyword lists a figure of ``IMPORT`` by seed; the last repeats."""

    def run(*arguments, **by_seed):
        def measure(selected, seed, jobs):
            changed = {figure: values[:seed][-1] for figure, values in by_seed.items()}
            return {each: USUAL | changed if each == IMPORT else USUAL for each in selected}

        monkeypatch.setattr(command, "measure_all", measure)
        try:
            command.main([str(argument) for argument in ("--table", table, "--pairwise", *arguments)])
        except SystemExit as error:
            return error.code
        return 0

    return run


def test_ci_covers_every_pair_of_values_and_the_past_regressions():
    def pairs(selected):
        return {pair for each in selected for pair in combinations(each, 2)}

    assert pairs(select_pairwise()) == pairs(ALL)
    assert set(PAST_REGRESSIONS) <= set(select_pairwise())


def test_the_committed_table_has_every_combination():
    assert list(read_table(command.TABLE)) == ALL


@pytest.mark.parametrize(
    ("figure", "limit"),
    [("lag_ms", 1_300), ("latency_ms", 120), ("stop_ms", 650), ("kB", 120), ("unconfirmed", 0), ("lost", 0)],
)
def test_a_figure_over_its_limit_fails_and_is_named(lag, capsys, figure, limit):
    lag("--write")
    assert lag(**{figure: [0]}) == lag(**{figure: [limit]}) == 0
    assert lag(**{figure: [limit + 1]}) == 1
    output = capsys.readouterr().out
    assert output.count("FAILED") == 1
    assert f"FAILED 3 lan 400ms import: {figure} rose from {USUAL[figure]} to {limit + 1}" in output


def test_unlucky_seeds_pass_and_only_suspects_run_again(lag, capsys):
    lag("--write")
    capsys.readouterr()
    assert lag(lag_ms=[9_000] * (CHECK_SEED_COUNT - 1) + [1_000]) == 0
    assert capsys.readouterr().err.count("simulating 1 of") == CHECK_SEED_COUNT - 1
    assert lag(lag_ms=[9_000, 1_000], kB=[100, 900]) == 0
    assert lag("--seed", 2, lag_ms=[1_000, 9_000]) == 1


@pytest.mark.parametrize("recorded", [[100, 100, 3_000, 100], [100, 300, 100, 100, 100, 3_000, 100]])
def test_lucky_seeds_do_not_set_the_limit(lag, table, recorded):
    lag("--write", lag_ms=recorded)
    assert read_table(table)[IMPORT]["lag_ms"] == (100, 3_000)
    assert lag(lag_ms=[3_000]) == 0


def test_rewriting_one_row_keeps_the_others(lag, table):
    lag("--write")
    before = table.read_text()
    lag("--write", "--only", IMPORT, lag_ms=[2_000])
    assert table.read_text().count("2000/2000") == 1
    assert table.read_text().replace("2000", "1000") == before


def test_only_matches_whole_values(lag, table):
    lag("--write", "--only", "400ms 3")
    assert {(each.cluster, each.disk) for each in read_table(table)} == {("3", "400ms")}


def test_a_comparison_names_what_got_worse(lag, table, capsys):
    slower = table.with_name("slower.txt")
    lag("--write")
    lag("--write", "--table", slower, lag_ms=[1_501])
    assert lag("--compare", table, slower) == 1
    assert "3 lan 400ms import: lag_ms rose from 1000 to 1501" in capsys.readouterr().out
    assert lag("--compare", slower, table) == 0
    assert "and 1 better" in capsys.readouterr().out


@pytest.mark.parametrize("text", [None, "", "<<<<<<<", f"{IMPORT}: kB=1", f"{IMPORT}: kB=100/100"])
def test_a_missing_malformed_or_incomplete_table_is_an_error(lag, table, text):
    if text is not None:
        table.write_text(text)
    assert lag("--only", IMPORT) == 2


def test_checking_nothing_is_an_error(lag, table):
    lag("--write", "--only", "7")
    assert lag("--only", "8") == lag("--write", "--seeds", 0) == 2
    assert lag("--compare", table, table, "--only", "3") == 2


def test_the_lag_includes_the_link_and_the_slowest_disk(monkeypatch):
    monkeypatch.setitem(LOADS, "single", Load(1, 20, 1, 10_000))
    figures = Simulation("3", "narrow", 1).measure("one-400ms", "single")
    assert 40 + 40 + 360 <= figures["lag_ms"] < 1_000  # delay, transmission and sync
    assert 20 <= figures["kB"] < 50


@pytest.mark.slow
@pytest.mark.parametrize(
    ("load", "figure", "when_isolated"),
    [
        ("single", "lag_ms", 6_000),
        ("overtake", "lag_ms", 6_000),
        ("heals", "lag_ms", 6_000),
        ("majority", "unconfirmed", 1),
        ("stop", "lost", 5),
        ("busy-heal", "check_ms", 6_000),
    ],
)
def test_the_figures_tell_an_isolated_writer_from_a_healthy_one(monkeypatch, load, figure, when_isolated):
    monkeypatch.setitem(LOADS, load, Load(1, 200, 5, 100))
    monkeypatch.setattr(simulation, "WAIT_MS_MAX", 6_000)
    monkeypatch.setattr(simulation, "MANY_PARTITIONS_COUNT", 1)
    healthy, isolated = Simulation("3", "lan", 1), Simulation("3", "lan", 1)
    isolated._harness.partition([isolated._writer], isolated._peers)
    assert healthy.measure("fast", load)[figure] < when_isolated / 5
    assert isolated.measure("fast", load)[figure] == when_isolated


def test_a_check_that_confirms_a_heal_too_early_fails_the_simulation(monkeypatch):
    monkeypatch.setitem(LOADS, "busy-heal", Load(1, 200, 1, 100))
    monkeypatch.setattr(ConvergenceReport, "converged", True)
    isolated = Simulation("3", "lan", 1)
    isolated._harness.partition([isolated._writer], isolated._peers)
    with pytest.raises(AssertionError, match="too early"):
        isolated.measure("fast", "busy-heal")


@pytest.mark.slow
def test_sharing_a_warm_up_does_not_change_the_figures():
    selected = [
        Combination("3", link, disk, "single") for link in ("lan", "far") for disk in ("400ms", "fast")
    ]
    alone = {each: Simulation(each.cluster, each.link, 2).measure(each.disk, each.load) for each in selected}
    assert measure_all(selected, 2, jobs=2) == alone


@pytest.mark.slow
def test_a_simulation_that_crashes_is_named():
    with pytest.raises(RuntimeError, match=r"'3 lan fast unknown'.* seed 4"):
        measure_all([Combination("3", "lan", "fast", "unknown")], 4, jobs=1)
