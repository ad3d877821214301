"""Each safety condition of tombstone GC has a targeted test that fails if the condition is removed.

Random schedules rarely expose a missing condition, because three things must go wrong in a specific order.

Three conditions have no test, because others make them redundant:

* The GC horizon covers a tombstone's entire version vector: each vector enters the node clocks with its
  entry.
* New timestamps are later than the horizon: the stale-row check drops a leftover tombstone whatever its
  timestamp.
* Only one exchange at a time delivers entries: a new horizon ends all exchanges.

They remain because they cost nothing, and the last one saves traffic. Two conditions of the model are not
implemented: tracking what each member had seen when it was queried, and requiring a majority to forget a
member (see ``test_partitions_that_forgot_each_other_resurrect_nothing``).
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.mutants.runner import mutated_package
from tests.simulation.world.mutant import Mutant

ROOT = Path(__file__).parents[3]
COLLECTOR_TEST = "tests/replica/gc/test_tombstone_collector.py::test_"
AGREEMENT_TEST = "tests/replica/gc/test_agreement.py::test_"


def mutant_without(condition: str, path: str, old: str, new: str, case: str) -> object:
    return pytest.param(Mutant(condition, path, old, new, invariant=""), case, id=condition)


for_each_condition = pytest.mark.parametrize(
    ("mutant", "case"),
    [
        mutant_without(
            "the horizon is the union of all node clocks",
            "replica/gc/agreement.py",
            "        round_.seen = round_.seen.join(clock)\n",
            "",
            f"{AGREEMENT_TEST}every_member_must_cover_the_union_of_all_clocks",
        ),
        mutant_without(
            "a node adopts a horizon only when its clock covers it",
            "replica/gc/horizon_state.py",
            " or not self._group_commit.committed_clock.includes(latest.seen)",
            "",
            f"{COLLECTOR_TEST}returning_member_resurrects_nothing_and_keeps_its_own_writes",
        ),
        mutant_without(
            "a rumor with a known dot is ignored",
            "replica/merging/entry_stager.py",
            "        if not self._group_commit.has_applied(remote.dots()):\n            return False\n",
            "        if isinstance(remote, LwwRegister):\n            return False\n",
            f"{COLLECTOR_TEST}message_delayed_past_gc_resurrects_nothing[kv]",
        ),
        mutant_without(
            "a rumor resurrects no collected sibling",
            "replica/merging/stale_filter.py",
            "        is_single_write = isinstance(remote, LwwRegister) and remote.touch is None\n",
            "        is_single_write = True\n",
            f"{COLLECTOR_TEST}message_delayed_past_gc_resurrects_nothing[mv]",
        ),
        mutant_without(
            "an expiry row is collected one horizon after its elements",
            "model/gc/horizon.py",
            "entry.expiry.at_ms <= self.cleared_ms and entry.timestamp < timestamp_at(self.cleared_ms)\n",
            "entry.expiry.at_ms <= self.expired_ms and entry.timestamp < timestamp_at(self.expired_ms)\n",
            f"{COLLECTOR_TEST}expiry_row_stays_until_all_members_have_removed_the_elements",
        ),
        mutant_without(
            "a slow member delays the collection of expiry rows",
            "replica/gc/agreement.py",
            "        round_.cleared_ms = min(round_.cleared_ms, response.cleared_ms)\n",
            "",
            f"{COLLECTOR_TEST}expiry_row_stays_until_all_members_have_removed_the_elements",
        ),
        mutant_without(
            "all members have the same member list",
            "replica/gc/agreement.py",
            "        if response.members != round_.own_report.members:\n",
            "        if False:\n",
            f"{AGREEMENT_TEST}differing_member_lists_abort_the_round",
        ),
    ],
)


@for_each_condition
def test_the_condition_occurs_exactly_once_in_the_source(mutant: Mutant, case: str) -> None:
    compile(mutant.source(), mutant.path, "exec")
    assert (ROOT / case.partition("::")[0]).exists()


@pytest.mark.slow
@for_each_condition
def test_removing_a_safety_condition_fails_its_test(mutant: Mutant, case: str) -> None:
    with mutated_package(mutant) as (directory, environment):
        environment["PYTHONPATH"] = os.pathsep.join((directory, str(ROOT)))
        command = (sys.executable, "-m", "pytest", "-q", "-m", "", "--import-mode=append", "--rootdir", ROOT)
        done = subprocess.run(
            [*command, ROOT / case], env=environment, cwd=directory, capture_output=True, text=True
        )
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout[-2_000:] + done.stderr[-2_000:]
    assert "AssertionError" in done.stdout, "the mutant crashed instead of failing an assertion"
