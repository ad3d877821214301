"""Tests which acknowledged writes may be lost when an operator replaces a disk."""

from tests.sim.scripted_history import KV, ScriptedHistory, dot, expect_violation, kv
from tests.simulation.checkers.durability import AckedWritesSurvive
from tests.simulation.world.history import WriteOutcome

A1, A2 = dot(1, 1), dot(1, 2)


def erase(script: ScriptedHistory) -> None:
    """Mark lost writes as erased, as the simulated operator does after it has replaced a disk."""
    for operation in script.history.acked():
        if not script.oracle.is_stored(operation):
            script.history.mark_erased(operation)


def test_write_stored_only_on_a_wiped_disk_may_be_lost() -> None:
    script = ScriptedHistory(AckedWritesSurvive)
    write = script.write(1, KV, b"a", kv(A1, 10, b"a"))
    script.oracle.replace("n1", None)
    erase(script)
    assert write.outcome is WriteOutcome.ERASED
    assert A1 in script.oracle.erased
    script.settle(1, 2, 3)


def test_replicated_write_must_survive_a_wipe() -> None:
    script = ScriptedHistory(AckedWritesSurvive)
    write = script.write(1, KV, b"a", kv(A1, 10, b"a"))
    script.persist(2, {KV: kv(A1, 10, b"a")}, A1)
    script.oracle.replace("n1", None)
    erase(script)
    assert write.outcome is WriteOutcome.ACKED
    with expect_violation("AckedWritesSurvive"):
        script.settle(1)


def test_restored_disk_needs_only_writes_acknowledged_before_the_backup() -> None:
    script = ScriptedHistory(AckedWritesSurvive)
    script.write(1, KV, b"a", kv(A1, 10, b"a"))
    backup = script.oracle.copy_disk("n1")
    later = script.write(1, KV, b"b", kv(A2, 20, b"b"))
    script.oracle.replace("n1", backup)
    erase(script)
    assert later.outcome is WriteOutcome.ERASED
    script.restart(1)
    with expect_violation("AckedWritesSurvive"):
        script.restart(1, rows={})
