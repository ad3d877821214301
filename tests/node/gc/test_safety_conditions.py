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

from kvgossip.sim.mutant_runner import mutated_package
from kvgossip.sim.world.mutant import Mutant

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[3]
COLLECTOR_TEST = "tests/node/gc/test_tombstone_collector.py::test_"
AGREEMENT_TEST = "tests/protocol/test_gc_agreement.py::test_"


def mutant_without(condition: str, path: str, old: str, new: str, case: str) -> object:
    return pytest.param(Mutant(condition, path, old, new, invariant=""), case, id=condition)


@pytest.mark.parametrize(
    ("mutant", "case"),
    [
        mutant_without(
            "a frontier has all that any member has seen",
            "protocol/gc_agreement.py",
            "        round_.seen = round_.seen.join(clock)\n",
            "",
            f"{AGREEMENT_TEST}all_that_any_has_seen_must_be_seen_by_all",
        ),
        mutant_without(
            "a node takes a frontier over when it has seen all of that",
            "node/gc/horizon_state.py",
            " or not self._group_commit.committed_clock.includes(latest.seen)",
            "",
            f"{COLLECTOR_TEST}who_was_away_brings_nothing_back_and_keeps_what_only_it_had",
        ),
        mutant_without(
            "a rumor of a dot that was seen is no news",
            "node/replication/merger.py",
            "        if not self._group_commit.has_applied(remote.dots()):\n",
            "        if isinstance(remote, KvEntry):\n",
            f"{COLLECTOR_TEST}a_message_that_comes_after_all_have_forgotten_brings_nothing_back[kv]",
        ),
        mutant_without(
            "a rumor brings back no sibling that was forgotten",
            "node/replication/merger.py",
            "            may_be_deleted = not isinstance(remote, KvEntry) or remote.touch is not None\n",
            "            may_be_deleted = False\n",
            f"{COLLECTOR_TEST}a_message_that_comes_after_all_have_forgotten_brings_nothing_back[mv]",
        ),
        mutant_without(
            "the end of a set goes a frontier after its elements",
            "model/gc/horizon.py",
            "entry.expiry.at_ms <= self.cleared_ms and entry.stamp < stamp_at(self.cleared_ms)\n",
            "entry.expiry.at_ms <= self.expired_ms and entry.stamp < stamp_at(self.expired_ms)\n",
            f"{COLLECTOR_TEST}the_end_of_a_set_stays_until_all_members_have_removed_its_elements",
        ),
        mutant_without(
            "a member that removes slowly holds up the ends of sets",
            "protocol/gc_agreement.py",
            "        round_.cleared_ms = min(round_.cleared_ms, response.cleared_ms)\n",
            "",
            f"{COLLECTOR_TEST}the_end_of_a_set_stays_until_all_members_have_removed_its_elements",
        ),
        mutant_without(
            "all wait for the same members",
            "protocol/gc_agreement.py",
            "        if response.members != round_.report.members:\n",
            "        if False:\n",
            f"{AGREEMENT_TEST}members_that_wait_for_others_than_the_leader_end_the_round",
        ),
    ],
)
def test_removing_a_safety_condition_fails_its_test(mutant: Mutant, case: str) -> None:
    with mutated_package(mutant) as (directory, environment):
        environment["PYTHONPATH"] = os.pathsep.join((directory, str(ROOT)))
        command = (sys.executable, "-m", "pytest", "-q", "--import-mode=append", "--rootdir", ROOT)
        done = subprocess.run(
            [*command, ROOT / case], env=environment, cwd=directory, capture_output=True, text=True
        )
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout[-2_000:] + done.stderr[-2_000:]
