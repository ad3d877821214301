"""Tests for the totals of a seed sweep, and the page that is generated from them."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from tests.sim.shared_runs import run_once, small_case
from tests.simulation.__main__ import main
from tests.simulation.case import Case
from tests.simulation.sweeps import Totals, page
from tests.simulation.world.checker import Violation
from tests.simulation.world.fault import Fault

pytestmark = pytest.mark.slow

SMALL = small_case(17)


@pytest.fixture(autouse=True)
def shared_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate each case only once. Runs are deterministic, and these tests concern their totals."""
    monkeypatch.setattr("tests.simulation.run.run_case", lambda case, write_trace: run_once(case))


def test_failing_seed_is_counted_and_listed() -> None:
    report = run_once(SMALL)
    totals = Totals()
    totals.add(replace(report, injected={Fault.LOSS: 7}))
    totals.add(
        replace(report, case=Case(4), violation=Violation("Convergence", "x"), injected={Fault.LOSS: 1})
    )
    summary = totals.summary("python -m tests.simulation check", {"commit": "abc"}, real_s=10.0)
    text = page(json.loads(json.dumps(summary)))
    assert "1 of 2 seeds passed" in text
    assert "Failing seeds: 4." in text
    assert "| loss | 8 | 2 |" in text
    assert "commit abc" in text
    assert f"{2 * report.simulated_s / 10.0:.0f} times real time." in text


def test_reads_and_zones_are_reported_unless_the_results_are_too_old_to_have_them() -> None:
    report = run_once(SMALL)
    new, old = Totals(), Totals()
    new.add(replace(report, zone_count=2, core_settled_s=9.0, core_reads_s=1.5))
    old.add(replace(report, core_reads_s=None, reads_s=None))
    assert "1 of 1 seeds had zones" in new.text(1.0)
    assert "roots agree: median 9.0, p99 9.0, greatest 9.0; reads agree: median 1.5," in new.text(1.0)
    assert "reads agreed in the core: median 1.5, p99 1.5" in page(new.summary("", {}, 1.0))
    assert "reads agree: not measured" in old.text(1.0)
    assert "reads agreed" not in page(old.summary("", {}, 1.0))


def test_a_report_is_written_where_the_command_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    options = ["--windows", "none", "--clients", "0", "--writes", "5"]
    assert main(["check", "--first", "16", "--seeds", "2", *options, "--report"]) == 0
    summary = json.loads((tmp_path / "reports/seeds.json").read_text())
    assert summary["seeds"] == 2
    assert (tmp_path / "reports/seeds.md").read_text() == page(summary)


def test_interrupted_sweep_resumes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    options = ["--windows", "none", "--clients", "0", "--writes", "5", "--keep", "kept"]
    assert main(["check", "--first", "17", "--seeds", "1", *options]) == 0
    assert main(["check", "--first", "16", "--seeds", "3", *options, "--report"]) == 0
    printed = [line.split()[1] for line in capsys.readouterr().out.splitlines() if line.startswith("seed")]
    assert printed == ["17", "16", "18"], "no seed is run twice"
    resumed = json.loads((tmp_path / "reports/seeds.json").read_text())
    assert main(["check", "--first", "16", "--seeds", "3", *options[:-2], "--report"]) == 0
    uninterrupted = json.loads((tmp_path / "reports/seeds.json").read_text())
    assert {**resumed, "real_s": 0} == {**uninterrupted, "real_s": 0}
