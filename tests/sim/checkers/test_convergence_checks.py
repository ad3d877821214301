"""``ChecksPassTruly`` judges rows whatever the clocks claim, and exempts only what the guarantee does."""

import pytest

from kvgossip.model.encoding.entries import encode_entry
from kvgossip.replica.interface.status import ConvergenceReport
from tests.sim.scripted_history import KV, clock, dot, kv
from tests.simulation.checkers.convergence_checks import ChecksPassTruly
from tests.simulation.world.checker import Violation
from tests.simulation.world.convergence_checks import PassedCheck
from tests.simulation.world.history import ClientWrite, History
from tests.simulation.world.oracle.disk_oracle import DiskOracle
from tests.simulation.world.quorum_reads import StoredState

ENTRY = kv(dot(1, 1), 5, b"v")
EMPTY = StoredState(None, {}, clock(), True)
WITH_ROW = StoredState(None, {KV: encode_entry(ENTRY)}, clock(ENTRY.dot), True)
CLOCK_ONLY = WITH_ROW._replace(rows={})
BEGAN_MS = 10


def judge(before: list[StoredState], after: list[StoredState], *, replaced_ms: int = 0) -> None:
    """Judge a check at n0. The disk of n1 was last replaced at ``replaced_ms``."""
    history = History(lambda: replaced_ms)
    history.invoke(ClientWrite("n0", KV, ENTRY.value, None, None, 0))
    checker = ChecksPassTruly(history, DiskOracle())
    checker.on_disk_replaced("n1")
    states = ({f"n{number}": state for number, state in enumerate(each)} for each in (before, after))
    checker.on_check_passed(PassedCheck("n0", ConvergenceReport(()), BEGAN_MS, *states))


def test_clock_does_not_stand_in_for_a_row() -> None:
    with pytest.raises(Violation, match=r"n0.*n1 shows None"):
        judge([WITH_ROW, EMPTY], [WITH_ROW, CLOCK_ONLY])


def test_deleted_value_must_be_gone_even_without_a_tombstone() -> None:
    with pytest.raises(Violation, match="lists n1, but n0 shows"):
        judge([WITH_ROW, CLOCK_ONLY], [WITH_ROW, CLOCK_ONLY])


def test_newer_writes_and_unlisted_nodes_do_not_count() -> None:
    judge([EMPTY, EMPTY, WITH_ROW], [WITH_ROW, EMPTY])


def test_node_that_joins_during_the_check_needs_the_earlier_writes() -> None:
    with pytest.raises(Violation, match="n1 shows None"):
        judge([WITH_ROW], [WITH_ROW, EMPTY])


def test_only_a_disk_that_is_replaced_during_the_check_is_exempt() -> None:
    states = [WITH_ROW, EMPTY]
    judge(states, states, replaced_ms=BEGAN_MS)
    with pytest.raises(Violation, match="n1 shows None"):
        judge(states, states, replaced_ms=BEGAN_MS - 1)
