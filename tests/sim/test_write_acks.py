"""Disks that an operator replaces: what may be lost with them, and what may not."""

from kvgossip.sim.checkers.acked_writes_survive import AckedWritesSurvive
from kvgossip.sim.world.history import Outcome
from tests.sim.scripted_history import KV, Story, dot, kv
from tests.sim.test_checkers import broken

A1, A2 = dot(1, 1), dot(1, 2)


def erase(story: Story) -> None:
    """Mark lost writes as erased, as the simulated operator does after it has replaced a disk."""
    for operation in story.history.acked():
        if not story.ledger.is_held(operation):
            story.history.erase(operation)


def test_a_write_that_only_a_wiped_disk_held_is_erased_and_may_be_absent() -> None:
    story = Story(AckedWritesSurvive)
    write = story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.ledger.replace("n1", None)
    erase(story)
    assert write.outcome is Outcome.ERASED
    assert A1 in story.ledger.gone
    story.settle(1, 2, 3)


def test_a_write_that_another_disk_held_when_one_was_wiped_must_survive() -> None:
    story = Story(AckedWritesSurvive)
    write = story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.disk(2, {KV: kv(A1, 10, b"a")}, A1)
    story.ledger.replace("n1", None)
    erase(story)
    assert write.outcome is Outcome.ACKED
    with broken("AckedWritesSurvive"):
        story.settle(1)


def test_a_restored_disk_must_show_what_was_acknowledged_before_the_backup_and_no_more() -> None:
    story = Story(AckedWritesSurvive)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    backup = story.ledger.copy_disk("n1")
    later = story.write(1, KV, b"b", kv(A2, 20, b"b"))
    story.ledger.replace("n1", backup)
    erase(story)
    assert later.outcome is Outcome.ERASED
    story.restart(1)
    with broken("AckedWritesSurvive"):
        story.restart(1, rows={})
