"""No short history breaks a promise of the replicated accounts, and every checker catches a mutant."""

import pytest

from tests.security.histories.machine import Machine
from tests.security.histories.product import (
    ADMISSION,
    AUTHENTICATOR,
    CONFIRMATION,
    LEDGER,
    MODES,
    QUARANTINE,
    ROWS,
    RUNTIME,
    SERVICE,
    SYNC,
)
from tests.security.histories.promises import make_checkers
from tests.security.histories.scenarios import SCENARIOS
from tests.security.histories.search import search
from tests.simulation.world.mutant import Mutant
from tests.suites import cases

REVOKED = "a_revoked_credential_never_works"
PERMISSION = "a_revoked_permission_returns_only_through_a_later_grant"
NEVER_OPEN = "a_node_that_has_met_the_cluster_is_never_open"
RESTORED = "a_restored_or_new_node_waits_for_a_survivor"
NEW_NAME = "a_new_name_in_the_file_always_works"
GRANTED = "a_credential_that_nobody_revoked_works"
AGREE = "nodes_with_the_same_rows_agree"
STORED = "a_revocation_is_stored_unless_commits_fail"
ACKNOWLEDGED = "exit_code_0_means_that_every_member_refuses"
SUCCEEDS = "a_removal_succeeds_in_a_connected_cluster"
RETIRED = "a_retired_token_never_returns"
LOCKED_OUT = "a_cluster_with_a_survivor_is_never_locked_out"
MUTANTS = [
    Mutant(
        "a removal lists no credentials",
        LEDGER,
        "_revoke_credentials(state.live_lines())",
        "{}",
        REVOKED,
        "files",
    ),
    Mutant(
        "a revocation affects one name only",
        LEDGER,
        "if line in self._revoked:",
        "if False:",
        REVOKED,
        "opting in",
    ),
    Mutant(
        "a renamed account keeps its token",
        LEDGER,
        "_without(account, self._owners)",
        "account",
        REVOKED,
        "files",
    ),
    Mutant(
        "a late grant counts after a removal",
        LEDGER,
        "        if change.length == state.length:\n",
        "        if True:\n",
        REVOKED,
        "opting in again",
    ),
    Mutant(
        "the authenticator keeps its accounts",
        AUTHENTICATOR,
        "self._cache.replace_accounts(resolved)",
        "pass",
        REVOKED,
        "credentials",
    ),
    Mutant(
        "the last row decides a line",
        LEDGER,
        "max(state.lines.get(line, 0), length)",
        "length",
        PERMISSION,
        "files",
    ),
    Mutant(
        "the last row decides a line, so that nodes differ",
        LEDGER,
        "max(state.lines.get(line, 0), length)",
        "length",
        AGREE,
        "permissions",
    ),
    Mutant(
        "only a confirmed node requires accounts",
        RUNTIME,
        "if mode.is_replicated and not self.is_required:",
        "if mode is AccountMode.CLUSTER and not self.is_required:",
        NEVER_OPEN,
        "everything",
    ),
    Mutant(
        "a restart forgets the Hello",
        MODES,
        "elif stored_mode.is_replicated:",
        "elif stored_mode.is_replicated and has_rows:",
        NEVER_OPEN,
        "everything",
    ),
    Mutant(
        "a restored node trusts its rows",
        MODES,
        "if stored_mode is AccountMode.CLUSTER and not is_damaged",
        "if has_rows and not is_damaged",
        RESTORED,
        "restores",
    ),
    Mutant(
        "a new node trusts its file",
        RUNTIME,
        "        self._modes.handle_hello()\n",
        "        self._modes.mode = AccountMode.SUSPENDED\n",
        RESTORED,
        "marked files",
    ),
    Mutant(
        "a suspended member counts as a survivor",
        MODES,
        "self.mode is AccountMode.CLUSTER and self.is_synced",
        "self.mode.is_replicated and self.is_synced",
        RESTORED,
        "restores",
    ),
    Mutant("an earlier sync counts", RUNTIME, "synced(since_ms[seen])", "synced(-1)", RESTORED, "restores"),
    Mutant(
        "a suspended node ignores its file",
        LEDGER,
        "if state is None:",
        "if state is None and trust is not Trust.NONE:",
        NEW_NAME,
        "restores",
    ),
    Mutant("the oldest token is kept", LEDGER, "old[:-1]", "old[1:]", GRANTED, "credentials"),
    Mutant(
        "opting in interrupts the members",
        MODES,
        "self.trust = Trust.FILE",
        "self.trust = Trust.NONE",
        GRANTED,
        "files",
    ),
    Mutant(
        "one of two concurrent tokens is kept",
        LEDGER,
        "if len(latest) > 1:",
        "if False:",
        GRANTED,
        "credentials",
    ),
    Mutant(
        "a failed commit loses a revocation",
        SYNC,
        "self.hold(find_revocations(rows))",
        "pass",
        REVOKED,
        "disks",
    ),
    Mutant(
        "a full disk refuses revocations",
        ADMISSION,
        "len(body) <= FULL_DISK_BYTES_MAX",
        "False",
        STORED,
        "disks",
    ),
    Mutant(
        "a held revocation is never written",
        SYNC,
        "                self.store()\n",
        "                pass\n",
        STORED,
        "disks",
    ),
    Mutant(
        "a member confirms from memory",
        ROWS,
        "row is None or row.dot is None",
        "row is None",
        ACKNOWLEDGED,
        "acknowledgments with sick disks",
    ),
    Mutant(
        "a member keeps its changes to itself",
        ROWS,
        "for each in self.ids(ask.account) if each not in known",
        "for each in ()",
        ACKNOWLEDGED,
        "acknowledgments",
    ),
    Mutant(
        "a change that arrives late is ignored",
        SERVICE,
        "unconfirmed if conflict is None else [conflict, *unconfirmed]",
        "unconfirmed",
        ACKNOWLEDGED,
        "acknowledgments of a permission",
    ),
    Mutant(
        "waiting overlooks a concurrent token",
        CONFIRMATION,
        " or was_missed",
        "",
        ACKNOWLEDGED,
        "waiting",
    ),
    Mutant(
        "only a known account can be removed",
        LEDGER,
        "edit.may_be_elsewhere and name not in self._states",
        "False",
        SUCCEEDS,
        "acknowledgments with other files",
    ),
    Mutant(
        "a restored node trusts its marked file",
        MODES,
        "return self._may_have_missed_opt_in and _is_marked(file)",
        "return False",
        RETIRED,
        "marked files",
    ),
    Mutant(
        "a node that opted in again passes for a survivor",
        RUNTIME,
        "self._modes.handle_adoption(self._member_ids())",
        "pass",
        RETIRED,
        "marked files",
    ),
    Mutant(
        "a merge waits for the other side to vouch",
        MODES,
        "is_merging = self.cause is SuspensionCause.MERGE",
        "is_merging = False",
        LOCKED_OUT,
        "a merge with an open node",
    ),
    Mutant(
        "a grant from another cluster works at once",
        QUARANTINE,
        "if change.cluster != cluster",
        "if False",
        RETIRED,
        "an interrupted merge",
    ),
    Mutant(
        "an ordinary grant is quarantined",
        SERVICE,
        "author, node.replica.cluster_id)",
        "author)",
        GRANTED,
        "credentials",
    ),
    Mutant(
        "a member vouches for what it has quarantined",
        RUNTIME,
        " and change_id not in self.quarantine.changes",
        "",
        RETIRED,
        "a merge into two nodes",
    ),
    Mutant(
        "a restart ends the quarantine",
        RUNTIME,
        "self._modes.stored_cause",
        "self._modes.cause",
        RETIRED,
        "an interrupted merge",
    ),
    Mutant(
        "a quarantine that nobody vouches for never ends",
        RUNTIME,
        "elif now_ms - self._screened_ms >= MEMBERSHIP_LAG_MS:",
        "elif False:",
        LOCKED_OUT,
        "a merge with a grant that only a backup has",
    ),
]


@pytest.fixture(scope="module")
def machine() -> Machine:
    return Machine()


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize(
    "suite",
    [
        pytest.param(0, id="quick"),
        pytest.param(1, id="long", marks=pytest.mark.slow),
        pytest.param(2, id="nightly", marks=pytest.mark.nightly),
    ],
)
def test_no_history_breaks_a_promise(machine: Machine, name: str, suite: int) -> None:
    depth = SCENARIOS[name].depths[suite]
    outcome = search(machine, SCENARIOS[name], depth, make_checkers())
    print(f"{name}: depth {depth}, {outcome.state_count} states, {outcome.step_count} transitions")
    assert outcome.violation is None
    assert outcome.step_count > (100 if suite else 5)


@pytest.mark.parametrize(
    ("name", "history", "last_step"),
    [
        ("an interrupted merge", ("sync 2>0",), "foreign-row"),
        ("a merge of two ledgers", ("rotate at 2", "join 0>2", "sync 2>0"), "row"),
        ("a merge after a revocation", ("opt-in at 2", "restore at 0", "join 2>1", "join 1>0"), "sync"),
    ],
    ids=["the other side has finished", "the rows are passed on", "the rows come from a backup"],
)
def test_a_grant_does_not_overtake_its_revocation_in_a_merge(
    machine: Machine, name: str, history: tuple, last_step: str
) -> None:
    scenario = SCENARIOS[name]
    scenario = scenario._replace(prefix=(*scenario.prefix, *history), steps=(last_step,), last_steps=())
    assert search(machine, scenario, 1, make_checkers()).violation is None


@cases("mutant", MUTANTS, ids=lambda mutant: mutant.name, quick=2)
def test_a_checker_catches_the_mutant(mutant: Mutant) -> None:
    scenario = SCENARIOS[mutant.experiment]
    checkers = {
        subject: [checker for checker in each if checker.__name__ == mutant.invariant]
        for subject, each in make_checkers().items()
    }
    assert search(Machine(mutant), scenario, scenario.depths[1] + 1, checkers).violation is not None


def test_every_checker_has_a_mutant() -> None:
    names = {checker.__name__ for each in make_checkers().values() for checker in each}
    assert {mutant.invariant for mutant in MUTANTS} == names
