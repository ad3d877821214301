"""Each checker accepts valid histories and rejects invalid ones, in short scripted scenarios."""

import pytest

from kvgossip.lab.sim.scheduler import SECOND
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Timestamp
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.gc.horizon import GcHorizon
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.interface.effects import Event
from kvgossip.replica.interface.results import RejectReason
from kvgossip.replica.interface.status import MemberAckStatus, MemberStatus, WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal, Quorum
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Condition
from kvgossip.store.interface import CommitBatch
from kvgossip.wire.codec import encode
from kvgossip.wire.messages import RumorId, RumorIds
from tests.replica.membership.swim.tables import member
from tests.sim.scripted_history import (
    KV,
    MV,
    ScriptedHistory,
    clock,
    dot,
    expect_violation,
    kv,
    mv,
    seen,
    start_bootstrap,
)
from tests.simulation.checkers.bootstrap import WholeBeforeServing
from tests.simulation.checkers.convergence import AvailableAlone, Convergence
from tests.simulation.checkers.deletes import NoResurrection
from tests.simulation.checkers.durability import (
    AckedWritesSurvive,
    CopiesAreReal,
    DurableBeforeSeen,
    LeavingHandsOver,
)
from tests.simulation.checkers.identity import OneIdentityEach
from tests.simulation.checkers.node_clock import NodeClockIsHonest
from tests.simulation.checkers.sessions import MonotonicReads, ReadYourWrites, WatchersSeeAll
from tests.simulation.checkers.writes import NoUnseenLoss, PreconditionsHold, WritesSupersede
from tests.simulation.checkers.wrong_clocks_are_corrected import WrongClocksAreCorrected
from tests.simulation.world.checker import Checker, ClockSample, NodeState, SessionRead, WatchedEntry
from tests.simulation.world.frames import FrameContents, read_frame
from tests.simulation.world.history import ClientWrite
from tests.simulation.world.oracle.disk_view import CLOCK_RECORD, CORRECTION_RECORD

A1, A2, A3, B1, B2 = dot(1, 1), dot(1, 2), dot(1, 3), dot(2, 1), dot(2, 2)


def with_kv_write(checker: type[Checker]) -> ScriptedHistory:
    script = ScriptedHistory(checker)
    script.write(1, KV, b"a", kv(A1, 10, b"a"))
    return script


def with_mv_write(checker: type[Checker]) -> ScriptedHistory:
    script = ScriptedHistory(checker)
    script.write(1, MV, b"a", mv([A1], (A1, b"a")))
    return script


# -- Convergence


@pytest.mark.parametrize(
    ("at_first", "at_second", "is_valid"),
    [
        pytest.param({KV: kv(B1, 20, b"b")}, ({}, A1), True, id="converged"),
        pytest.param({KV: kv(B1, 20, b"b")}, ({},), False, id="different clocks"),
        pytest.param({}, ({KV: kv(A1, 10, b"a")}, A1), False, id="all keep the losing write"),
    ],
)
def test_all_must_have_the_greatest_write_and_equal_clocks(at_first, at_second, is_valid: bool) -> None:
    script = with_kv_write(Convergence)
    script.write(2, KV, b"b", kv(B1, 20, b"b"))
    script.persist(1, at_first, B1)
    script.persist(2, *at_second)
    with expect_violation("Convergence", unless=is_valid):
        script.settle(1, 2)


def test_convergence_fails_if_two_nodes_differ() -> None:
    script = with_kv_write(Convergence)
    with expect_violation("Convergence"):
        script.settle(1, 2)


def test_convergence_fails_if_all_clocks_miss_a_dot() -> None:
    script = with_kv_write(Convergence)
    script.write(1, KV, b"b", kv(A2, 20, b"b"))
    script.persist(2, {KV: kv(A2, 20, b"b")}, A2)
    with expect_violation("Convergence"):
        script.settle(2)


def test_write_with_unknown_outcome_may_or_may_not_be_applied() -> None:
    for is_applied in (False, True):
        script = with_kv_write(Convergence)
        unknown = script.invoke(1, KV, b"b")
        if is_applied:
            script.persist(1, {KV: kv(A2, 20, b"b")}, A2)
        script.history.mark_unknown(unknown)
        script.settle(1)


def test_convergence_fails_if_a_rejected_write_is_stored() -> None:
    script = ScriptedHistory(Convergence)
    script.reject(script.invoke(1, KV, b"a"), RejectReason.DISK_FULL)
    with expect_violation("Convergence"):
        script.persist(1, {KV: kv(A1, 10, b"a")}, A1)


def test_convergence_fails_on_a_value_or_delete_that_no_client_wrote() -> None:
    for body in (b"invented", None):
        script = ScriptedHistory(Convergence)
        with expect_violation("Convergence"):
            script.persist(1, {KV: kv(A1, 10, body)}, A1)


def test_convergence_fails_if_a_live_value_becomes_a_tombstone() -> None:
    script = with_kv_write(Convergence)
    with expect_violation("Convergence"):
        script.persist(2, {KV: kv(A1, 10, None)}, A1)


# -- AckedWritesSurvive


def test_durability_holds_if_the_disk_has_the_write_or_a_later_one() -> None:
    script = with_kv_write(AckedWritesSurvive)
    script.restart(1)
    script.write(1, KV, b"b", kv(A2, 20, b"b"))
    script.restart(1)


def test_durability_fails_if_the_disk_is_empty_after_a_restart() -> None:
    script = with_kv_write(AckedWritesSurvive)
    with expect_violation("AckedWritesSurvive"):
        script.restart(1, rows={})


def test_durability_fails_if_a_sibling_is_missing_after_a_restart() -> None:
    script = with_mv_write(AckedWritesSurvive)
    script.write(1, MV, b"b", mv([A2], (A1, b"a"), (A2, b"b")))
    with expect_violation("AckedWritesSurvive"):
        script.restart(1, rows={MV: mv([A2], (A2, b"b"))})


def test_an_acknowledged_write_must_be_there_at_the_end() -> None:
    script = with_kv_write(AckedWritesSurvive)
    with expect_violation("AckedWritesSurvive"):
        script.settle(2)


# -- NoResurrection


def test_a_value_written_after_a_delete_is_no_resurrection() -> None:
    script = with_kv_write(NoResurrection)
    script.write(1, KV, None, kv(A2, 20, None))
    script.write(1, KV, b"b", kv(A3, 30, b"b"))
    script.settle(1)


def test_kv_value_returning_after_its_delete_is_a_resurrection() -> None:
    script = with_kv_write(NoResurrection)
    script.write(1, KV, None, kv(A2, 20, None))
    with expect_violation("NoResurrection"):
        script.persist(1, {KV: kv(A1, 10, b"a")})


def test_a_read_that_shows_a_deleted_value_again_is_a_resurrection() -> None:
    script = with_mv_write(NoResurrection)
    deleted = mv([A2], (A2, None))
    script.write(1, MV, None, deleted, context=seen(A1))
    script.checker.on_read("n1", MV, mv([A1], (A1, b"a")))  # it may lag behind its disk
    script.checker.on_read("n1", MV, deleted)
    with expect_violation("NoResurrection"):
        script.checker.on_read("n1", MV, mv([A1], (A1, b"a")))


def test_an_mv_value_that_comes_back_after_its_vector_entry_was_dropped_is_a_resurrection() -> None:
    script = with_mv_write(NoResurrection)
    script.write(1, MV, None, mv([A2], (A2, None)), context=seen(A1))
    with expect_violation("NoResurrection"):
        script.persist(1, {MV: mv([A1], (A1, b"a"))})


def test_node_that_knows_a_delete_only_from_a_context_may_still_return_the_value() -> None:
    """The client read the delete on another node, and never read the value."""
    script = with_mv_write(NoResurrection)
    script.write(1, MV, None, mv([A2], (A2, None)), context=seen(A1))
    only_b = mv([B1], (B1, b"b"))
    script.write(2, MV, b"b", MvRegister(only_b.version_vector.with_dots([A2]), only_b.siblings))
    script.persist(2, {MV: mv([A2, B1], (A1, b"a"), (B1, b"b"))}, A1)
    script.persist(2, {MV: mv([A2, B1], (B1, b"b"))}, A2)
    with expect_violation("NoResurrection"):
        script.persist(2, {MV: mv([A2, B1], (A1, b"a"), (B1, b"b"))})


def test_a_deleted_value_on_any_node_at_the_end_is_a_resurrection() -> None:
    script = with_kv_write(NoResurrection)
    script.persist(2, {KV: kv(A1, 10, b"a")}, A1)
    script.write(1, KV, None, kv(A2, 20, None))
    with expect_violation("NoResurrection"):
        script.settle(1, 2)


# -- NoUnseenLoss


@pytest.mark.parametrize("observed", [[b"a", b"b"], [b"b"]])
def test_write_may_replace_only_values_that_its_client_observed(observed: list[bytes]) -> None:
    """A value that the context covers is a lost update if the client never observed it."""
    script = with_mv_write(NoUnseenLoss)
    script.write(1, MV, b"b", mv([A2], (A1, b"a"), (A2, b"b")))
    with expect_violation("NoUnseenLoss", unless=b"a" in observed):
        script.write(1, MV, b"c", mv([A3], (A3, b"c")), context=seen(A2), observed=observed)
    if b"a" in observed:
        script.settle(1)


def test_value_may_be_replaced_transitively() -> None:
    script = with_mv_write(NoUnseenLoss)
    script.persist(2, {MV: mv([A1], (A1, b"a"))}, A1)
    script.write(1, MV, b"b", mv([A2], (A2, b"b")), context=seen(A1), observed=[b"a"])
    after = mv([A2, B1], (B1, b"c"))
    script.write(2, MV, b"c", after, context=seen(A2), observed=[b"b"])
    script.settle(2)


def test_delete_without_a_context_covers_the_context_in_its_response() -> None:
    script = with_mv_write(NoUnseenLoss)
    script.write(1, MV, None, mv([A2], (A2, None)))
    script.settle(1)


def test_an_equal_value_or_an_expiry_is_no_loss() -> None:
    script = with_mv_write(NoUnseenLoss)
    script.write(1, MV, b"a", mv([A2], (A2, b"a")))
    for now_ms, is_allowed in ((50_000, True), (0, False)):
        script = ScriptedHistory(NoUnseenLoss)
        script.history.wall_ms = lambda now_ms=now_ms: now_ms  # type: ignore[misc]
        operation = script.invoke(1, MV, b"a")
        operation.value = Value(b"a", "", 40_000)
        script.persist(1, {MV: mv([A1], (A1, b"a"))}, A1)
        script.ack(operation, A1, 1, seen(A1))
        with expect_violation("NoUnseenLoss", unless=is_allowed):
            script.persist(2, {MV: mv([A1, B1], (B1, b"b"))}, A1, B1)


def test_write_with_unknown_outcome_may_replace_only_observed_values() -> None:
    for observed, is_allowed in (([b"a"], True), ([b"x"], False)):
        script = with_mv_write(NoUnseenLoss)
        unknown = script.invoke(1, MV, b"b", context=seen(A1), observed=observed)
        script.history.mark_unknown(unknown)
        after = mv([A2, B1], (A2, b"b"))
        with expect_violation("NoUnseenLoss", unless=is_allowed):
            script.persist(1, {MV: after}, A2)


def test_delete_with_unknown_outcome_may_be_hidden_by_a_later_write_on_its_node() -> None:
    for node, is_allowed in ((1, True), (2, False)):
        script = ScriptedHistory(NoUnseenLoss)
        stored = mv([A1], (A1, b"a"))
        script.write(1, MV, b"a", stored)
        script.history.mark_unknown(script.invoke(node, MV, None, before=stored))
        script.invoke(1, MV, b"b")
        with expect_violation("NoUnseenLoss", unless=is_allowed):
            script.persist(1, {MV: mv([A3], (A3, b"b"))}, A2, A3)


def test_entry_that_covers_a_write_without_its_value_is_a_lost_update() -> None:
    script = with_mv_write(NoUnseenLoss)
    with expect_violation("NoUnseenLoss"):
        script.persist(2, {MV: mv([A1, B1], (B1, b"b"))}, B1)


def test_kv_row_never_regresses_and_writer_id_breaks_ties() -> None:
    script = ScriptedHistory(NoUnseenLoss)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    script.persist(1, {KV: kv(B1, 10, b"b")}, B1)
    with expect_violation("NoUnseenLoss"):
        script.persist(1, {KV: kv(A1, 10, b"a")})


# -- OneIdentityEach


def test_two_nodes_must_not_share_a_replica_id() -> None:
    script = ScriptedHistory(OneIdentityEach)
    script.settle(1, 2)
    script.replicas[2] = ReplicaId(1)
    with expect_violation("OneIdentityEach"):
        script.settle(1, 2)


# -- WritesSupersede


def test_kv_write_supersedes_the_previous_entry() -> None:
    script = with_kv_write(WritesSupersede)
    script.write(1, KV, b"b", kv(A2, 11, b"b"), before=kv(A1, 10, b"a"))


def test_kv_write_ranked_below_the_previous_entry_is_a_violation() -> None:
    script = ScriptedHistory(WritesSupersede)
    with expect_violation("WritesSupersede"):
        script.write(1, KV, b"a", kv(A1, 10, b"a"), before=kv(B1, 11, b"b"))


def test_local_kv_write_that_regresses_the_row_is_a_violation() -> None:
    script = ScriptedHistory(WritesSupersede)
    script.persist(1, {KV: kv(B1, 10, b"b")}, B1)
    with expect_violation("WritesSupersede"):
        script.persist(1, {KV: kv(A1, 9, b"a")}, A1)


def test_value_covered_by_a_context_must_not_remain_a_sibling() -> None:
    script = with_mv_write(WritesSupersede)
    script.write(1, MV, b"b", mv([A2], (A2, b"b")), context=seen(A1))
    with expect_violation("WritesSupersede"):
        script.persist(2, {MV: mv([A2], (A1, b"a"), (A2, b"b"))}, A1, A2)


def test_returned_context_covers_the_sent_context_and_the_new_dot() -> None:
    for returned in (seen(A2), seen(B1)):
        script = ScriptedHistory(WritesSupersede)
        operation = script.invoke(1, MV, b"b", context=seen(B1))
        with expect_violation("WritesSupersede"):
            script.ack(operation, A2, 2, returned)
    script = ScriptedHistory(WritesSupersede)
    script.ack(script.invoke(1, MV, b"b", context=seen(B1)), A2, 2, seen(A2, B1))


def test_returned_context_covers_no_concurrent_sibling() -> None:
    for returned, is_allowed in ((VersionVector().with_dots([A2]), True), (seen(A2), False)):
        script = ScriptedHistory(WritesSupersede)
        operation = script.invoke(1, MV, b"b")
        script.persist(1, {MV: mv([A2], (A1, b"a"), (A2, b"b"))}, A1, A2)
        with expect_violation("WritesSupersede", unless=is_allowed):
            script.ack(operation, A2, 2, returned)


def test_delete_without_a_context_covers_the_previous_entry() -> None:
    script = ScriptedHistory(WritesSupersede)
    operation = script.invoke(1, MV, None, before=mv([B1], (B1, b"b")))
    with expect_violation("WritesSupersede"):
        script.ack(operation, A1, 1, seen(A1))


# -- DurableBeforeSeen


def test_acknowledgment_must_follow_the_commit() -> None:
    script = with_kv_write(DurableBeforeSeen)
    with expect_violation("DurableBeforeSeen"):
        script.ack(script.invoke(1, KV, b"b"), A2, 20)


def test_an_acknowledged_write_that_was_superseded_in_the_same_batch_is_fine() -> None:
    script = ScriptedHistory(DurableBeforeSeen)
    first, second = script.invoke(1, KV, b"a"), script.invoke(1, KV, b"b")
    script.persist(1, {KV: kv(A2, 11, b"b")}, A1, A2)
    script.ack(first, A1, 10)
    script.ack(second, A2, 11)


def test_frame_may_contain_only_data_that_has_been_durable() -> None:
    script = ScriptedHistory(DurableBeforeSeen)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    script.persist(1, {KV: kv(A2, 20, b"b")}, A2)
    on_disk = script.oracle.disks["n1"]
    for entry in (kv(A1, 10, b"a"), kv(A2, 20, b"b")):
        script.checker.on_sent("n1", FrameContents("RumorPush", entries=((KV, entry),)), "n2")
    script.checker.on_sent(
        "n1", FrameContents("ClockShare", clocks=(clock(A1),), roots=(on_disk.root, 0), dots=(A2,)), "n2"
    )
    for contents in (
        FrameContents("RumorPush", entries=((KV, kv(A3, 30, b"c")),)),
        FrameContents("RumorPush", entries=((MV, mv([A3], (A3, b"c"))),)),
        FrameContents("Chunk", digests=((KV, 1),)),
        FrameContents("ClockShare", clocks=(clock(A1, A2, A3),)),
        FrameContents("ExchangeOpen", roots=(1,)),
        FrameContents("Hello", dots=(A3,)),
        FrameContents("Hello", referenced_dots=(B1,)),
    ):
        with expect_violation("DurableBeforeSeen"):
            script.checker.on_sent("n1", contents, "n2")


def test_announcement_may_name_only_dots_that_are_durable_at_their_issuer() -> None:
    script = ScriptedHistory(DurableBeforeSeen)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    frame = encode(RumorIds(1, (RumorId(1, 10, False, encode_clock(clock(A1, A2))),)))
    with expect_violation("DurableBeforeSeen"):
        script.checker.on_sent("n1", read_frame(script.oracle, frame), "n2")
    script.persist(1, {KV: kv(A2, 20, b"b")}, A2)
    script.checker.on_sent("n1", read_frame(script.oracle, frame), "n2")


def test_read_of_a_staged_write_is_a_violation() -> None:
    script = ScriptedHistory(DurableBeforeSeen)
    script.checker.on_read("n1", KV, None)
    with expect_violation("DurableBeforeSeen"):
        script.checker.on_read("n1", KV, kv(A1, 10, b"a"))


def test_no_node_stores_or_covers_a_dot_before_its_issuer() -> None:
    script = ScriptedHistory(DurableBeforeSeen)
    with expect_violation("DurableBeforeSeen"):
        script.persist(2, {KV: kv(A1, 10, b"a")}, A1)
    script = ScriptedHistory(DurableBeforeSeen)
    with expect_violation("DurableBeforeSeen"):
        script.persist(2, {}, A1)


def test_a_dot_names_one_write() -> None:
    script = ScriptedHistory(DurableBeforeSeen)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    with expect_violation("DurableBeforeSeen"):
        script.persist(1, {KV: kv(A1, 20, b"b")})


# -- NodeClockIsHonest


def test_clock_may_cover_stored_or_superseded_writes() -> None:
    script = with_kv_write(NodeClockIsHonest)
    script.write(1, KV, b"b", kv(A2, 20, b"b"))
    script.persist(2, {KV: kv(A2, 20, b"b")}, A2)
    script.persist(2, {}, A1)
    script.settle(1, 2)


def test_clock_must_not_cover_a_missing_write() -> None:
    script = with_kv_write(NodeClockIsHonest)
    with expect_violation("NodeClockIsHonest"):
        script.persist(2, {}, A1)


def test_clock_must_not_cover_a_lost_sibling() -> None:
    script = with_mv_write(NodeClockIsHonest)
    with expect_violation("NodeClockIsHonest"):
        script.persist(2, {MV: mv([A1, B1], (B1, b"b"))}, A1, B1)


def test_clock_must_not_drop_a_dot_or_omit_a_stored_one() -> None:
    script = ScriptedHistory(NodeClockIsHonest)
    with expect_violation("NodeClockIsHonest"):
        script.persist(1, {KV: kv(A1, 10, b"a")})
    script = ScriptedHistory(NodeClockIsHonest)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    script.oracle.disks["n1"].clock = clock(A1, A2)
    regressed = CommitBatch(meta={CLOCK_RECORD: encode_clock(clock(A1))})
    durable = script.oracle.apply("n1", regressed)
    with expect_violation("NodeClockIsHonest"):
        script.checker.on_durable(durable)


# -- AvailableAlone


def test_immediate_acknowledgment_satisfies_availability() -> None:
    script = with_kv_write(AvailableAlone)
    script.settle(1)


def test_slow_write_is_a_violation_unless_excused() -> None:
    for is_excused in (True, False):
        script = ScriptedHistory(AvailableAlone)
        operation = script.invoke(1, KV, b"a")
        operation.is_excused = is_excused
        script.now_us = 1 * SECOND
        with expect_violation("AvailableAlone", unless=is_excused):
            script.ack(operation, A1, 10)


def test_rejection_by_a_healthy_node_is_a_violation() -> None:
    script = ScriptedHistory(AvailableAlone)
    with expect_violation("AvailableAlone"):
        script.reject(script.invoke(1, KV, b"a"), RejectReason.OVERLOADED)


def test_write_without_a_response_is_a_violation() -> None:
    script = ScriptedHistory(AvailableAlone)
    script.invoke(1, KV, b"a")
    with expect_violation("AvailableAlone"):
        script.settle(1)


# -- PreconditionsHold


def conditional(script: ScriptedHistory, body: bytes, condition: Condition) -> ClientWrite:
    operation = script.invoke(1, KV, body)
    operation.condition = condition
    stored = script.oracle.disks["n1"].row_digests.get(KV)
    operation.version_before = None if stored is None else f"{stored:032x}"
    return operation


def test_two_writes_that_both_replaced_one_version_break_a_precondition() -> None:
    script = with_kv_write(PreconditionsHold)
    condition = Condition(if_match=(f"{script.oracle.disks['n1'].row_digests[KV]:032x}",))
    first, second = conditional(script, b"b", condition), conditional(script, b"c", condition)
    script.persist(1, {KV: kv(A3, 12, b"c")}, A2, A3)
    script.ack(first, A2, 11)
    with expect_violation("PreconditionsHold"):
        script.ack(second, A3, 12)


def test_rejecting_a_matching_etag_is_a_violation() -> None:
    script = with_kv_write(PreconditionsHold)
    stored = f"{script.oracle.disks['n1'].row_digests[KV]:032x}"
    script.reject(conditional(script, b"b", Condition(if_match=("0",))), RejectReason.PRECONDITION_FAILED)
    with expect_violation("PreconditionsHold"):
        script.reject(
            conditional(script, b"c", Condition(if_match=(stored,))), RejectReason.PRECONDITION_FAILED
        )


def test_etag_that_arrived_after_the_request_may_be_rejected() -> None:
    """The rejection waits for a batch, and a merge adds the required version to that batch."""
    script = with_kv_write(PreconditionsHold)
    script.write(2, KV, b"b", kv(B1, 11, b"b"))
    elsewhere = f"{script.oracle.disks['n2'].row_digests[KV]:032x}"
    operation = conditional(script, b"c", Condition(if_match=(elsewhere,)))
    script.persist(1, {KV: kv(B1, 11, b"b")}, B1)
    script.reject(operation, RejectReason.PRECONDITION_FAILED)


def test_create_only_write_that_replaced_a_value_is_a_violation() -> None:
    script = ScriptedHistory(PreconditionsHold)
    with expect_violation("PreconditionsHold"):  # ``ack`` reports created=False
        script.ack(conditional(script, b"b", Condition(if_none_match=("*",))), A1, 10)


# -- WrongClocksAreCorrected


def clock_sample(
    node: str, corrected_offset_ms: int, *, offset_ms: int = 9_000_000, live_count: int = 2
) -> ClockSample:
    return ClockSample(node, offset_ms, corrected_offset_ms, corrected_offset_ms - offset_ms, live_count)


def clock_wrong(*, heard: int) -> Event:
    return Event("clock-wrong", {"correction_ms": -9_000_000, "heard": heard})


def test_node_must_not_adopt_the_clock_of_a_single_peer() -> None:
    checker = ScriptedHistory(WrongClocksAreCorrected).checker
    checker.on_event("n1", clock_wrong(heard=2))
    with expect_violation("WrongClocksAreCorrected"):
        checker.on_event("n2", clock_wrong(heard=1))


def test_previously_corrected_node_may_be_corrected_by_a_single_peer() -> None:
    script = ScriptedHistory(WrongClocksAreCorrected)
    script.checker.on_event("n1", clock_wrong(heard=2))
    script.checker.on_event("n1", clock_wrong(heard=1))
    script.oracle.apply("n1", CommitBatch(meta={CORRECTION_RECORD: b"-9000000"}))
    script.restart(1)
    script.checker.on_event("n1", clock_wrong(heard=1))
    script.oracle.apply("n1", CommitBatch(meta={CORRECTION_RECORD: None}))
    script.restart(1)
    with expect_violation("WrongClocksAreCorrected"):
        script.checker.on_event("n1", clock_wrong(heard=1))


def test_node_may_keep_its_previous_time_after_a_clock_jump() -> None:
    checker = ScriptedHistory(WrongClocksAreCorrected).checker
    checker.on_clocks_sampled([clock_sample("n1", 0, offset_ms=0)])
    checker.on_event("n1", clock_wrong(heard=1))
    checker.on_clocks_sampled([clock_sample("n1", 0)])
    checker = ScriptedHistory(WrongClocksAreCorrected).checker
    checker.on_clocks_sampled([clock_sample("n1", 9_000_000)])
    checker.on_event("n1", clock_wrong(heard=1))
    with expect_violation("WrongClocksAreCorrected"):
        checker.on_clocks_sampled([clock_sample("n1", 0)])


def test_a_correction_holds_when_a_peer_goes_away() -> None:
    checker = ScriptedHistory(WrongClocksAreCorrected).checker
    checker.on_clocks_sampled([clock_sample("n1", 0)])
    for live_count in (1, 0):
        checker.on_clocks_sampled([clock_sample("n1", 100, live_count=live_count)])
    with expect_violation("WrongClocksAreCorrected"):
        checker.on_clocks_sampled([clock_sample("n1", 9_000_000, live_count=1)])


def test_node_may_revert_to_its_own_clock_if_a_peer_agrees() -> None:
    checker = ScriptedHistory(WrongClocksAreCorrected).checker
    twin = clock_sample("n2", 9_000_100, offset_ms=9_000_100, live_count=1)
    checker.on_clocks_sampled([clock_sample("n1", 0), twin])
    checker.on_clocks_sampled([clock_sample("n1", 9_000_000, live_count=1), twin])


def test_correction_lasts_until_three_nodes_vote_or_the_node_restarts() -> None:
    script = ScriptedHistory(WrongClocksAreCorrected)
    script.checker.on_clocks_sampled([clock_sample("n1", 0)])
    script.checker.on_event("n1", Event("clock-right", {"heard": 2}))
    script.checker.on_clocks_sampled([clock_sample("n1", 9_000_000, live_count=1)])
    script.checker.on_clocks_sampled([clock_sample("n1", 0)])
    script.restart(1)
    script.checker.on_clocks_sampled([clock_sample("n1", 9_000_000, live_count=1)])


def test_all_clocks_end_near_the_median() -> None:
    for corrected_offset_ms in (0, 9_000_000):
        checker = ScriptedHistory(WrongClocksAreCorrected).checker
        correct = [clock_sample(f"n{i}", 20 * i, offset_ms=20 * i) for i in (1, 2)]
        checker.on_clocks_sampled([*correct, clock_sample("n3", corrected_offset_ms)])
        with expect_violation("WrongClocksAreCorrected", unless=corrected_offset_ms == 0):
            checker.on_settled([])


# -- WatchersSeeAll


def test_watcher_may_skip_versions_but_not_regress() -> None:
    checker = ScriptedHistory(WatchersSeeAll).checker
    old, new, deleted = kv(A1, 10, b"a"), kv(A3, 30, b"c"), kv(A2, 20, None)
    checker.on_watch_event("w", KV, None, old)
    checker.on_watch_event("w", KV, old, new)
    checker.on_watch_event("w", KV, deleted, kv(A3, 5, b"after the delete was forgotten"))
    with expect_violation("WatchersSeeAll"):
        checker.on_watch_event("w", KV, new, old)


def test_watcher_must_not_receive_a_deleted_value_again() -> None:
    checker = ScriptedHistory(WatchersSeeAll).checker
    old, deleted = kv(A1, 10, b"a"), kv(A2, 20, None)
    checker.on_watch_event("w", KV, old, deleted)
    with expect_violation("WatchersSeeAll"):
        checker.on_watch_event("w", KV, deleted, old)


def test_watcher_may_receive_concurrent_deletes() -> None:
    checker = ScriptedHistory(WatchersSeeAll).checker
    first, second, both = mv([A1], (A1, None)), mv([B1], (B1, None)), mv([A1, B1], (A1, None), (B1, None))
    checker.on_watch_event("w", MV, None, first)
    checker.on_watch_event("w", MV, first, second)
    checker.on_watch_event("w", MV, second, both)


def test_final_view_of_a_watcher_matches_the_nodes() -> None:
    checker = ScriptedHistory(WatchersSeeAll).checker
    entry = kv(A1, 10, b"a")
    states = [
        NodeState("n1", "", clock(A1), {KV: entry, MV: mv([B1], (B1, b"m"))}, ReplicaId(1), ReplicaId(1))
    ]
    target = WatchTarget((KV,))
    checker.on_watch_finished("w", target, {KV: WatchedEntry(entry, entry.value)}, states, 0)
    for received in ({}, {KV: WatchedEntry(entry, None)}, {KV: WatchedEntry(kv(B1, 20, b"b"), Value(b"b"))}):
        with expect_violation("WatchersSeeAll"):
            checker.on_watch_finished("w", target, received, states, 0)


def test_a_watcher_may_have_seen_a_value_expire_before_the_clocks_were_set_back() -> None:
    script = ScriptedHistory(WatchersSeeAll)
    entry = LwwRegister(A1, Timestamp(10), Value(b"a", expires_ms=5_000_000))
    states = [NodeState("n1", "", clock(A1), {KV: entry}, ReplicaId(1), ReplicaId(1))]
    with expect_violation("WatchersSeeAll"):
        script.checker.on_watch_finished("w", WatchTarget((KV,)), {}, states, 0)
    script.history.wall_ms = lambda: 6_000_000
    script.checker.on_watch_finished("w", WatchTarget((KV,)), {}, states, 0)


def test_caught_up_watcher_matches_its_node() -> None:
    checker = ScriptedHistory(WatchersSeeAll).checker
    entry, later, deleted = kv(A1, 10, b"a"), kv(A2, 20, b"b"), kv(A2, 20, None)
    checker.on_watch_caught_up("w", {KV: entry}, {KV: entry})
    checker.on_watch_caught_up("w", {}, {KV: deleted})
    for rows in ({}, {KV: later}, {KV: deleted}, {KV: entry, MV: mv([B1], (B1, b"m"))}):
        with expect_violation("WatchersSeeAll"):
            checker.on_watch_caught_up("w", {KV: entry}, rows)


# -- sessions and write acknowledgments


def session_read(
    entry: Entry | None, before: Entry | None = None, last_write: ClientWrite | None = None, *collected: Dot
) -> SessionRead:
    gc_horizon = GcHorizon(1, clock(*collected), Timestamp(99)) if collected else None
    return SessionRead("visitor", KV, entry, before, last_write, gc_horizon)


def test_reading_an_older_entry_violates_monotonic_reads() -> None:
    checker = ScriptedHistory(MonotonicReads).checker
    old, new = kv(A1, 10, b"a"), kv(A2, 20, b"b")
    checker.on_session_read(session_read(new, old))
    checker.on_session_read(session_read(None, old, None, A1))
    for observed in (old, None):
        with expect_violation("MonotonicReads"):
            checker.on_session_read(session_read(observed, new))


def test_reading_a_removed_value_again_violates_monotonic_reads() -> None:
    """This holds even after tombstone GC, when another client could accept the value as new."""
    old, new = kv(A1, 10, b"a"), kv(B1, 20, b"b")
    for replacement in (None, kv(A2, 15, None), new):
        checker = ScriptedHistory(MonotonicReads).checker
        checker.on_session_read(session_read(old))
        checker.on_session_read(session_read(replacement, old, None, A1))
        checker.on_session_read(session_read(None, replacement, None, A1, A2, B1))
        with expect_violation("MonotonicReads"):
            checker.on_session_read(session_read(old, None, None, A1, A2, B1))


def test_missing_own_write_violates_read_your_writes() -> None:
    script = ScriptedHistory(ReadYourWrites)
    last_write = script.write(1, KV, b"b", kv(A2, 20, b"b"))
    script.checker.on_session_read(session_read(kv(B1, 30, b"c"), None, last_write))
    script.checker.on_session_read(session_read(None, None, last_write, A2))
    for observed in (kv(A1, 10, b"a"), None):
        with expect_violation("ReadYourWrites"):
            script.checker.on_session_read(session_read(observed, None, last_write))


def test_replica_reported_to_have_a_write_must_have_it_on_disk() -> None:
    script = with_kv_write(CopiesAreReal)
    copies = WriteAckReport(A1, ())
    script.checker.on_copies(copies, {ReplicaId(1): ["n1"], ReplicaId(9): []})
    with expect_violation("CopiesAreReal"):
        script.checker.on_copies(copies, {ReplicaId(2): ["n2"]})


@pytest.mark.parametrize("will_return", [False, True])
def test_a_majority_must_count_a_stopped_member_but_not_one_that_was_removed(will_return: bool) -> None:
    checker = ScriptedHistory(CopiesAreReal).checker
    local, gone = (
        MemberStatus(member(number), state, 0, None, 0.0, None, is_self=number == 1)
        for number, state in ((1, "alive"), (2, "left"))
    )
    checker.on_departure(gone.member, will_return=will_return)
    copies = WriteAckReport(A1, (MemberAckStatus(local.member.replica, "n1", "", "alive", True),), True)
    with expect_violation("CopiesAreReal", unless=not will_return):
        checker.on_quorum(AckGoal(Quorum.MAJORITY), [local, gone], copies)


# -- WholeBeforeServing


@pytest.mark.parametrize("event", ["catching-up", "copy-incomplete"])
def test_bootstrapping_node_serves_all_data_or_reports_itself_incomplete(event: str) -> None:
    script = ScriptedHistory(WholeBeforeServing)
    lww_entry, mv_entry = kv(A1, 10, b"a"), mv([A2], (A2, b"b"))
    script.persist(1, {KV: lww_entry, MV: mv_entry}, A1, A2)
    start_bootstrap(script, "n2")
    script.persist(2, {KV: lww_entry}, A1)
    if event == "catching-up":
        with expect_violation("WholeBeforeServing"):
            script.checker.on_serving("n2", {"n1"})
        script.checker.on_serving("n2", set())
        script.persist(2, {MV: mv_entry}, A2)
    else:
        script.checker.on_event("n2", Event(event, {}))
    script.checker.on_serving("n2", {"n1"})


def test_keys_that_a_damaged_source_got_after_the_bootstrap_began_are_not_required() -> None:
    script = ScriptedHistory(WholeBeforeServing)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    start_bootstrap(script, "n2")
    script.persist(1, {MV: mv([A2], (A2, b"b"))}, A2)
    script.checker.on_disk_replaced("n1")
    script.checker.on_disk_damaged("n1")
    script.persist(2, {KV: kv(A1, 10, b"a")}, A1)
    script.checker.on_serving("n2", {"n1"})


def test_baseline_that_a_peer_satisfied_is_inherited() -> None:
    """``n1`` has written more by the time at which ``n2`` starts."""
    script = ScriptedHistory(WholeBeforeServing)
    first = {KV: kv(A1, 10, b"a")}
    script.persist(1, first, A1)
    start_bootstrap(script, "n3")
    script.persist(1, {MV: mv([A2], (A2, b"b"))}, A2)
    start_bootstrap(script, "n2")
    for number in (2, 3):
        script.persist(number, first, A1)
    script.checker.on_serving("n3", {"n1"})
    script.checker.on_serving("n2", {"n1", "n3"})


def test_empty_node_that_stops_bootstrapping_provides_no_baseline() -> None:
    script = ScriptedHistory(WholeBeforeServing)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    for node in ("n2", "n3"):
        start_bootstrap(script, node)
    script.checker.on_serving("n3", {"n2"})
    with expect_violation("WholeBeforeServing"):
        script.checker.on_serving("n2", {"n1", "n3"})


# -- LeavingHandsOver


def two_leaving_nodes() -> ScriptedHistory:
    """``n1`` has a write, and ``n2`` gets it when both have begun to leave."""
    script = ScriptedHistory(LeavingHandsOver)
    script.persist(1, {KV: kv(A1, 10, b"a")}, A1)
    script.checker.on_leaving("n1")
    script.checker.on_leaving("n2")
    script.persist(2, {KV: kv(A1, 10, b"a")}, A1)
    return script


def test_write_stored_only_on_leaving_nodes_is_not_handed_off() -> None:
    with expect_violation("LeavingHandsOver"):
        two_leaving_nodes().checker.on_left("n1", 0, {"n1", "n2", "n3"})


def test_leave_is_valid_if_writes_are_reported_or_handed_off_or_all_nodes_leave() -> None:
    two_leaving_nodes().checker.on_left("n1", 1, {"n1", "n2", "n3"})
    two_leaving_nodes().checker.on_left("n1", 0, {"n1", "n2"})
    script = two_leaving_nodes()
    script.persist(3, {KV: kv(A1, 10, b"a")}, A1)
    script.checker.on_left("n1", 0, {"n1", "n2", "n3"})
