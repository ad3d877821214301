"""The guarantee of ``kvgossip check``, judged by the rows of the members."""

from itertools import permutations

from kvgossip.sim.checkers.row_comparison import RowChecker
from kvgossip.sim.world.convergence_checks import PassedCheck


class ChecksPassTruly(RowChecker):
    """When a check passes, each member that it lists reflects what the others had stored when it began."""

    busy_check_count = 0
    """The judged checks that passed with different roots."""

    def on_check_passed(self, check: PassedCheck) -> None:
        names = [name for name in check.after if not self._is_replaced([name], check.began_ms)]
        keys = self._judged_keys()
        for name, source in permutations(names, 2):
            if source not in check.before:  # it was created during the check
                continue
            if flaw := self._find_flaw(check.after[name], check.before[source], keys):
                raise self.fail(f"a check at {check.node} passes and lists {source}, but {name} {flaw}")
        self.busy_check_count += len(names) > 1 and not check.report.are_roots_equal
