"""Every checker passes a good history and fails a bad one: hand-made, a few steps each."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.node.interface.effects import Event
from kvgossip.node.interface.results import Refusal
from kvgossip.node.interface.status import Copies
from kvgossip.node.watches.cursor import Target
from kvgossip.node.write_path.operations import Condition
from kvgossip.sim.checkers.acked_writes_survive import AckedWritesSurvive
from kvgossip.sim.checkers.availability import AvailableAlone
from kvgossip.sim.checkers.bootstrap import WholeBeforeServing
from kvgossip.sim.checkers.convergence import Convergence
from kvgossip.sim.checkers.durable_before_seen import DurableBeforeSeen
from kvgossip.sim.checkers.handoff import LeavingHandsOver
from kvgossip.sim.checkers.monotonic_reads import MonotonicReads
from kvgossip.sim.checkers.no_lost_update import NoUnseenLoss
from kvgossip.sim.checkers.no_resurrection import NoResurrection
from kvgossip.sim.checkers.node_clock import NodeClockIsHonest
from kvgossip.sim.checkers.preconditions_hold import PreconditionsHold
from kvgossip.sim.checkers.read_your_writes import ReadYourWrites
from kvgossip.sim.checkers.unique_identity import OneIdentityEach
from kvgossip.sim.checkers.watchers_see_all import WatchersSeeAll
from kvgossip.sim.checkers.write_acks import CopiesAreReal
from kvgossip.sim.checkers.writes_supersede import WritesSupersede
from kvgossip.sim.checkers.wrong_clocks_are_corrected import WrongClocksAreCorrected
from kvgossip.sim.world.checker import Held, NodeLook, NodeState, Violation, Visit
from kvgossip.sim.world.disk_oracle import CLOCK_RECORD, HINT_RECORD
from kvgossip.sim.world.frames import FrameContents
from kvgossip.sim.world.history import Operation
from kvgossip.sim.world.scheduler import SECOND
from kvgossip.store.interface import Batch
from tests.sim.scripted_history import KV, MV, Story, clock, dot, kv, mv, seen

A1, A2, A3, B1, B2 = dot(1, 1), dot(1, 2), dot(1, 3), dot(2, 1), dot(2, 2)


@contextmanager
def broken(promise: str) -> Iterator[None]:
    with pytest.raises(Violation) as caught:
        yield
    assert caught.value.promise == promise


# -- Convergence


def test_convergence_holds_if_all_have_the_greatest_of_the_acknowledged_writes() -> None:
    story = Story(Convergence)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(2, KV, b"b", kv(B1, 20, b"b"))
    story.disk(1, {KV: kv(B1, 20, b"b")}, B1)
    story.disk(2, {}, A1)
    story.settle(1, 2)


def test_convergence_is_broken_by_two_nodes_that_differ() -> None:
    story = Story(Convergence)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    with broken("Convergence"):
        story.settle(1, 2)


def test_convergence_is_broken_by_equal_entries_and_different_clocks() -> None:
    story = Story(Convergence)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(2, KV, b"b", kv(B1, 20, b"b"))
    story.disk(1, {KV: kv(B1, 20, b"b")}, B1)
    with broken("Convergence"):
        story.settle(1, 2)


def test_convergence_is_broken_by_clocks_that_all_miss_a_dot() -> None:
    story = Story(Convergence)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(1, KV, b"b", kv(A2, 20, b"b"))
    story.disk(2, {KV: kv(A2, 20, b"b")}, A2)
    with broken("Convergence"):
        story.settle(2)


def test_convergence_is_broken_by_a_loser_that_all_agree_on() -> None:
    story = Story(Convergence)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(2, KV, b"b", kv(B1, 20, b"b"))
    story.disk(1, {}, B1)
    story.disk(2, {KV: kv(A1, 10, b"a")}, A1)
    with broken("Convergence"):
        story.settle(1, 2)


def test_a_write_of_unknown_outcome_may_be_there_or_not() -> None:
    for is_there in (False, True):
        story = Story(Convergence)
        story.write(1, KV, b"a", kv(A1, 10, b"a"))
        unknown = story.invoke(1, KV, b"b")
        if is_there:
            story.disk(1, {KV: kv(A2, 20, b"b")}, A2)
        story.history.lose(unknown)
        story.settle(1)


def test_convergence_is_broken_by_a_refused_write() -> None:
    story = Story(Convergence)
    story.refuse(story.invoke(1, KV, b"a"), Refusal.DISK_FULL)
    with broken("Convergence"):
        story.disk(1, {KV: kv(A1, 10, b"a")}, A1)


def test_convergence_is_broken_by_a_value_and_by_a_delete_that_nobody_wrote() -> None:
    for body in (b"invented", None):
        story = Story(Convergence)
        with broken("Convergence"):
            story.disk(1, {KV: kv(A1, 10, body)}, A1)


def test_convergence_is_broken_by_a_tombstone_in_the_place_of_a_value_that_nobody_deleted() -> None:
    story = Story(Convergence)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    with broken("Convergence"):
        story.disk(2, {KV: kv(A1, 10, None)}, A1)


# -- AckedWritesSurvive


def test_acknowledged_writes_survive_if_the_disk_shows_them_or_what_came_after() -> None:
    story = Story(AckedWritesSurvive)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.restart(1)
    story.write(1, KV, b"b", kv(A2, 20, b"b"))
    story.restart(1)


def test_acknowledged_writes_do_not_survive_an_emptied_disk() -> None:
    story = Story(AckedWritesSurvive)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    with broken("AckedWritesSurvive"):
        story.restart(1, rows={})


def test_an_acknowledged_sibling_that_is_gone_after_a_restart_did_not_survive() -> None:
    story = Story(AckedWritesSurvive)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, b"b", mv([A2], (A1, b"a"), (A2, b"b")))
    with broken("AckedWritesSurvive"):
        story.restart(1, rows={MV: mv([A2], (A2, b"b"))})


def test_an_acknowledged_write_must_be_there_at_the_end() -> None:
    story = Story(AckedWritesSurvive)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    with broken("AckedWritesSurvive"):
        story.settle(2)


# -- NoResurrection


def test_a_value_written_after_a_delete_is_no_resurrection() -> None:
    story = Story(NoResurrection)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(1, KV, None, kv(A2, 20, None))
    story.write(1, KV, b"b", kv(A3, 30, b"b"))
    story.settle(1)


def test_a_kv_value_that_comes_back_where_its_delete_was_held_is_a_resurrection() -> None:
    story = Story(NoResurrection)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(1, KV, None, kv(A2, 20, None))
    with broken("NoResurrection"):
        story.disk(1, {KV: kv(A1, 10, b"a")})


def test_a_read_that_shows_a_deleted_value_again_is_a_resurrection() -> None:
    story = Story(NoResurrection)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    deleted = mv([A2], (A2, None))
    story.write(1, MV, None, deleted, context=seen(A1))
    story.checker.on_read("n1", MV, mv([A1], (A1, b"a")))  # it may lag behind its disk
    story.checker.on_read("n1", MV, deleted)
    with broken("NoResurrection"):
        story.checker.on_read("n1", MV, mv([A1], (A1, b"a")))


def test_an_mv_value_that_comes_back_after_its_vector_entry_was_dropped_is_a_resurrection() -> None:
    story = Story(NoResurrection)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, None, mv([A2], (A2, None)), context=seen(A1))
    with broken("NoResurrection"):
        story.disk(1, {MV: mv([A1], (A1, b"a"))})


def test_who_only_heard_of_a_delete_from_a_client_may_still_show_its_value() -> None:
    """The client was shown the delete elsewhere, and never the value."""
    story = Story(NoResurrection)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, None, mv([A2], (A2, None)), context=seen(A1))
    only_b = mv([B1], (B1, b"b"))
    story.write(2, MV, b"b", MvRegister(only_b.cover.with_dots([A2]), only_b.siblings))
    story.disk(2, {MV: mv([A2, B1], (A1, b"a"), (B1, b"b"))}, A1)
    story.disk(2, {MV: mv([A2, B1], (B1, b"b"))}, A2)
    with broken("NoResurrection"):
        story.disk(2, {MV: mv([A2, B1], (A1, b"a"), (B1, b"b"))})


def test_a_deleted_value_on_any_node_at_the_end_is_a_resurrection() -> None:
    story = Story(NoResurrection)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.disk(2, {KV: kv(A1, 10, b"a")}, A1)
    story.write(1, KV, None, kv(A2, 20, None))
    with broken("NoResurrection"):
        story.settle(1, 2)


# -- NoUnseenLoss


def test_a_value_may_go_by_a_write_whose_client_had_been_shown_it() -> None:
    story = Story(NoUnseenLoss)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, b"b", mv([A2], (A1, b"a"), (A2, b"b")))
    story.write(1, MV, b"c", mv([A3], (A3, b"c")), context=seen(A2), shown=[b"a", b"b"])
    story.settle(1)


def test_a_context_alone_replaces_nothing() -> None:
    """A value that the context covers is lost if the client was never shown it."""
    story = Story(NoUnseenLoss)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, b"b", mv([A2], (A1, b"a"), (A2, b"b")))
    with broken("NoUnseenLoss"):
        story.write(1, MV, b"c", mv([A3], (A3, b"c")), context=seen(A2), shown=[b"b"])


def test_a_value_may_go_by_way_of_another_that_had_replaced_it() -> None:
    story = Story(NoUnseenLoss)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.disk(2, {MV: mv([A1], (A1, b"a"))}, A1)
    story.write(1, MV, b"b", mv([A2], (A2, b"b")), context=seen(A1), shown=[b"a"])
    after = mv([A2, B1], (B1, b"c"))
    story.write(2, MV, b"c", after, context=seen(A2), shown=[b"b"])
    story.settle(2)


def test_a_delete_without_a_context_covers_what_its_answer_says() -> None:
    story = Story(NoUnseenLoss)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, None, mv([A2], (A2, None)))
    story.settle(1)


def test_an_equal_value_or_an_expiry_is_no_loss() -> None:
    story = Story(NoUnseenLoss)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, b"a", mv([A2], (A2, b"a")))
    for now_ms, is_lawful in ((50_000, True), (0, False)):
        story = Story(NoUnseenLoss)
        story.history.wall_ms = lambda now_ms=now_ms: now_ms  # type: ignore[misc]
        operation = story.invoke(1, MV, b"a")
        operation.value = Value(b"a", "", 40_000)
        story.disk(1, {MV: mv([A1], (A1, b"a"))}, A1)
        story.ack(operation, A1, 1, seen(A1))
        if is_lawful:
            story.disk(2, {MV: mv([A1, B1], (B1, b"b"))}, A1, B1)
        else:
            with broken("NoUnseenLoss"):
                story.disk(2, {MV: mv([A1, B1], (B1, b"b"))}, A1, B1)


def test_a_write_of_unknown_outcome_may_have_replaced_what_its_client_was_shown_and_no_more() -> None:
    for shown, is_lawful in (([b"a"], True), ([b"x"], False)):
        story = Story(NoUnseenLoss)
        story.write(1, MV, b"a", mv([A1], (A1, b"a")))
        unknown = story.invoke(1, MV, b"b", context=seen(A1), shown=shown)
        story.history.lose(unknown)
        after = mv([A2, B1], (A2, b"b"))
        if is_lawful:
            story.disk(1, {MV: after}, A2)
        else:
            with broken("NoUnseenLoss"):
                story.disk(1, {MV: after}, A2)


def test_a_delete_of_unknown_outcome_may_have_gone_unseen_behind_a_later_write_of_its_node() -> None:
    for node, is_lawful in ((1, True), (2, False)):
        story = Story(NoUnseenLoss)
        held = mv([A1], (A1, b"a"))
        story.write(1, MV, b"a", held)
        story.history.lose(story.invoke(node, MV, None, before=held))
        story.invoke(1, MV, b"b")
        if is_lawful:
            story.disk(1, {MV: mv([A3], (A3, b"b"))}, A2, A3)
        else:
            with broken("NoUnseenLoss"):
                story.disk(1, {MV: mv([A3], (A3, b"b"))}, A2, A3)


def test_an_entry_that_claims_a_write_which_is_not_there_loses_it() -> None:
    story = Story(NoUnseenLoss)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    with broken("NoUnseenLoss"):
        story.disk(2, {MV: mv([A1, B1], (B1, b"b"))}, B1)


def test_a_kv_row_never_goes_down_in_the_order_and_ties_go_down_to_the_replica() -> None:
    story = Story(NoUnseenLoss)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    story.disk(1, {KV: kv(B1, 10, b"b")}, B1)
    with broken("NoUnseenLoss"):
        story.disk(1, {KV: kv(A1, 10, b"a")})


# -- OneIdentityEach


def test_two_nodes_never_end_as_one_member() -> None:
    story = Story(OneIdentityEach)
    story.settle(1, 2)
    story.replicas[2] = ReplicaId(1)
    with broken("OneIdentityEach"):
        story.settle(1, 2)


# -- WritesSupersede


def test_a_kv_write_supersedes_what_its_node_showed() -> None:
    story = Story(WritesSupersede)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(1, KV, b"b", kv(A2, 11, b"b"), before=kv(A1, 10, b"a"))


def test_a_kv_write_below_what_its_node_showed_is_broken() -> None:
    story = Story(WritesSupersede)
    with broken("WritesSupersede"):
        story.write(1, KV, b"a", kv(A1, 10, b"a"), before=kv(B1, 11, b"b"))


def test_a_local_kv_write_that_goes_down_in_the_order_supersedes_nothing() -> None:
    story = Story(WritesSupersede)
    story.disk(1, {KV: kv(B1, 10, b"b")}, B1)
    with broken("WritesSupersede"):
        story.disk(1, {KV: kv(A1, 9, b"a")}, A1)


def test_what_a_context_had_seen_does_not_stand_beside_its_write() -> None:
    story = Story(WritesSupersede)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    story.write(1, MV, b"b", mv([A2], (A2, b"b")), context=seen(A1))
    with broken("WritesSupersede"):
        story.disk(2, {MV: mv([A2], (A1, b"a"), (A2, b"b"))}, A1, A2)


def test_the_answer_to_an_mv_write_covers_the_context_sent_and_its_own_dot() -> None:
    for answered in (seen(A2), seen(B1)):
        story = Story(WritesSupersede)
        operation = story.invoke(1, MV, b"b", context=seen(B1))
        with broken("WritesSupersede"):
            story.ack(operation, A2, 2, answered)
    story = Story(WritesSupersede)
    story.ack(story.invoke(1, MV, b"b", context=seen(B1)), A2, 2, seen(A2, B1))


def test_the_answer_to_an_mv_write_covers_no_value_that_stands_beside_it() -> None:
    for answered, is_lawful in ((VersionVector().with_dots([A2]), True), (seen(A2), False)):
        story = Story(WritesSupersede)
        operation = story.invoke(1, MV, b"b")
        story.disk(1, {MV: mv([A2], (A1, b"a"), (A2, b"b"))}, A1, A2)
        if is_lawful:
            story.ack(operation, A2, 2, answered)
        else:
            with broken("WritesSupersede"):
                story.ack(operation, A2, 2, answered)


def test_a_delete_without_a_context_covers_what_its_node_showed() -> None:
    story = Story(WritesSupersede)
    operation = story.invoke(1, MV, None, before=mv([B1], (B1, b"b")))
    with broken("WritesSupersede"):
        story.ack(operation, A1, 1, seen(A1))


# -- DurableBeforeSeen


def test_an_acknowledgement_after_the_commit_is_fine_and_before_it_is_not() -> None:
    story = Story(DurableBeforeSeen)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    with broken("DurableBeforeSeen"):
        story.ack(story.invoke(1, KV, b"b"), A2, 20)


def test_an_acknowledged_write_that_was_superseded_in_the_same_batch_is_fine() -> None:
    story = Story(DurableBeforeSeen)
    first, second = story.invoke(1, KV, b"a"), story.invoke(1, KV, b"b")
    story.disk(1, {KV: kv(A2, 11, b"b")}, A1, A2)
    story.ack(first, A1, 10)
    story.ack(second, A2, 11)


def test_a_frame_may_show_what_is_or_was_on_the_disk_and_nothing_else() -> None:
    story = Story(DurableBeforeSeen)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    story.disk(1, {KV: kv(A2, 20, b"b")}, A2)
    on_disk = story.ledger.disks["n1"]
    for entry in (kv(A1, 10, b"a"), kv(A2, 20, b"b")):
        story.checker.on_sent("n1", FrameContents("RumorPush", entries=((KV, entry),)), "n2")
    story.checker.on_sent(
        "n1", FrameContents("ClockShare", clocks=(clock(A1),), roots=(on_disk.root, 0), dots=(A2,)), "n2"
    )
    for contents in (
        FrameContents("RumorPush", entries=((KV, kv(A3, 30, b"c")),)),
        FrameContents("RumorPush", entries=((MV, mv([A3], (A3, b"c"))),)),
        FrameContents("Chunk", digests=((KV, 1),)),
        FrameContents("ClockShare", clocks=(clock(A1, A2, A3),)),
        FrameContents("ExchangeOpen", roots=(1,)),
        FrameContents("Hello", dots=(A3,)),
        FrameContents("Hello", heard_of=(B1,)),
    ):
        with broken("DurableBeforeSeen"):
            story.checker.on_sent("n1", contents, "n2")


def test_a_read_that_shows_a_staged_write_is_early() -> None:
    story = Story(DurableBeforeSeen)
    story.checker.on_read("n1", KV, None)
    with broken("DurableBeforeSeen"):
        story.checker.on_read("n1", KV, kv(A1, 10, b"a"))


def test_nobody_holds_or_covers_a_dot_before_its_issuer() -> None:
    story = Story(DurableBeforeSeen)
    with broken("DurableBeforeSeen"):
        story.disk(2, {KV: kv(A1, 10, b"a")}, A1)
    story = Story(DurableBeforeSeen)
    with broken("DurableBeforeSeen"):
        story.disk(2, {}, A1)


def test_a_dot_names_one_write() -> None:
    story = Story(DurableBeforeSeen)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    with broken("DurableBeforeSeen"):
        story.disk(1, {KV: kv(A1, 20, b"b")})


# -- NodeClockIsHonest


def test_a_clock_may_cover_what_is_held_or_was_superseded() -> None:
    story = Story(NodeClockIsHonest)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(1, KV, b"b", kv(A2, 20, b"b"))
    story.disk(2, {KV: kv(A2, 20, b"b")}, A2)
    story.disk(2, {}, A1)
    story.settle(1, 2)


def test_a_clock_that_covers_what_is_not_held_lies() -> None:
    story = Story(NodeClockIsHonest)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    with broken("NodeClockIsHonest"):
        story.disk(2, {}, A1)


def test_a_clock_that_covers_a_lost_sibling_lies() -> None:
    story = Story(NodeClockIsHonest)
    story.write(1, MV, b"a", mv([A1], (A1, b"a")))
    with broken("NodeClockIsHonest"):
        story.disk(2, {MV: mv([A1, B1], (B1, b"b"))}, A1, B1)


def test_a_clock_that_forgets_a_dot_or_misses_one_of_an_entry_lies() -> None:
    story = Story(NodeClockIsHonest)
    with broken("NodeClockIsHonest"):
        story.disk(1, {KV: kv(A1, 10, b"a")})
    story = Story(NodeClockIsHonest)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    story.ledger.disks["n1"].clock = clock(A1, A2)
    forgetful = Batch(meta={CLOCK_RECORD: encode_clock(clock(A1))})
    durable = story.ledger.apply("n1", forgetful)
    with broken("NodeClockIsHonest"):
        story.checker.on_durable(durable)


# -- AvailableAlone


def test_a_write_that_is_answered_at_once_is_fine() -> None:
    story = Story(AvailableAlone)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.settle(1)


def test_a_write_that_waits_longer_than_its_disk_is_broken_unless_excused() -> None:
    for is_excused in (True, False):
        story = Story(AvailableAlone)
        operation = story.invoke(1, KV, b"a")
        operation.is_excused = is_excused
        story.now_us = 1 * SECOND
        if is_excused:
            story.ack(operation, A1, 10)
        else:
            with broken("AvailableAlone"):
                story.ack(operation, A1, 10)


def test_a_refusal_without_a_reason_is_broken() -> None:
    story = Story(AvailableAlone)
    with broken("AvailableAlone"):
        story.refuse(story.invoke(1, KV, b"a"), Refusal.OVERLOADED)


def test_a_write_that_is_never_answered_is_broken() -> None:
    story = Story(AvailableAlone)
    story.invoke(1, KV, b"a")
    with broken("AvailableAlone"):
        story.settle(1)


# -- PreconditionsHold


def conditional(story: Story, body: bytes, condition: Condition) -> Operation:
    operation = story.invoke(1, KV, body)
    operation.condition = condition
    held = story.ledger.disks["n1"].row_digests.get(KV)
    operation.version_before = None if held is None else f"{held:032x}"
    return operation


def test_two_writes_that_both_replaced_one_version_break_a_precondition() -> None:
    story = Story(PreconditionsHold)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    demand = Condition(if_match=(f"{story.ledger.disks['n1'].row_digests[KV]:032x}",))
    first, second = conditional(story, b"b", demand), conditional(story, b"c", demand)
    story.disk(1, {KV: kv(A3, 12, b"c")}, A2, A3)
    story.ack(first, A2, 11)
    with broken("PreconditionsHold"):
        story.ack(second, A3, 12)


def test_a_refusal_for_a_version_that_is_there_breaks_a_precondition() -> None:
    story = Story(PreconditionsHold)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    held = f"{story.ledger.disks['n1'].row_digests[KV]:032x}"
    story.refuse(conditional(story, b"b", Condition(if_match=("0",))), Refusal.PRECONDITION_FAILED)
    with broken("PreconditionsHold"):
        story.refuse(conditional(story, b"c", Condition(if_match=(held,))), Refusal.PRECONDITION_FAILED)


def test_a_version_that_came_after_the_call_may_be_refused() -> None:
    """The refusal waits for a batch, and a merge brings the version into the same batch."""
    story = Story(PreconditionsHold)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    story.write(2, KV, b"b", kv(B1, 11, b"b"))
    elsewhere = f"{story.ledger.disks['n2'].row_digests[KV]:032x}"
    operation = conditional(story, b"c", Condition(if_match=(elsewhere,)))
    story.disk(1, {KV: kv(B1, 11, b"b")}, B1)
    story.refuse(operation, Refusal.PRECONDITION_FAILED)


def test_a_write_that_demanded_no_value_and_replaced_one_breaks_a_precondition() -> None:
    story = Story(PreconditionsHold)
    with broken("PreconditionsHold"):  # ``Story.ack`` answers that nothing was created
        story.ack(conditional(story, b"b", Condition(if_none_match=("*",))), A1, 10)


# -- WrongClocksAreCorrected


def look(node: str, goes_by_ms: int, *, offset_ms: int = 9_000_000, live_count: int = 2) -> NodeLook:
    return NodeLook(node, offset_ms, goes_by_ms, goes_by_ms - offset_ms, live_count)


def clock_wrong(*, heard: int) -> Event:
    return Event("clock-wrong", {"correction_ms": -9_000_000, "heard": heard})


def test_a_node_adopts_no_clock_by_the_word_of_one_other() -> None:
    checker = Story(WrongClocksAreCorrected).checker
    checker.on_event("n1", clock_wrong(heard=2))
    with broken("WrongClocksAreCorrected"):
        checker.on_event("n2", clock_wrong(heard=1))


def test_a_node_that_was_corrected_may_be_so_again_by_the_word_of_one_other() -> None:
    story = Story(WrongClocksAreCorrected)
    story.checker.on_event("n1", clock_wrong(heard=2))
    story.checker.on_event("n1", clock_wrong(heard=1))
    story.ledger.apply("n1", Batch(meta={HINT_RECORD: b"-9000000"}))
    story.restart(1)
    story.checker.on_event("n1", clock_wrong(heard=1))
    story.ledger.apply("n1", Batch(meta={HINT_RECORD: None}))
    story.restart(1)
    with broken("WrongClocksAreCorrected"):
        story.checker.on_event("n1", clock_wrong(heard=1))


def test_a_node_whose_clock_has_jumped_may_stay_with_the_time_before() -> None:
    checker = Story(WrongClocksAreCorrected).checker
    checker.on_looked([look("n1", 0, offset_ms=0)])
    checker.on_event("n1", clock_wrong(heard=1))
    checker.on_looked([look("n1", 0)])
    checker = Story(WrongClocksAreCorrected).checker
    checker.on_looked([look("n1", 9_000_000)])
    checker.on_event("n1", clock_wrong(heard=1))
    with broken("WrongClocksAreCorrected"):
        checker.on_looked([look("n1", 0)])


def test_a_correction_holds_when_a_peer_goes_away() -> None:
    checker = Story(WrongClocksAreCorrected).checker
    checker.on_looked([look("n1", 0)])
    for live_count in (1, 0):
        checker.on_looked([look("n1", 100, live_count=live_count)])
    with broken("WrongClocksAreCorrected"):
        checker.on_looked([look("n1", 9_000_000, live_count=1)])


def test_two_clocks_that_were_set_alike_may_count() -> None:
    checker = Story(WrongClocksAreCorrected).checker
    twin = look("n2", 9_000_100, offset_ms=9_000_100, live_count=1)
    checker.on_looked([look("n1", 0), twin])
    checker.on_looked([look("n1", 9_000_000, live_count=1), twin])


def test_a_correction_holds_until_three_voices_say_otherwise_or_the_node_restarts() -> None:
    story = Story(WrongClocksAreCorrected)
    story.checker.on_looked([look("n1", 0)])
    story.checker.on_event("n1", Event("clock-right", {"heard": 2}))
    story.checker.on_looked([look("n1", 9_000_000, live_count=1)])
    story.checker.on_looked([look("n1", 0)])
    story.restart(1)
    story.checker.on_looked([look("n1", 9_000_000, live_count=1)])


def test_at_the_end_every_clock_is_near_the_middle_one() -> None:
    for goes_by_ms in (0, 9_000_000):
        checker = Story(WrongClocksAreCorrected).checker
        right = [look(f"n{i}", 20 * i, offset_ms=20 * i) for i in (1, 2)]
        checker.on_looked([*right, look("n3", goes_by_ms)])
        if goes_by_ms == 0:
            checker.on_settled([])
        else:
            with broken("WrongClocksAreCorrected"):
                checker.on_settled([])


# -- WatchersSeeAll


def test_a_watcher_may_miss_steps_but_not_go_back() -> None:
    checker = Story(WatchersSeeAll).checker
    old, new, deleted = kv(A1, 10, b"a"), kv(A3, 30, b"c"), kv(A2, 20, None)
    checker.on_shown("w", KV, None, old)
    checker.on_shown("w", KV, old, new)
    checker.on_shown("w", KV, deleted, kv(A3, 5, b"after the delete was forgotten"))
    with broken("WatchersSeeAll"):
        checker.on_shown("w", KV, new, old)


def test_a_watcher_is_not_shown_again_what_was_deleted() -> None:
    checker = Story(WatchersSeeAll).checker
    old, deleted = kv(A1, 10, b"a"), kv(A2, 20, None)
    checker.on_shown("w", KV, old, deleted)
    with broken("WatchersSeeAll"):
        checker.on_shown("w", KV, deleted, old)


def test_a_watcher_may_be_shown_another_delete_of_what_is_deleted() -> None:
    checker = Story(WatchersSeeAll).checker
    first, second, both = mv([A1], (A1, None)), mv([B1], (B1, None)), mv([A1, B1], (A1, None), (B1, None))
    checker.on_shown("w", MV, None, first)
    checker.on_shown("w", MV, first, second)
    checker.on_shown("w", MV, second, both)


def test_a_watcher_ends_with_what_the_nodes_hold() -> None:
    checker = Story(WatchersSeeAll).checker
    entry = kv(A1, 10, b"a")
    states = [
        NodeState("n1", "", clock(A1), {KV: entry, MV: mv([B1], (B1, b"m"))}, ReplicaId(1), ReplicaId(1))
    ]
    target = Target((KV,))
    checker.on_watched("w", target, {KV: Held(entry, entry.value)}, states, 0)
    for held in ({}, {KV: Held(entry, None)}, {KV: Held(kv(B1, 20, b"b"), Value(b"b"))}):
        with broken("WatchersSeeAll"):
            checker.on_watched("w", target, held, states, 0)


def test_a_watcher_may_have_seen_a_value_expire_before_the_clocks_were_set_back() -> None:
    story = Story(WatchersSeeAll)
    entry = LwwRegister(A1, Stamp(10), Value(b"a", expires_ms=5_000_000))
    states = [NodeState("n1", "", clock(A1), {KV: entry}, ReplicaId(1), ReplicaId(1))]
    with broken("WatchersSeeAll"):
        story.checker.on_watched("w", Target((KV,)), {}, states, 0)
    story.history.wall_ms = lambda: 6_000_000
    story.checker.on_watched("w", Target((KV,)), {}, states, 0)


def test_a_watcher_that_was_shown_everything_holds_what_its_node_holds() -> None:
    checker = Story(WatchersSeeAll).checker
    entry, later, deleted = kv(A1, 10, b"a"), kv(A2, 20, b"b"), kv(A2, 20, None)
    checker.on_present("w", {KV: entry}, {KV: entry})
    checker.on_present("w", {}, {KV: deleted})
    for rows in ({}, {KV: later}, {KV: deleted}, {KV: entry, MV: mv([B1], (B1, b"m"))}):
        with broken("WatchersSeeAll"):
            checker.on_present("w", {KV: entry}, rows)


# -- sessions and copies


def visit(
    entry: Entry | None, before: Entry | None = None, wrote: Operation | None = None, *forgotten: Dot
) -> Visit:
    frontier = GcHorizon(1, clock(*forgotten), Stamp(99)) if forgotten else None
    return Visit("visitor", KV, entry, before, wrote, frontier)


def test_a_session_that_reads_something_older_goes_back() -> None:
    checker = Story(MonotonicReads).checker
    old, new = kv(A1, 10, b"a"), kv(A2, 20, b"b")
    checker.on_visited(visit(new, old))
    checker.on_visited(visit(None, old, None, A1))
    for shown in (old, None):
        with broken("MonotonicReads"):
            checker.on_visited(visit(shown, new))


def test_a_session_that_reads_a_value_again_which_it_had_seen_gone_goes_back() -> None:
    """Also if the delete was forgotten, and if another client would be right to find the value new."""
    old, new = kv(A1, 10, b"a"), kv(B1, 20, b"b")
    for gone in (None, kv(A2, 15, None), new):
        checker = Story(MonotonicReads).checker
        checker.on_visited(visit(old))
        checker.on_visited(visit(gone, old, None, A1))
        checker.on_visited(visit(None, gone, None, A1, A2, B1))
        with broken("MonotonicReads"):
            checker.on_visited(visit(old, None, None, A1, A2, B1))


def test_a_session_that_does_not_find_its_write_is_broken() -> None:
    story = Story(ReadYourWrites)
    wrote = story.write(1, KV, b"b", kv(A2, 20, b"b"))
    story.checker.on_visited(visit(kv(B1, 30, b"c"), None, wrote))
    story.checker.on_visited(visit(None, None, wrote, A2))
    for shown in (kv(A1, 10, b"a"), None):
        with broken("ReadYourWrites"):
            story.checker.on_visited(visit(shown, None, wrote))


def test_whoever_is_said_to_have_a_write_must_have_it_on_its_disk() -> None:
    story = Story(CopiesAreReal)
    story.write(1, KV, b"a", kv(A1, 10, b"a"))
    copies = Copies(A1, ())
    story.checker.on_copies(copies, {ReplicaId(1): ["n1"], ReplicaId(9): []})
    with broken("CopiesAreReal"):
        story.checker.on_copies(copies, {ReplicaId(2): ["n2"]})


# -- WholeBeforeServing


@pytest.mark.parametrize("event", ["catching-up", "copy-incomplete"])
def test_a_node_that_copies_serves_all_or_says_that_it_has_a_part(event: str) -> None:
    story = Story(WholeBeforeServing)
    one, two = kv(A1, 10, b"a"), mv([A2], (A2, b"b"))
    story.disk(1, {KV: one, MV: two}, A1, A2)
    story.checker.on_started("n2")
    story.checker.on_event("n2", Event("catching-up", {}))
    story.disk(2, {KV: one}, A1)
    if event == "catching-up":
        with broken("WholeBeforeServing"):
            story.checker.on_serving("n2", {"n1"})
        story.checker.on_serving("n2", set())
        story.disk(2, {MV: two}, A2)
    else:
        story.checker.on_event("n2", Event(event, {}))
    story.checker.on_serving("n2", {"n1"})


def test_a_damaged_disk_owes_a_copy_no_key_that_it_got_after_the_copy_began() -> None:
    story = Story(WholeBeforeServing)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    story.checker.on_started("n2")
    story.checker.on_event("n2", Event("catching-up", {}))
    story.disk(1, {MV: mv([A2], (A2, b"b"))}, A2)
    story.checker.on_replaced("n1")
    story.checker.on_damaged("n1")
    story.disk(2, {KV: kv(A1, 10, b"a")}, A1)
    story.checker.on_serving("n2", {"n1"})


def test_a_copy_that_another_node_was_found_to_have_completed_is_as_good_as_the_first() -> None:
    """``n1`` has written more by the time at which ``n2`` starts."""
    story = Story(WholeBeforeServing)
    first = {KV: kv(A1, 10, b"a")}
    story.disk(1, first, A1)
    story.checker.on_started("n3")
    story.checker.on_event("n3", Event("catching-up", {}))
    story.disk(1, {MV: mv([A2], (A2, b"b"))}, A2)
    story.checker.on_started("n2")
    story.checker.on_event("n2", Event("catching-up", {}))
    for number in (2, 3):
        story.disk(number, first, A1)
    story.checker.on_serving("n3", {"n1"})
    story.checker.on_serving("n2", {"n1", "n3"})


def test_an_empty_node_that_stops_copying_is_no_measure_for_another() -> None:
    story = Story(WholeBeforeServing)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    for node in ("n2", "n3"):
        story.checker.on_started(node)
        story.checker.on_event(node, Event("catching-up", {}))
    story.checker.on_serving("n3", {"n2"})
    with broken("WholeBeforeServing"):
        story.checker.on_serving("n2", {"n1", "n3"})


@pytest.mark.parametrize("is_member", [True, False])
def test_a_node_between_two_clusters_is_a_measure_only_for_the_cluster_that_it_joined(
    is_member: bool,
) -> None:
    story = Story(WholeBeforeServing)
    first = {KV: kv(A1, 10, b"a")}
    story.disk(1, {**first, MV: mv([A2], (A2, b"b"))}, A1, A2)
    story.disk(3, first, A1)
    story.ledger.strangers.add("n3")
    story.ledger.undecided.add("n3")
    story.checker.on_started("n2")
    story.checker.on_event("n2", Event("catching-up", {}))
    story.disk(2, first, A1)
    if is_member:
        story.checker.on_serving("n2", {"n1", "n3"})
    else:
        with broken("WholeBeforeServing"):
            story.checker.on_serving("n2", {"n1"})


# -- LeavingHandsOver


def two_that_leave() -> Story:
    """``n1`` has a write, and ``n2`` gets it when both have begun to leave."""
    story = Story(LeavingHandsOver)
    story.disk(1, {KV: kv(A1, 10, b"a")}, A1)
    story.checker.on_leaving("n1")
    story.checker.on_leaving("n2")
    story.disk(2, {KV: kv(A1, 10, b"a")}, A1)
    return story


def test_a_write_that_only_leaving_nodes_hold_is_not_handed_over() -> None:
    with broken("LeavingHandsOver"):
        two_that_leave().checker.on_left("n1", 0, {"n1", "n2", "n3"})


def test_a_node_may_leave_if_it_reports_its_writes_or_all_leave_or_one_that_stays_has_them() -> None:
    two_that_leave().checker.on_left("n1", 1, {"n1", "n2", "n3"})
    two_that_leave().checker.on_left("n1", 0, {"n1", "n2"})
    story = two_that_leave()
    story.disk(3, {KV: kv(A1, 10, b"a")}, A1)
    story.checker.on_left("n1", 0, {"n1", "n2", "n3"})
