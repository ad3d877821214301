"""Each clause of the rule by which tombstones go has a directed case, and the case fails without it.

Random schedules hardly ever show that a clause is missing: three things must go wrong in one order.

Three clauses have no case, because others do their work:

* The whole cover of a tombstone is in its frontier: each cover enters the clocks with its entry.
* Stamps are later than the frontier: a tombstone that is left loses by the verdict, whatever its stamp.
* One exchange at a time brings entries: a new frontier ends all exchanges.

They stay, because they cost nothing, and the last one saves traffic. Two clauses of the model are not in the
code: what every member had seen when it was asked, and that most members must agree to forget one (see
``test_two_sides_that_forgot_each_other_bring_no_delete_back``).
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
FORGETTING = "tests/node/gc/test_tombstone_collector.py::test_"
ROUND = "tests/protocol/test_gc_agreement.py::test_"


def without(clause: str, path: str, old: str, new: str, case: str) -> object:
    return pytest.param(Mutant(clause, path, old, new, promise=""), case, id=clause)


@pytest.mark.parametrize(
    ("mutant", "case"),
    [
        without(
            "a frontier has all that any member has seen",
            "protocol/gc_agreement.py",
            "        round_.seen = round_.seen.join(clock)\n",
            "",
            f"{ROUND}all_that_any_has_seen_must_be_seen_by_all",
        ),
        without(
            "a node takes a frontier over when it has seen all of that",
            "node/gc/horizon_state.py",
            " or not self._staging.committed_clock.includes(heard.seen)",
            "",
            f"{FORGETTING}who_was_away_brings_nothing_back_and_keeps_what_only_it_had",
        ),
        without(
            "a rumor of a dot that was seen is no news",
            "node/replication/merger.py",
            "        if not self._staging.holds(theirs.dots()):\n",
            "        if isinstance(theirs, KvEntry):\n",
            f"{FORGETTING}a_message_that_comes_after_all_have_forgotten_brings_nothing_back[kv]",
        ),
        without(
            "a rumor brings back no sibling that was forgotten",
            "node/replication/merger.py",
            "            may_be_dead = not isinstance(theirs, KvEntry) or theirs.touch is not None\n",
            "            may_be_dead = False\n",
            f"{FORGETTING}a_message_that_comes_after_all_have_forgotten_brings_nothing_back[mv]",
        ),
        without(
            "the end of a set goes a frontier after its elements",
            "model/gc/horizon.py",
            "entry.end.at_ms <= self.closed_ms and entry.stamp < stamp_at(self.closed_ms)\n",
            "entry.end.at_ms <= self.ended_ms and entry.stamp < stamp_at(self.ended_ms)\n",
            f"{FORGETTING}the_end_of_a_set_stays_until_all_members_have_removed_its_elements",
        ),
        without(
            "a member that removes slowly holds up the ends of sets",
            "protocol/gc_agreement.py",
            "        round_.closed_ms = min(round_.closed_ms, told.closed_ms)\n",
            "",
            f"{FORGETTING}the_end_of_a_set_stays_until_all_members_have_removed_its_elements",
        ),
        without(
            "all wait for the same members",
            "protocol/gc_agreement.py",
            "        if told.members != round_.witness.members:\n",
            "        if False:\n",
            f"{ROUND}members_that_wait_for_others_than_the_leader_end_the_round",
        ),
    ],
)
def test_the_case_of_a_clause_fails_without_it(mutant: Mutant, case: str) -> None:
    with mutated_package(mutant) as (directory, environment):
        environment["PYTHONPATH"] = os.pathsep.join((directory, str(ROOT)))
        command = (sys.executable, "-m", "pytest", "-q", "--import-mode=append", "--rootdir", ROOT)
        done = subprocess.run(
            [*command, ROOT / case], env=environment, cwd=directory, capture_output=True, text=True
        )
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout[-2_000:] + done.stderr[-2_000:]
