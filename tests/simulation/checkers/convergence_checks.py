"""The guarantee of ``kvgossip check``, judged by the rows of the members."""

from collections.abc import Sequence
from itertools import permutations

from kvgossip.model.ids import ReplicaId, format_id
from tests.simulation.checkers.row_comparison import RowChecker
from tests.simulation.world.convergence_checks import PassedCheck
from tests.simulation.world.history import History
from tests.simulation.world.members import Contacts, Process
from tests.simulation.world.oracle.disk_oracle import DiskOracle

CONTACT_MS_MAX = 30_000
"""How long a member that has returned may go unnoticed, and so be left out of a check."""


class ChecksPassTruly(RowChecker):
    """When a check passes, each member that it lists reflects what the others had stored when it began.

    In a cluster with a runtime, the check must also list every member that is running and reachable.
    """

    busy_check_count = 0
    """The judged checks that passed with different roots."""

    def __init__(self, history: History, oracle: DiskOracle) -> None:
        super().__init__(history, oracle)
        self._contacts = Contacts()
        self._omitted: list[tuple[str, ReplicaId]] = []
        """The members that a node's check has left out. The next sample tells if they had just stopped."""

    def on_members_sampled(self, processes: Sequence[Process], now_ms: int) -> None:
        self._contacts.record(processes, now_ms)
        for node, replica in self._omitted:
            if self._contacts.durations_ms(node).get(replica, 0) > CONTACT_MS_MAX:
                raise self.fail(f"a check at {node} passes without {format_id(replica)}, which is running")
        self._omitted.clear()

    def on_check_passed(self, check: PassedCheck) -> None:
        omitted = self._contacts.durations_ms(check.node).keys() - {
            each.replica for each in check.report.members
        }
        self._omitted += ((check.node, replica) for replica in sorted(omitted))
        names = [name for name in check.after if not self._is_replaced([name], check.began_ms)]
        keys = self._judged_keys()
        for name, source in permutations(names, 2):
            if source not in check.before:  # it was created during the check
                continue
            if flaw := self._find_flaw(check.after[name], check.before[source], keys):
                raise self.fail(f"a check at {check.node} passes and lists {source}, but {name} {flaw}")
        self.busy_check_count += len(names) > 1 and not check.report.are_roots_equal
