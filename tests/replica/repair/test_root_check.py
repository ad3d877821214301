"""Unit tests of the Merkle root convergence check."""

from kvgossip.model.ids import Address
from kvgossip.replica.interface.outbox import Outbox
from kvgossip.replica.repair.root_check import CHECK_TIMEOUT_MS, RootChecks
from kvgossip.wire.messages import RootAnswer, RootAsk

A, B, C = (Address(f"{name}:1") for name in "abc")


def response(sequence: int, root: int = 5) -> RootAnswer:
    return RootAnswer(sequence, root, 1, 2)


def test_check_queries_all_members_and_finishes_when_all_respond() -> None:
    outbox = Outbox()
    checks = RootChecks(outbox)
    check = checks.begin([A, B], 100)
    assert outbox.take() == [(A, RootAsk(check.sequence)), (B, RootAsk(check.sequence))]
    checks.handle_response(A, response(check.sequence))
    assert checks.take_finished(101) == []
    checks.handle_response(B, response(check.sequence, root=6))
    assert checks.take_finished(101) == [check]
    assert {sender: a.root for sender, a in check.responses.items()} == {A: 5, B: 6}
    assert checks.take_finished(102) == []
    assert checks.next_deadline_ms() is None


def test_check_times_out_without_unresponsive_members() -> None:
    checks = RootChecks(Outbox())
    check = checks.begin([A, B], 100)
    checks.handle_response(A, response(check.sequence))
    assert checks.next_deadline_ms() == 100 + CHECK_TIMEOUT_MS
    assert checks.take_finished(99 + CHECK_TIMEOUT_MS) == []
    assert checks.take_finished(100 + CHECK_TIMEOUT_MS) == [check]
    assert set(check.responses) == {A}


def test_unsolicited_mismatched_and_late_responses_are_ignored() -> None:
    checks = RootChecks(Outbox())
    check = checks.begin([A], 0)
    checks.handle_response(C, response(check.sequence))
    checks.handle_response(A, response(check.sequence + 1))
    assert check.responses == {}
    checks.take_finished(CHECK_TIMEOUT_MS)
    checks.handle_response(A, response(check.sequence))
    assert check.responses == {}


def test_check_without_peers_finishes_immediately() -> None:
    checks = RootChecks(Outbox())
    check = checks.begin([], 0)
    assert checks.take_finished(0) == [check]


def test_two_checks_do_not_mix() -> None:
    checks = RootChecks(Outbox())
    first, second = checks.begin([A], 0), checks.begin([A], 0)
    checks.handle_response(A, response(second.sequence))
    assert checks.take_finished(1) == [second]
    assert first.responses == {}
