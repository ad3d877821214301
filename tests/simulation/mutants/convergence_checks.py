"""Mutants of the convergence check, whose experiments are in ``scenarios/convergence_checks.py``."""

from tests.simulation.world.mutant import Mutant

_CHECK = "replica/repair/convergence_check.py"
_CHECKER = "ChecksPassTruly"

CHECK_MUTANTS = (
    # A check passes as soon as newer writes can explain the different roots.
    Mutant(
        "check-ignores-its-target",
        _CHECK,
        "            not behind\n",
        "            True\n",
        _CHECKER,
        "check_awaits_restored_node",
    ),
    # Only the node that runs the check has to reach the target.
    Mutant(
        "check-awaits-only-its-own-node",
        _CHECK,
        "if not target.is_reached_by(each)",
        "if replica == members[0].replica and not target.is_reached_by(each)",
        _CHECKER,
        "check_awaits_joining_node",
    ),
    # The target takes a clock that is being rebuilt, and so omits stored writes.
    Mutant(
        "check-accepts-an-unvouched-clock",
        _CHECK,
        "each.is_vouched and ",
        "",
        _CHECKER,
        "check_awaits_repaired_node",
    ),
    # The target omits the GC horizon, and so the deletes that are in no member's clock.
    Mutant(
        "check-ignores-the-gc-horizon",
        _CHECK,
        "max(self.gc_horizon_id, each.gc_horizon_id)",
        "NO_HORIZON",
        _CHECKER,
        "check_awaits_forgotten_node",
    ),
    # The node that runs the check vouches for its clock while it drops stale rows.
    Mutant(
        "check-ignores-its-own-dropped-rows",
        _CHECK,
        " and not self._horizon_state.is_dropping_stale_rows",
        "",
        _CHECKER,
        "check_awaits_forgotten_node",
    ),
    # A check passes if the members that respond have each other's writes.
    Mutant(
        "check-ignores-a-silent-member",
        "replica/interface/status.py",
        " and have_all_responded",
        "",
        _CHECKER,
        "check_awaits_silent_member",
    ),
)
