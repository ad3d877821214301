"""A dot names one write for ever, whatever was copied, restored, cloned or repaired."""

from collections.abc import Callable
from random import Random

import pytest

from kvgossip.errors import OutcomeUnknownError
from kvgossip.model.causality.dot import START_WALL_MS_MAX, Dot, begins_start
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.causality.version_vector import VersionVector
from kvgossip.model.ids import Generation, ReplicaId, StartNumber
from kvgossip.model.member import MemberClaim
from kvgossip.node.interface.identity import Identity
from kvgossip.node.write_path.writer_id import META_WRITER, RANGES_MAX, Writer
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import messages as m
from tests.node.manual_replica import WALL_MS, Hand, kv, mv, roots, run

KEPT = ReplicaId(7)
AGAIN = Identity(ReplicaId(7), Generation(2), StartNumber(1))


class StoreWithRecord(MemoryStore):
    """What the last start left."""

    def get_meta(self, name: str) -> bytes | None:
        return KEPT.to_bytes(8, "big") + b"here" if name == META_WRITER else None


def writer(
    identity: Identity = AGAIN,
    *,
    counter: int = 5,
    place: str = "here",
    lost_rows: bool = False,
    ranges: int = 1,
    told: Callable[[str], None] = lambda why: None,
) -> Writer:
    runs = tuple((10 * i + 1, 10 * i + counter) for i in range(ranges))
    return Writer(
        StoreWithRecord(0),
        NodeClock({KEPT: runs}),
        identity,
        place=place,
        rng=Random(1),
        lost_rows=lost_rows,
        handle_renewed=told,
    )


# -- the id of a start


def test_a_start_writes_under_an_id_of_its_own_until_it_is_proven() -> None:
    start = writer()
    first = start.next_dot()
    assert first.writer != KEPT
    assert first.counter == 1
    start.prove(WALL_MS)
    second = start.next_dot()
    assert second.writer == KEPT
    assert second.counter == WALL_MS << 20
    assert begins_start(second.counter)
    start.note_issued(second)
    assert start.next_dot() == Dot(KEPT, second.counter + 1)


@pytest.mark.parametrize(
    "changes",
    [{"place": "elsewhere"}, {"lost_rows": True}, {"ranges": RANGES_MAX}],
    ids=["at another place", "rows were lost", "the clock is full of starts"],
)
def test_a_start_that_cannot_go_on_takes_a_new_id_for_good(changes: dict[str, object]) -> None:
    start = writer(**changes)  # type: ignore[arg-type]
    assert start.is_proven
    assert start.kept_id != KEPT
    assert start.next_dot() == Dot(start.kept_id, 1)
    assert start.record()[:8] == start.kept_id.to_bytes(8, "big")


def test_an_empty_directory_writes_under_the_id_of_the_member() -> None:
    new = Identity(ReplicaId(9), Generation(1), StartNumber(1), is_new=True)
    assert writer(new).next_dot() == Dot(ReplicaId(9), 1)


def test_a_wall_clock_that_no_counter_has_room_for_proves_nothing() -> None:
    start = writer()
    start.prove(START_WALL_MS_MAX)
    assert start.next_dot().writer != KEPT


def test_a_wall_clock_that_went_back_does_not_issue_a_dot_again() -> None:
    start = writer(counter=(WALL_MS << 20) + 3)
    start.prove(WALL_MS - 1_000)
    assert start.next_dot() == Dot(KEPT, (WALL_MS << 20) + 4)


def test_who_hears_of_its_own_dots_from_elsewhere_takes_a_new_id() -> None:
    why: list[str] = []
    start = writer(told=why.append)
    assert not start.is_beyond(lambda replica: 5 if replica == KEPT else 0)
    assert start.is_beyond(lambda replica: 6 if replica == KEPT else 0)
    start.renew("somebody else writes")
    assert why == ["somebody else writes"]
    assert start.next_dot() == Dot(start.kept_id, 1)
    assert start.kept_id != KEPT


# -- the proof


@pytest.mark.long
def test_a_restart_goes_on_with_its_id_once_all_members_have_answered() -> None:
    one, two, three = Hand("n1"), Hand("n2", seeds=["n1"]), Hand("n3", seeds=["n1"])
    run([one, two, three], 2_000)
    before = two.write(kv("a"), b"1").dot
    run([one, two, three], 500)
    again = two.crashed(start=2)
    early = again.write(kv("b"), b"2").dot
    assert early.writer != before.writer
    run([one, again, three], 2_000)
    late = again.write(kv("c"), b"3").dot
    assert late.writer == before.writer
    assert begins_start(late.counter)
    run([one, again, three], 12_000)
    assert len(roots([one, again, three])) == 1
    assert one.replica.status().clock.hole_count() == 0


def test_a_restart_is_not_proven_while_a_member_does_not_answer() -> None:
    one, two, three = Hand("n1"), Hand("n2", seeds=["n1"]), Hand("n3", seeds=["n1"])
    run([one, two, three], 2_000)
    before = two.write(kv("a"), b"1").dot
    run([one, two, three], 500)
    again = two.crashed(start=2)
    run([one, again], 5_000)
    assert again.write(kv("b"), b"2").dot.writer != before.writer
    run([one, again, three], 6_000)
    assert again.write(kv("c"), b"3").dot.writer == before.writer


def test_an_answer_that_comes_after_the_proof_may_know_what_was_written_since() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 2_000)
    before = two.write(kv("a"), b"1").dot
    run([one, two], 500)
    again = two.crashed(start=2)
    run([one, again], 2_000)
    since = again.write(kv("b"), b"2").dot
    run([one, again], 500)
    assert since.writer == before.writer
    again.receive(one, m.WriterAnswer(StartNumber(2), since.writer, since.counter, 0))
    assert again.write(kv("c"), b"3").dot.writer == before.writer
    again.receive(one, m.WriterAnswer(StartNumber(2), since.writer, since.counter + 9, 0))
    assert again.write(kv("d"), b"4").dot.writer != before.writer, "somebody else writes too"


def test_a_lone_node_goes_on_at_once_and_one_with_seeds_that_it_never_met_does_not() -> None:
    lone, lost = Hand("n1"), Hand("n2", seeds=["n1"])
    for hand, goes_on in ((lone, True), (lost, False)):
        before = hand.write(kv("a"), b"1").dot
        again = Hand(hand.address[:2], store=hand.store.reopen(), start=2, seeds=["n1"])
        again.advance(1_000)
        assert (again.write(kv("a"), b"2").dot.writer == before.writer) is goes_on


# -- copies


def backup_of(hand: Hand) -> MemoryStore:
    return hand.store.copy()


def restored(hand: Hand, backup: MemoryStore, *, start: int) -> Hand:
    """The same name and address on an earlier state of its directory."""
    return Hand(hand.address[:2], store=backup, seeds=["n1"], start=start, wall_ms=WALL_MS + hand.ms)


def test_a_restored_node_loses_nothing_of_others_and_keeps_what_it_wrote_since() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 50)
    two.write(kv("before"), b"1")
    backup = backup_of(two)
    for i in range(5):
        two.write(mv(f"m{i}"), b"original %d" % i)
        two.write(kv(f"k{i}"), b"original %d" % i)
    run([one, two], 500)
    again = restored(two, backup, start=2)
    for i in range(5):  # cut off, and restarted before it meets anybody
        again.write(mv(f"m{i}"), b"restored %d" % i)
        again.write(kv(f"other{i}"), b"restored %d" % i)
        again = again.crashed(start=3 + i)
    run([one, again], 15_000)
    assert len(roots([one, again])) == 1
    for i in range(5):
        assert sorted(one.bodies(mv(f"m{i}"))) == [b"original %d" % i, b"restored %d" % i]
        assert one.bodies(kv(f"k{i}")) == [b"original %d" % i]
        assert one.bodies(kv(f"other{i}")) == [b"restored %d" % i]
    assert one.bodies(kv("before")) == [b"1"]
    assert one.replica.status().clock == again.replica.status().clock


def test_the_context_of_a_restored_node_covers_nothing_that_it_has_not_seen() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 50)
    backup = backup_of(two)
    two.write(mv("m"), b"alice")
    run([one, two], 500)
    again = restored(two, backup, start=2)
    bob = again.write(mv("m"), b"bob 1")
    run([one, again], 12_000)
    one.write(mv("m"), b"bob 2", context=bob.context)
    run([one, again], 12_000)
    assert one.bodies(mv("m")) == again.bodies(mv("m"))
    assert sorted(one.bodies(mv("m"))) == [b"alice", b"bob 2"]


def test_one_directory_live_twice_ends_as_two_members_and_loses_nothing() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 50)
    two.write(mv("m"), b"base")
    run([one, two], 500)
    twin = Hand("n3", store=two.store.copy(), seeds=["n1"], start=7, wall_ms=WALL_MS + one.ms)
    two.write(mv("m"), b"of two")
    twin.write(mv("m"), b"of twin")
    assert two.replica.writer != twin.replica.writer
    run([one, two, twin], 20_000)
    assert any(event.name == "peer-was-copy" for event in one.events)
    assert len({hand.replica.status().replica for hand in (one, two, twin)}) == 3
    assert len(roots([one, two, twin])) == 1
    assert sorted(one.bodies(mv("m"))) == [b"base", b"of twin", b"of two"]


def test_two_copies_that_cannot_write_do_not_greet_each_other_without_end() -> None:
    one = Hand("n1")
    one.write(kv("a"), b"1")
    twins = [one, Hand("n2", store=one.store.copy(), seeds=["n1"], start=7)]
    for hand in twins:
        hand.put(kv("b"), b"2")
        hand.replica.handle_commit_failed(hand.commits.pop(), OutcomeUnknownError("EIO"), hand.now)
        hand.pump()
    assert run(twins, 1_000) < 5_000


def test_a_restart_is_no_copy() -> None:
    one, two = Hand("n1"), Hand("n2", seeds=["n1"])
    run([one, two], 50)
    two.write(kv("a"), b"1")
    run([one, two], 500)
    old_id = two.replica.status().replica
    again = two.crashed(start=2)
    run([one, again], 3_000)
    assert again.replica.status().replica == old_id
    for hand, name in ((again, "copy-found"), (again, "writer-renewed"), (one, "peer-was-copy")):
        assert not any(event.name == name for event in hand.events)


def test_a_context_from_its_own_lost_future_covers_no_new_write() -> None:
    two = Hand("n2")
    backup = backup_of(two)
    lost = two.write(mv("a"), b"lost")
    again = restored(two, backup, start=2)
    again.write(mv("a"), b"of another client")
    result = again.write(mv("a"), b"new", context=lost.context)
    assert result.dot.writer != lost.dot.writer
    assert again.bodies(mv("a")) == [b"of another client", b"new"]


def test_an_entry_that_has_seen_later_dots_of_this_node_is_taken_and_shows_a_copy() -> None:
    """A client read at another node on this directory and wrote elsewhere."""
    one, two = Hand("n1"), Hand("n2")
    one.meet(two)
    before = two.replica.writer
    one.write(mv("m"), b"of one", context=VersionVector.up_to([Dot(before, 9)]))
    data = one.store.get(mv("m"))
    assert data is not None
    two.receive(one, m.RumorPush(1, (m.Carried(mv("m"), data),), ()))
    two.commit()
    assert two.bodies(mv("m")) == [b"of one"]
    assert two.replica.writer != before
    assert any(event.name == "writer-renewed" for event in two.events)


@pytest.mark.long
def test_a_node_on_an_emptied_directory_does_not_talk_to_itself() -> None:
    """Its old self is a member at its own address: a Hello to that would show it as a copy of itself."""
    one, two, three = Hand("n1"), Hand("n2", seeds=["n1"]), Hand("n3", seeds=["n1"])
    run([one, two, three], 3_000)
    two.write(kv("a"), b"1")
    run([one, two, three], 3_000)
    anew = Hand("n2", seeds=["n3"], start=9, wall_ms=WALL_MS + one.ms)
    id_at_start = anew.replica.status().replica
    anew.commit()
    anew.meet(three)
    old_self = two.replica._me.record()
    record = m.Record(old_self, MemberClaim(old_self.generation))
    anew.receive(three, m.MemberAck2((record,), ()))
    assert all(send.to != anew.address for send in anew.sends)
    run([one, anew, three], 15_000)
    assert anew.bodies(kv("a")) == [b"1"]
    assert anew.replica.status().replica == id_at_start
