"""A write is refused if it makes too many siblings or too large an entry, and never if it makes fewer."""

from kvgossip.config import VALUE_BYTES_MAX
from kvgossip.model.crdt.mv_register import MvRegister
from kvgossip.model.crdt.value import Value
from kvgossip.node.interface.results import Refusal, Refused
from kvgossip.node.write_path.operations import Write
from tests.node.manual_replica import WALL_MS, Hand, mv, run


def test_the_sibling_limit_refuses_and_tells_nothing_that_was_not_shown() -> None:
    hand = Hand()
    for i in range(64):
        hand.write(mv("a"), b"%d" % i)
    ticket = hand.put(mv("a"), b"one too many")
    hand.commit()
    refused = hand.results[ticket]
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.TOO_MANY_SIBLINGS
    assert refused.context is None
    assert len(hand.bodies(mv("a"))) == 64
    held = hand.replica.get(mv("a"))
    assert isinstance(held, MvRegister)
    hand.write(mv("a"), b"resolved", context=held.cover)
    assert hand.bodies(mv("a")) == [b"resolved"]


def test_values_that_have_expired_keep_nobody_out() -> None:
    hand = Hand()
    for i in range(64):
        hand.begin(Write(mv("a"), Value(b"%d" % i, "", WALL_MS + 10)))
    hand.commit()
    assert len(hand.bodies(mv("a"))) == 64
    hand.advance(10)
    assert hand.bodies(mv("a")) == []
    hand.write(mv("a"), b"new")
    assert hand.bodies(mv("a")) == [b"new"]


def test_deletes_that_are_repeated_take_no_room() -> None:
    hand = Hand()
    seen = hand.write(mv("a"), b"1").context
    for _ in range(70):
        hand.write(mv("a"), None, context=seen)
    hand.write(mv("a"), b"2")
    held = hand.replica.get(mv("a"))
    assert isinstance(held, MvRegister)
    assert len(held.siblings) == 1


def test_a_write_that_leaves_fewer_siblings_than_there_were_is_never_refused() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    for i in range(64):
        one.write(mv("a"), b"one %d" % i)
        two.write(mv("a"), b"two %d" % i)
    shown = one.replica.get(mv("a"))
    assert isinstance(shown, MvRegister)
    run([one, two], 3_000)
    assert len(one.bodies(mv("a"))) == 128
    one.write(mv("a"), b"resolved", context=shown.cover)
    assert len(one.bodies(mv("a"))) == 65


def test_the_entry_limit_refuses_what_adds_to_the_entry() -> None:
    hand = Hand()
    for i in range(3):
        hand.write(mv("a"), b"%d" % i * VALUE_BYTES_MAX)
    ticket = hand.put(mv("a"), b"3" * VALUE_BYTES_MAX)
    hand.commit()
    refused = hand.results[ticket]
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.ENTRY_TOO_LARGE
    held = hand.replica.get(mv("a"))
    assert isinstance(held, MvRegister)
    hand.write(mv("a"), b"small", context=held.cover)
    assert hand.bodies(mv("a")) == [b"small"]
