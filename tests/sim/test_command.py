"""``python -m tests.simulation``: a line for each seed, and for a failure the command that replays it."""

import re
import subprocess
import sys

import pytest

from tests.simulation.__main__ import main
from tests.simulation.world.mutant import TESTS

pytestmark = pytest.mark.slow


def test_a_seed_is_reported_with_its_trace_and_faults(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", "--first", "20", "--seeds", "1", "--writes", "10", "--trace"]) == 0
    out = capsys.readouterr().out
    assert " n0 start 1\n" in out
    assert " send RumorPush to " in out
    assert "\nseed 20 ok " in out
    assert "injected, " in out
    assert " simulated hours, " in out
    assert "1 of 1 seeds passed" in out


def test_violation_is_reported_with_its_replay_command(
    capfd: pytest.CaptureFixture[str],
) -> None:
    command = ["check", "--first", "0", "--seeds", "1", "--mutant", "acknowledged-before-commit"]
    assert main(command) == 1
    out = capfd.readouterr().out
    assert "seed 0 BROKEN" in out
    assert "DurableBeforeSeen is broken" in out
    assert f"again: python -m tests.simulation {' '.join(command)} --trace" in out
    (small,) = re.findall(r"small: python (.* --windows none --clients .*)", out)
    replayed = subprocess.run(
        [sys.executable, *small.split()], cwd=TESTS.parent, capture_output=True, text=True
    )
    assert replayed.returncode == 1
    assert "DurableBeforeSeen is broken" in replayed.stdout


def test_unknown_mutant_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", "--mutant", "none"]) == 1
    assert "mutant none" in capsys.readouterr().err


def test_scheduler_without_dask_is_an_error(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    assert main(["datatypes", "--scheduler", "unused"]) != 0
    assert re.search("--scheduler .* distributed", capsys.readouterr().err)
