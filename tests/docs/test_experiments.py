"""The pages of experiments and of membership are what the results beside them say."""

import json

from kvgossip.sim.experiments import report
from kvgossip.sim.swim import report as plan
from tests.docs.markdown import ROOT, read

FOLDER = ROOT / "docs" / "experiments"


def test_the_page_is_made_of_the_results_beside_it() -> None:
    results = report.read_all(FOLDER)
    assert read("docs/experiments/README.md") == report.page(results, ".")
    assert {path.stem for path in FOLDER.glob("*.png")} == set(results)


def test_whole_replicas_at_1_000_nodes_agree_with_rumor_machines_alone() -> None:
    results = report.read_all(FOLDER)
    assert "no metric differs" in report.page(results, ".")
    assert results["whole-fanout-2"].rows[0].setting["nodes"] == 1_000


def test_the_page_of_membership_is_made_of_the_results_beside_it() -> None:
    assert read(plan.REPORT) == plan.text(json.loads(read(plan.RESULTS)))
