"""Every seed runs the scrubber, and fails if a Merkle tree diverges from its rows."""

from typing import Any

import pytest

from kvgossip.model.ids import Key
from kvgossip.replica.health.scrubber import Scrubber
from kvgossip.replica.writes.group_commit import GroupCommit
from tests.simulation.case import Case
from tests.simulation.run import run_case, run_seed
from tests.simulation.world.cluster import Cluster


def test_scrubber_detects_a_diverged_merkle_tree(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = GroupCommit.stage_entry

    def stage_as_new(group_commit: GroupCommit, key: Key, *args: Any, **kwargs: Any) -> int:
        return stage(group_commit, key, *args, **{**kwargs, "replaced": None})

    monkeypatch.setattr(GroupCommit, "stage_entry", stage_as_new)
    for check in ("check_invariants", "check_components"):  # they would find the fault first
        monkeypatch.setattr(Cluster, check, lambda cluster: None)
    report = run_seed(3)
    assert "tree-mended" in str(report.violation)


@pytest.mark.slow
def test_scrubber_runs_and_finds_nothing_in_a_correct_run(monkeypatch: pytest.MonkeyPatch) -> None:
    scrubbers: list[Scrubber] = []
    original_init = Scrubber.__init__

    def tracking_init(scrubber: Scrubber, *args: object) -> None:
        original_init(scrubber, *args)  # type: ignore[arg-type]
        scrubbers.append(scrubber)

    monkeypatch.setattr(Scrubber, "__init__", tracking_init)
    assert run_case(Case(20, windows=(), clients=(0,), writes_each=20)).violation is None
    assert sum(scrubber.completed_count for scrubber in scrubbers) > 0
