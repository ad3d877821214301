"""Every seed runs the recount, and a tree that drifts from its rows is a violation there."""

from typing import Any

import pytest

from kvgossip.model.ids import Key
from kvgossip.node.scrubber import Scrubber
from kvgossip.node.write_path.group_commit import GroupCommit
from kvgossip.sim.run import run_seed
from kvgossip.sim.world.cluster import Cluster


def test_the_recount_of_a_simulated_node_finds_a_tree_that_drifts(monkeypatch: pytest.MonkeyPatch) -> None:
    stage = GroupCommit.stage_entry

    def stage_as_new(staging: GroupCommit, key: Key, *args: Any, **kwargs: Any) -> int:
        return stage(staging, key, *args, **{**kwargs, "replaced": None})

    monkeypatch.setattr(GroupCommit, "stage_entry", stage_as_new)
    for check in ("check_invariants", "check_machines"):  # they would find the fault first
        monkeypatch.setattr(Cluster, check, lambda cluster: None)
    report = run_seed(3)
    assert "tree-mended" in str(report.violation)


@pytest.mark.long
def test_a_seed_recounts_and_finds_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    recounts: list[Scrubber] = []
    begin = Scrubber.__init__

    def noted(recount: Scrubber, *args: object) -> None:
        begin(recount, *args)  # type: ignore[arg-type]
        recounts.append(recount)

    monkeypatch.setattr(Scrubber, "__init__", noted)
    assert run_seed(3).violation is None
    assert sum(recount.completed_count for recount in recounts) > 0
