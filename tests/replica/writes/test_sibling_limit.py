"""A write is rejected if it exceeds the sibling or size limit, but never if it shrinks the entry."""

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.replica.interface.results import Rejected, RejectReason
from kvgossip.replica.writes.operations import Write
from tests.replica.manual_replica import WALL_MS, ManualReplica, mv, run


def test_sibling_limit_rejects_a_write_without_returning_a_context() -> None:
    node = ManualReplica()
    for i in range(64):
        node.write(mv("a"), b"%d" % i)
    ticket = node.put(mv("a"), b"one too many")
    node.commit()
    rejected = node.results[ticket]
    assert isinstance(rejected, Rejected)
    assert rejected.reason is RejectReason.TOO_MANY_SIBLINGS
    assert rejected.context is None
    assert len(node.bodies(mv("a"))) == 64
    stored = node.replica.rows.get(mv("a"))
    assert isinstance(stored, MvRegister)
    node.write(mv("a"), b"resolved", context=stored.version_vector)
    assert node.bodies(mv("a")) == [b"resolved"]


def test_expired_siblings_do_not_count_toward_the_limit() -> None:
    node = ManualReplica()
    for i in range(64):
        node.begin(Write(mv("a"), Value(b"%d" % i, "", WALL_MS + 10)))
    node.commit()
    assert len(node.bodies(mv("a"))) == 64
    node.advance(10)
    assert node.bodies(mv("a")) == []
    node.write(mv("a"), b"new")
    assert node.bodies(mv("a")) == [b"new"]


def test_repeated_deletes_add_no_siblings() -> None:
    node = ManualReplica()
    context = node.write(mv("a"), b"1").context
    for _ in range(70):
        node.write(mv("a"), None, context=context)
    node.write(mv("a"), b"2")
    stored = node.replica.rows.get(mv("a"))
    assert isinstance(stored, MvRegister)
    assert len(stored.siblings) == 1


def test_write_that_reduces_the_sibling_count_is_never_rejected() -> None:
    n1, n2 = ManualReplica("n1"), ManualReplica("n2", seeds=["n1"])
    for i in range(64):
        n1.write(mv("a"), b"one %d" % i)
        n2.write(mv("a"), b"two %d" % i)
    entry = n1.replica.rows.get(mv("a"))
    assert isinstance(entry, MvRegister)
    run([n1, n2], 3_000)
    assert len(n1.bodies(mv("a"))) == 128
    n1.write(mv("a"), b"resolved", context=entry.version_vector)
    assert len(n1.bodies(mv("a"))) == 65


def test_size_limit_rejects_only_writes_that_grow_the_entry() -> None:
    node = ManualReplica()
    for i in range(3):
        node.write(mv("a"), b"%d" % i * VALUE_BYTES_MAX)
    ticket = node.put(mv("a"), b"3" * VALUE_BYTES_MAX)
    node.commit()
    rejected = node.results[ticket]
    assert isinstance(rejected, Rejected)
    assert rejected.reason is RejectReason.ENTRY_TOO_LARGE
    stored = node.replica.rows.get(mv("a"))
    assert isinstance(stored, MvRegister)
    node.write(mv("a"), b"small", context=stored.version_vector)
    assert node.bodies(mv("a")) == [b"small"]
