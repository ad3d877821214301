"""Runs each membership experiment at a small size. ``simulation members`` runs large ones."""

import pytest

from tests.simulation.__main__ import main
from tests.simulation.experiment_runner import MEMBER_EXPERIMENTS, run_experiment

pytestmark = pytest.mark.slow

SEEDS = 3


@pytest.mark.parametrize("name", MEMBER_EXPERIMENTS)
def test_all_invariants_of_an_experiment_hold(name: str) -> None:
    for seed in range(SEEDS):
        violation = run_experiment(name, seed).violation
        assert violation is None, (
            f"{violation}\nagain: python -m tests.simulation members {name} --first {seed} --seeds 1"
        )


def test_same_seed_gives_the_same_metrics() -> None:
    assert run_experiment("rejoin", 5) == run_experiment("rejoin", 5)
    assert run_experiment("rejoin", 5) != run_experiment("rejoin", 6)


def test_an_experiment_is_run_by_name_and_size(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["members", "crash", "--nodes", "5", "--seeds", "2"]) == 0
    out = capsys.readouterr().out
    assert out.startswith("crash: 2 of 2 seeds passed")


def test_violation_is_reported_with_its_replay_command(
    capfd: pytest.CaptureFixture[str],
) -> None:
    command = ["members", "loss", "--seeds", "2", "--mutant", "own-standing-taken-from-a-stranger"]
    assert main(command) == 1
    out = capfd.readouterr().out
    assert "OwnWordOnly is broken: 10.0.0." in out
    assert "again: python -m tests.simulation members loss --first 0 --seeds 1" in out


def test_unknown_experiment_or_option_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["members", "none"]) == 1
    assert "loss, crash," in capsys.readouterr().err
    assert main(["members", "crash", "--percent", "3", "--seeds", "1"]) == 1
    assert "this option" in capsys.readouterr().err
