"""``kvgossip sim``: a line for each seed, and for a failure the command that replays it."""

import pytest

from kvgossip.cli.main import main

pytestmark = pytest.mark.long


def test_a_seed_is_reported_with_its_trace_and_faults(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "check", "--first", "20", "--seeds", "1", "--writes", "10", "--trace"]) == 0
    out = capsys.readouterr().out
    assert " n0 start 1\n" in out
    assert " send RumorPush to " in out
    assert "\nseed 20 ok " in out
    assert "injected, in how many seeds: " in out
    assert " simulated hours, " in out
    assert "1 of 1 seeds passed every check" in out


def test_violation_is_reported_with_its_replay_command(
    capfd: pytest.CaptureFixture[str],
) -> None:
    command = ["sim", "check", "--first", "0", "--seeds", "1", "--mutant", "acknowledged-before-commit"]
    assert main(command) == 1
    out = capfd.readouterr().out
    assert "seed 0 BROKEN" in out
    assert "DurableBeforeSeen is broken: operation" in out
    assert "again: kvgossip sim check --first 0 --seeds 1 --trace" in out
    assert "small: kvgossip sim check --first 0 --seeds 1 --windows none --clients " in out


def test_unknown_mutant_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "check", "--mutant", "none"]) == 1
    assert "there is no mutant none" in capsys.readouterr().err
