"""A batch of writes behaves like the same writes submitted one by one, but has a single response."""

import pytest

from kvgossip.errors import CommitRefusedError, CorruptRowError, EncodingError, OutcomeUnknownError
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Key
from kvgossip.replica.interface.effects import Commit, Done
from kvgossip.replica.interface.results import Rejected, RejectReason, Ticket, WriteOutcomes, Written
from kvgossip.replica.writes.operations import Condition, Write
from tests.replica.corrupting_store import CorruptingStore
from tests.replica.manual_replica import ManualReplica, kv, mv


class UndecodableStore(CorruptingStore):
    """A store in which the row of one key does not decode."""

    def get(self, key: Key) -> bytes | None:
        return b"\xff" if key == kv("garbled") else super().get(key)


def submit(node: ManualReplica, *writes: Write) -> Ticket:
    return node.submit(writes)


def outcomes(node: ManualReplica, ticket: Ticket) -> tuple[object, ...]:
    result = node.results[ticket]
    assert isinstance(result, WriteOutcomes)
    return result.per_change


def test_batch_gives_the_same_results_as_single_writes() -> None:
    batched, sequential = ManualReplica(), ManualReplica()
    for node in (batched, sequential):
        node.write(kv("old"), b"0")
    writes = [
        Write(kv("old"), Value(b"1")),
        Write(kv("new"), Value(b"1")),
        Write(kv("new"), Value(b"2", "text/plain")),
        Write(mv("m"), Value(b"1")),
        Write(mv("m"), Value(b"2")),
        Write(kv("old"), None),
        Write(kv("new"), Value(b"3"), None, Condition(if_none_match=("*",))),
    ]
    ticket = submit(batched, *writes)
    assert ticket not in batched.results
    batched.commit()
    tickets = [sequential.begin(write) for write in writes]
    sequential.commit()
    assert outcomes(batched, ticket) == tuple(sequential.results[ticket] for ticket in tickets)
    assert batched.store.tree.root == sequential.store.tree.root
    batched.replica.check_invariants()


def test_writes_see_the_in_flight_batch() -> None:
    node = ManualReplica()
    submit(node, Write(kv("a"), Value(b"1")), Write(mv("b"), Value(b"1")))
    assert len(node.commits) == 1
    ticket = submit(node, Write(kv("a"), Value(b"2")), Write(mv("b"), Value(b"2")))
    node.commit()
    first, second = outcomes(node, ticket)
    assert isinstance(first, Written)
    assert isinstance(second, Written)
    assert (first.created, second.created) == (False, False)
    assert node.bodies(kv("a")) == [b"2"]
    assert node.bodies(mv("b")) == [b"1", b"2"]


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (CommitRefusedError("no"), RejectReason.DISK_FAILED),
        (OutcomeUnknownError("maybe"), RejectReason.OUTCOME_UNKNOWN),
    ],
)
def test_failed_commit_rejects_every_write_of_the_batch(
    error: CommitRefusedError | OutcomeUnknownError, reason: RejectReason
) -> None:
    node = ManualReplica()
    ticket = submit(node, Write(kv("a"), Value(b"1")), Write(kv("b"), Value(b"1")))
    node.fail_commit(error)
    assert [rejected.reason for rejected in outcomes(node, ticket) if isinstance(rejected, Rejected)] == [
        reason
    ] * 2
    if reason is RejectReason.OUTCOME_UNKNOWN:
        later = submit(node, Write(kv("a"), Value(b"1")))
        assert [r.reason for r in outcomes(node, later) if isinstance(r, Rejected)] == [
            RejectReason.READ_ONLY
        ]


def test_corrupt_row_fails_only_its_own_read_and_write() -> None:
    store = UndecodableStore()
    node = ManualReplica(store=store)
    store.keys_to_corrupt = {kv("bad")}
    for name in ("bad", "good"):
        node.write(kv(name), b"1")
    found = node.replica.rows.read_many([kv("good"), kv("bad"), kv("none"), kv("garbled")])
    assert isinstance(found[0], tuple)
    assert isinstance(found[0][0], LwwRegister)
    assert [type(row) for row in found[1:]] == [CorruptRowError, type(None), EncodingError]
    ticket = submit(node, *(Write(kv(name), Value(b"2")) for name in ("good", "bad", "new", "garbled")))
    node.commit()
    assert [type(outcome) for outcome in outcomes(node, ticket)] == [
        Written,
        CorruptRowError,
        Written,
        EncodingError,
    ]
    assert node.bodies(kv("good")) == node.bodies(kv("new")) == [b"2"]
    node.replica.check_invariants()


def test_deferred_commit_includes_later_writes_and_delays_no_response() -> None:
    node = ManualReplica()
    first = submit(node, Write(kv("first"), Value(b"1")))
    second = submit(node, Write(kv("second"), Value(b"1")))
    batch = node.commits.pop()
    node.store.write(batch)
    node.replica.handle_committed(batch, node.now)
    effects = node.replica.take_effects(may_commit=False)
    assert [effect.ticket for effect in effects if isinstance(effect, Done)] == [first]
    assert not any(isinstance(effect, Commit) for effect in effects)
    assert node.replica.rows.get(kv("second")) is None
    node.replica.check_invariants()
    third = submit(node, Write(kv("third"), Value(b"1")))
    assert [change.key for change in node.commits[0].changes] == [kv("second"), kv("third")]
    node.commit()
    assert all(isinstance(outcomes(node, ticket)[0], Written) for ticket in (second, third))
