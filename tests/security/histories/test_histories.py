"""No short history breaks a promise of the replicated accounts, and every checker catches a mutant."""

import pytest

from kvgossip.sim.world.mutant import Mutant
from tests.security.histories.machine import AUTHENTICATOR, LEDGER, RUNTIME, Machine
from tests.security.histories.promises import make_checkers
from tests.security.histories.search import ALL_STEPS, EDITS, Scenario, search

FILES = ("plain", "plain", "")
OPTED_IN = ("opt-in at 0", "sync 0>1", "sync 0>2")
SCENARIOS = {
    "everything": Scenario(FILES, (), ALL_STEPS, 3, 5),
    "opting in": Scenario(
        ("plain", "stale", "renamed"), (), ("opt-in", "rotate", "remove", "row", "sync"), 4, 6
    ),
    "opting in again": Scenario(
        ("plain", "stale", ""),
        ("opt-in at 0", "remove at 0"),
        ("opt-in", "add", "grant", "row", "restart"),
        3,
        6,
    ),
    "credentials": Scenario(
        FILES, OPTED_IN, ("add", "rotate", "keep-old", "drop-old", "remove", "row"), 3, 5
    ),
    "permissions": Scenario(FILES, OPTED_IN, ("grant", "revoke", "remove", "add", "row"), 4, 6),
    "files": Scenario(
        FILES,
        OPTED_IN[:1],
        ("revoke", "remove", "add", "row", "file renamed", "file rescue", "restart"),
        3,
        5,
    ),
    "restores": Scenario(
        FILES,
        (*OPTED_IN, "backup at 0", "remove at 0"),
        (
            "restore",
            "new",
            "new plain",
            "restart",
            "confirm",
            "hello",
            "row",
            "sync",
            "file rescue",
            "opt-in",
        ),
        3,
        5,
    ),
    "an established cluster": Scenario(
        FILES,
        (*OPTED_IN, "keep-old at 0", "sync 0>1", "backup at 1"),
        (*EDITS, "restore", "row", "sync"),
        2,
        4,
    ),
}
REVOKED = "a_revoked_credential_never_works"
PERMISSION = "a_revoked_permission_returns_only_through_a_later_grant"
NEVER_OPEN = "a_node_that_has_met_the_cluster_is_never_open"
RESTORED = "a_restored_or_new_node_waits_for_a_survivor"
NEW_NAME = "a_new_name_in_the_file_always_works"
GRANTED = "a_credential_that_nobody_revoked_works"
AGREE = "nodes_with_the_same_rows_agree"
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
        RUNTIME,
        "elif has_rows or mode.is_replicated:",
        "elif has_rows:",
        NEVER_OPEN,
        "everything",
    ),
    Mutant(
        "a restored node trusts its rows",
        RUNTIME,
        "if mode is AccountMode.CLUSTER and not has_lost_rows",
        "if has_rows and not has_lost_rows",
        RESTORED,
        "restores",
    ),
    Mutant(
        "a new node trusts its file",
        RUNTIME,
        "engine.on_accounts_required = self._suspend",
        "engine.on_accounts_required = lambda: self._enter(self.mode)",
        RESTORED,
        "restores",
    ),
    Mutant(
        "a suspended member counts as a survivor",
        RUNTIME,
        "status.member.account_mode is AccountMode.CLUSTER",
        "status.member.account_mode.is_replicated",
        RESTORED,
        "restores",
    ),
    Mutant(
        "an earlier sync counts",
        RUNTIME,
        "synchronized_since(since_ms[replica])",
        "synchronized_since(-2)",
        RESTORED,
        "restores",
    ),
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
        RUNTIME,
        "self._trust = Trust.FILE",
        "self._trust = Trust.NONE",
        GRANTED,
        "files",
    ),
]


@pytest.fixture(scope="module")
def machine() -> Machine:
    return Machine()


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize(
    "is_extended", [False, pytest.param(True, marks=[pytest.mark.long, pytest.mark.extended])]
)
def test_no_history_breaks_a_promise(machine: Machine, name: str, is_extended: bool) -> None:
    scenario = SCENARIOS[name]
    depth = scenario.extended_depth if is_extended else scenario.depth
    outcome = search(machine, scenario, depth, make_checkers())
    print(f"{name}: depth {depth}, {outcome.state_count} states, {outcome.step_count} transitions")
    assert outcome.violation is None
    assert outcome.state_count > 50


@pytest.mark.sampled(6)
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_checker_catches_the_mutant(mutant: Mutant) -> None:
    scenario = SCENARIOS[mutant.experiment]
    checkers = [checker for checker in make_checkers() if checker.__name__ == mutant.invariant]
    assert search(Machine(mutant), scenario, scenario.depth, checkers).violation is not None


def test_every_checker_has_a_mutant() -> None:
    assert {mutant.invariant for mutant in MUTANTS} == {checker.__name__ for checker in make_checkers()}
