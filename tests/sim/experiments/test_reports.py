"""Reports are generated from fresh results, in ``reports/`` of the working directory."""

import json
from pathlib import Path

import pytest

from tests.simulation import swim_report
from tests.simulation.__main__ import main

pytestmark = pytest.mark.slow


@pytest.mark.nightly
def test_experiments_report_has_a_section_per_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name, nodes in (("partition", "4"), ("loss", "4"), ("detect", "4,8")):
        assert main([name, "--nodes", nodes, "--seeds", "2", "--out", "reports/experiments"]) == 0
    assert main(["report"]) == 0
    page = Path("reports/experiments/README.md").read_text()
    for heading in ("Recovery from a network partition", "Message loss", "Failure detection"):
        assert f"## {heading}\n" in page


def test_membership_report_matches_its_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    planned = swim_report.PlannedExperiment("crash", 1, (("nodes", 5),))
    series = {"incarnation": [0, 1], "news": [2, 0], "bytes_per_s": [90, 80]}
    monkeypatch.setattr(swim_report, "PLAN", (planned,))
    monkeypatch.setattr(swim_report, "_time_series", lambda experiment, nodes: series)
    assert main(["members", "--report"]) == 0
    page = Path("reports/members.md").read_text()
    assert f"`{planned.command}`: 1 of 1 seeds passed." in page
    assert page == swim_report.format_report(json.loads(Path("reports/members.json").read_text()))
