"""The generated pages on experiments and membership match their saved results."""

import json

from kvgossip.sim import swim_report
from kvgossip.sim.experiments import report
from tests.docs.markdown import ROOT, read

DIRECTORY = ROOT / "docs" / "experiments"


def test_experiments_page_matches_its_results() -> None:
    results = report.read_all(DIRECTORY)
    assert read("docs/experiments/README.md") == report.page(results, ".")
    assert {path.stem for path in DIRECTORY.glob("*.png")} == set(results)


def test_full_replicas_match_the_gossip_only_model_at_1_000_nodes() -> None:
    results = report.read_all(DIRECTORY)
    assert "no metric differs" in report.page(results, ".")
    assert results["whole-fanout-2"].rows[0].setting["nodes"] == 1_000


def test_membership_page_matches_its_results() -> None:
    assert read(swim_report.REPORT) == swim_report.format_report(json.loads(read(swim_report.RESULTS)))
