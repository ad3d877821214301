"""Deleted keys and expired values go for good, and nothing that was deleted ever returns."""

from dataclasses import replace

import pytest

from kvgossip.errors import CommitRefusedError, CorruptRowError, EncodingError, OutcomeUnknownError
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.gc.horizon import NUMBER_MAX, GcHorizon
from kvgossip.model.ids import Key, Kind, make_collection_key, make_element
from kvgossip.node.health import Vitals
from kvgossip.node.interface.effects import Send
from kvgossip.node.write_path.gc_index import META_UNINDEXED
from kvgossip.node.write_path.operations import Touch, Write
from kvgossip.store.interface import Row
from kvgossip.store.memory import MemoryStore
from kvgossip.wire import codec
from kvgossip.wire import messages as m
from kvgossip.wire.messages import FrontierShare
from tests.node.manual_replica import SECRET, WALL_MS, Hand, kv, mv, of_0_1_0, roots, run, with_tuning
from tests.suites import long

QUICK = with_tuning(
    frontier_interval_ms=1_200,
    expired_kept_ms=1_000,
    clock_drift_ms_max=500,
    exchange_interval_ms=1_000,
    probe_interval_ms=500,
)
DAY_MS = 86_400_000
EACH_KIND = pytest.mark.parametrize("key", [kv("a"), mv("a")], ids=["kv", "mv"])


def quick(name: str = "n1", *seeds: str, start: int = 1, **more: object) -> Hand:
    return Hand(name, seeds=seeds, tuning=QUICK, start=start, **more)  # type: ignore[arg-type]


def three() -> list[Hand]:
    hands = [quick("n1"), quick("n2", "n1", start=2), quick("n3", "n1", start=3)]
    run(hands, 3_000)
    return hands


def three_with_a_tombstone(*, frontier_interval_ms: int) -> tuple[list[Hand], Hand]:
    """Three members, and the one of them that leads."""
    tuning = replace(QUICK, frontier_interval_ms=frontier_interval_ms)
    hands = [Hand(f"n{i}", seeds=("n1",) * (i > 1), tuning=tuning, start=i) for i in (1, 2, 3)]
    run(hands, 3_000)
    leader = min(hands, key=lambda hand: hand.replica.status().replica)
    leader.write(kv("a"), b"1")
    leader.write(kv("a"), None)
    return hands, leader


def expiring(hand: Hand, key: Key, lasts_ms: int) -> None:
    """Write a value that expires."""
    hand.begin(Write(key, Value(b"x" * 100, "", hand.now.wall_ms + lasts_ms)))
    hand.commit()


def is_gone(hand: Hand, key: Key) -> bool:
    """True if nothing is left of a key, not even a tombstone."""
    return hand.replica.get(key) is None


@EACH_KIND
def test_a_deleted_key_leaves_nothing_on_a_node_alone(key: Key) -> None:
    hand = quick()
    context = hand.write(key, b"1").context
    hand.write(key, None, context=context)
    assert not is_gone(hand, key)
    run([hand], 4_000)
    assert is_gone(hand, key)
    status = hand.replica.retirement()
    assert (status.waiting_count, status.oldest_ms) == (0, None)
    hand.write(key, b"2")
    assert hand.bodies(key) == [b"2"]
    hand.store.check_invariants()
    hand.replica.check_invariants()


@EACH_KIND
def test_an_expired_value_loses_its_bytes_and_then_its_row(key: Key) -> None:
    hand = quick()
    run([hand], 500)
    hand.begin(Write(key, Value(b"x" * 1_000, "", hand.now.wall_ms + 100)))
    hand.write(kv("stays"), b"1")
    hand.commit()
    run([hand], 6_000)
    assert is_gone(hand, key)
    assert hand.bodies(kv("stays")) == [b"1"]
    assert hand.replica.status().counters["values_expired"] == 1


def test_an_expired_value_loses_its_bytes_also_while_a_member_is_away() -> None:
    one, two, away = three()
    one.begin(Write(kv("a"), Value(b"x" * 1_000, "", one.now.wall_ms + 100)))
    one.commit()
    run([one, two], 4_000)
    for hand in (one, two):
        entry = hand.replica.get(kv("a"))
        assert entry is not None
        assert entry.is_tombstone
    assert is_gone(away, kv("a"))


@pytest.mark.long
@EACH_KIND
def test_nodes_forget_together(key: Key) -> None:
    hands = three()
    context = hands[0].write(key, b"1").context
    run(hands, 1_000)
    hands[1].write(key, None, context=context)
    run(hands, 10_000)
    assert [is_gone(hand, key) for hand in hands] == [True] * 3
    assert len(roots(hands)) == 1


@pytest.mark.long
def test_two_members_without_a_link_do_not_stop_it() -> None:
    """The one that leads cannot ask all others. The next one can."""
    hands = three()
    first, second, last = sorted(hands, key=lambda hand: hand.replica.status().replica)
    second.write(kv("a"), b"1")
    second.write(kv("a"), None)
    run(hands, 12_000, cut=(first, last))
    assert [is_gone(hand, kv("a")) for hand in hands] == [True] * 3


@pytest.mark.long
def test_who_leads_names_the_members_that_do_not_answer_it() -> None:
    hands, leader = three_with_a_tombstone(frontier_interval_ms=20_000)
    run(hands, 22_000, drops=lambda send: isinstance(codec.decode(send.data), m.ClockTold))
    names = {peer.member.name for peer in leader.replica.retirement().held_up_by}
    assert names == {"n1", "n2", "n3"} - {leader.address.split(":")[0]}
    run(hands, 30_000)
    assert [is_gone(hand, kv("a")) for hand in hands] == [True] * 3
    assert leader.replica.retirement().held_up_by == ()


@pytest.mark.long
def test_a_leader_that_restarts_after_rounds_that_failed_is_answered() -> None:
    hands, leader = three_with_a_tombstone(frontier_interval_ms=61_000)
    run(hands, 80_000, drops=lambda send: isinstance(codec.decode(send.data), m.ClockTold))
    assert not is_gone(leader, kv("a"))
    hands[hands.index(leader)] = leader.crashed(start=4)
    run(hands, 10_000)  # before another member takes over
    assert [is_gone(hand, kv("a")) for hand in hands] == [True] * 3


@EACH_KIND
def test_who_was_away_brings_nothing_back_and_keeps_what_only_it_had(key: Key) -> None:
    one, two, away = hands = three()
    context = one.write(key, b"1").context
    run(hands, 1_000)
    one.write(key, None, context=context)
    away.write(kv("only here"), b"2")
    run([one, two], 30_000)
    assert not is_gone(one, key), "a member has not had the delete"
    (member,) = one.replica.retirement().held_up_by
    assert member.member.name == "n3"
    for hand in (one, two):
        assert hand.replica.forget(away.replica.status().replica, hand.now)
        hand.pump()
    run([one, two], 10_000)
    assert is_gone(one, key)
    assert is_gone(two, key)

    assert away.bodies(key) == [b"1"]
    run(hands, 15_000)
    assert [hand.bodies(key) for hand in hands] == [[]] * 3
    assert [hand.bodies(kv("only here")) for hand in hands] == [[b"2"]] * 3
    assert len(roots(hands)) == 1


@pytest.mark.sampled(1)
@EACH_KIND
def test_a_message_that_comes_after_all_have_forgotten_brings_nothing_back(key: Key) -> None:
    one, two, _ = hands = three()
    late: list[Send] = []

    def keep(send: Send) -> bool:
        late.append(send)
        return False

    context = one.write(key, b"1").context
    run(hands, 200, drops=keep)
    one.write(key, None, context=context)
    run(hands, 12_000)
    assert is_gone(two, key)
    for send in late:
        if send.to == two.address:
            two.receive_bytes(one, send.data)
            two.commit()
    run(hands, 3_000)
    assert [hand.bodies(key) for hand in hands] == [[]] * 3


@pytest.mark.long
def test_a_tombstone_that_comes_back_to_one_node_goes_again() -> None:
    """However it came there. Its frontier is in effect already, and no other one will follow."""
    one, two, _ = hands = three()
    one.write(kv("a"), b"1")
    one.write(kv("a"), None)
    tombstone = one.replica.get(kv("a"))
    assert tombstone is not None
    run(hands, 12_000)
    assert is_gone(two, kv("a"))
    two.replica._machines.staging.stage_entry(
        kv("a"), tombstone, encode_entry(tombstone), replaced=None, source=None, becomes_hot=False
    )
    two.write(kv("b"), b"1")
    assert not is_gone(two, kv("a"))
    run(hands, 12_000)
    assert [is_gone(hand, kv("a")) for hand in hands] == [True] * 3
    assert len(roots(hands)) == 1


@pytest.mark.long
def test_a_clock_that_was_ahead_once_neither_stops_expiry_nor_ends_live_values() -> None:
    """A day later it is set right; then its node is cut off from the others, and goes by what it knows."""
    one = quick("n1", wall_ms=WALL_MS + DAY_MS)
    run([one], 3_000)
    expiring(one, kv("old"), 100)
    run([one], 5_000)
    assert is_gone(one, kv("old"))
    one = quick("n1", store=one.store.reopen(), start=2, wall_ms=WALL_MS + 10_000)
    two = quick("n2", "n1", start=3, wall_ms=WALL_MS + 10_000)
    third = quick("n3", "n1", start=4, wall_ms=WALL_MS + 10_000)
    run([one, two, third], 4_000)
    expiring(two, kv("session"), 3_600_000)
    expiring(two, kv("short"), 100)
    run([one, two, third], 12_000)
    again = quick("n1", store=one.store.reopen(), start=5, wall_ms=WALL_MS + 10_000 + one.ms)
    run([again], 8_000)
    hands = [again, two, third]
    run(hands, 8_000)
    assert [len(hand.bodies(kv("session"))) for hand in hands] == [1] * 3
    assert [is_gone(hand, kv("short")) for hand in hands] == [True] * 3


@pytest.mark.long
@EACH_KIND
@pytest.mark.parametrize("sizes", [(1, 1), long((2, 1))])
@pytest.mark.parametrize("deleting", [0, 1])
@pytest.mark.parametrize("others", [long(0), 1, long(2)])
def test_two_sides_that_forgot_each_other_bring_no_delete_back(
    key: Key, sizes: tuple[int, int], deleting: int, others: int
) -> None:
    """``others``: how often the other side has deleted something too. Its frontier may be the later one."""
    hands = [quick("n1"), *(quick(f"n{i}", "n1", start=i) for i in range(2, sum(sizes) + 1))]
    run(hands, 4_000)
    sides = hands[: sizes[0]], hands[sizes[0] :]
    context = hands[0].write(key, b"1").context
    run(hands, 2_000)

    def run_apart(ms: int) -> None:
        for _ in range(ms // 250):
            for side in sides:
                run(side, 250)

    run_apart(40_000)
    for here, there in (sides, sides[::-1]):
        for gone in there:
            assert here[0].replica.forget(gone.replica.status().replica, here[0].now)
        here[0].pump()
    run_apart(3_000)
    sides[deleting][0].write(key, None, context=context)
    run_apart(5_000)
    for number in range(others):
        hand = sides[1 - deleting][0]
        hand.write(kv(f"other {number}"), b"1")
        hand.write(kv(f"other {number}"), None)
        run_apart(4_000)
    run(hands, 20_000)
    assert [hand.bodies(key) for hand in hands] == [[]] * len(hands)
    assert [is_gone(hand, key) for hand in hands] == [True] * len(hands)
    assert len(roots(hands)) == 1


@pytest.mark.long
def test_dues_are_added_at_once_and_right_after_a_restart() -> None:
    """Until all rows have theirs, nothing is removed, and exchanges find what others have forgotten."""
    old = quick()
    for number in range(1_000):
        old.put(kv(f"{number:03}"), b"1")
    old.commit()
    hand = quick(store=of_0_1_0(old.store), start=3)
    while not hand.store.get_meta(META_UNINDEXED):
        run([hand], 10)
    again = quick(store=hand.store.reopen(), start=2, wall_ms=WALL_MS + hand.ms)
    run([again], 500)
    assert again.store.get_meta(META_UNINDEXED) is None


def test_a_row_that_cannot_be_read_keeps_no_exchange_waiting() -> None:
    old = Hand()
    for number in range(100):
        old.write(kv(f"{number:03}"), b"1")
    store = of_0_1_0(old.store)
    scan = store.scan

    def scan_some(start: Key, end: Key | None, **more: int) -> list[Row]:
        rows = scan(start, end, **more)  # type: ignore[arg-type]
        if any(row.key == kv("050") for row in rows):
            raise CorruptRowError("damaged")
        return rows

    store.scan = scan_some  # type: ignore[method-assign,assignment]
    one = quick("n1", store=store, start=2)
    run([one], 3_000)
    two = quick("n2", "n1", start=3)
    run([one, two], 20_000)
    assert two.replica.status().entry_count == 100


@pytest.mark.long
def test_a_write_after_the_delete_was_forgotten_wins_although_its_clock_is_slow() -> None:
    one, two, _ = hands = three()
    one.write(kv("a"), b"1")
    one.write(kv("a"), None)
    run(hands, 12_000)
    assert is_gone(two, kv("a"))
    two.wall_ms -= 100_000
    two.write(kv("a"), b"2")
    run(hands, 1_000)
    assert [hand.bodies(kv("a")) for hand in hands] == [[b"2"]] * 3


@pytest.mark.long
def test_a_write_of_a_new_node_with_a_slow_clock_wins_over_a_tombstone_that_is_left() -> None:
    """A node that was away when all others forgot still has the tombstone. Two nodes correct no clock."""
    one, two, third = three()
    one.write(kv("a"), b"1")
    one.write(kv("a"), None)
    run([one, two, third], 100)
    before = third.store.reopen()
    assert third.replica.get(kv("a")) is not None
    run([one, two, third], 12_000)
    assert is_gone(two, kv("a"))
    fourth = quick("n4", "n1", start=4, wall_ms=WALL_MS - 20_000)
    run([one, fourth], 1_500)
    fourth.write(kv("a"), b"2")
    again = quick("n3", "n1", start=33, store=before, wall_ms=WALL_MS + one.ms)
    hands = [one, two, again, fourth]
    run(hands, 6_000)
    assert [hand.bodies(kv("a")) for hand in hands] == [[b"2"]] * 4


@pytest.mark.long
def test_a_node_that_lost_rows_neither_forgets_nor_revives_what_others_know_better() -> None:
    one, two, third = hands = three()
    one.write(kv("deleted"), b"1")
    one.write(kv("kept"), b"2")
    run(hands, 1_000)
    before = two.store.reopen()
    one.write(kv("deleted"), None)
    one.write(kv("new"), b"3")
    run(hands, 12_000)
    assert is_gone(two, kv("deleted"))
    for name, record in two.store._meta.items():  # its records are of today, its rows of yesterday
        before._meta[name] = record
    again = quick("n2", "n1", start=22, store=before, lost_rows=True, wall_ms=WALL_MS + two.ms)
    assert again.bodies(kv("deleted")) == [b"1"]
    hands = [one, again, third]
    run(hands, 15_000)
    assert [hand.bodies(kv("deleted")) for hand in hands] == [[]] * 3
    assert [hand.bodies(kv("kept")) for hand in hands] == [[b"2"]] * 3
    assert [hand.bodies(kv("new")) for hand in hands] == [[b"3"]] * 3
    one.write(kv("kept"), None)
    run(hands, 12_000)
    assert [is_gone(hand, kv("kept")) for hand in hands] == [True] * 3


def test_a_node_alone_that_lost_rows_forgets_again() -> None:
    hand = quick()
    hand.write(kv("a"), b"1")
    hand.write(kv("a"), None)
    run([hand], 4_000)
    again = quick(store=hand.store.reopen(), start=2, lost_rows=True, wall_ms=WALL_MS + hand.ms)
    again.write(kv("b"), b"1")
    again.write(kv("b"), None)
    run([again], 4_000)
    assert is_gone(again, kv("b"))


def test_what_release_0_1_0_has_stored_is_forgotten_too() -> None:
    old = quick()
    old.write(kv("deleted"), b"1")
    old.write(kv("deleted"), None)
    expiring(old, kv("expires"), 500)
    old.write(kv("stays"), b"1")
    new = quick(store=of_0_1_0(old.store), start=2)
    assert new.replica.retirement().waiting_count == 0, "no row has a due yet"
    run([new], 8_000)
    assert is_gone(new, kv("deleted"))
    assert is_gone(new, kv("expires"))
    assert new.bodies(kv("stays")) == [b"1"]
    new.store.check_invariants()


@pytest.mark.long
def test_a_member_whose_disk_takes_nothing_is_named() -> None:
    hands = three()
    bad = hands[1]
    bad.begin(Write(kv("a"), Value(b"1")))
    bad.replica.handle_commit_failed(bad.commits.pop(0), OutcomeUnknownError("io"), bad.now)
    bad.pump()
    bad.replica.handle_vitals(Vitals(0, 0, 0), bad.now)
    hands[0].write(kv("b"), None)
    run(hands, 10_000)
    assert [peer.member.name for peer in hands[0].replica.retirement().held_up_by] == ["n2"]


def test_a_commit_that_fails_loses_nothing_of_what_was_agreed() -> None:
    hand = quick()
    hand.write(kv("a"), b"1")
    hand.write(kv("a"), None)
    for _ in range(6_000):
        hand.advance(1)
        while hand.commits:
            batch = hand.commits.pop(0)
            if hand.ms % 3 == 0:
                hand.replica.handle_commit_failed(batch, CommitRefusedError("full"), hand.now)
            else:
                hand.store.write(batch)
                hand.replica.handle_committed(batch, hand.now)
            hand.pump()
    assert is_gone(hand, kv("a"))
    hand.store.check_invariants()
    hand.replica.check_invariants()
    again = quick(store=hand.store.reopen(), start=2, wall_ms=WALL_MS + hand.ms)
    assert again.replica.status().clock == hand.replica.status().clock


def test_a_tombstone_goes_only_once_a_restart_knows_why() -> None:
    """The record of the frontier is lost with a commit, and the disk takes the next ones."""
    hand, refused_count = quick(), 0
    hand.write(kv("a"), b"1")
    hand.write(kv("a"), None)
    while not is_gone(hand, kv("a")):
        hand.advance(1)
        while hand.commits:
            batch = hand.commits.pop(0)
            if "frontier" in batch.meta and not refused_count:
                refused_count += 1
                hand.replica.handle_commit_failed(batch, CommitRefusedError("full"), hand.now)
            else:
                hand.store.write(batch)
                hand.replica.handle_committed(batch, hand.now)
            hand.pump()
    assert refused_count
    assert hand.crashed(start=2).replica.frontier == hand.replica.frontier


def test_a_garbled_frontier_is_told_at_the_start() -> None:
    store = MemoryStore(SECRET.digest_seed)
    hand = quick(store=store)
    run([hand], 500)
    store._meta["frontier"] = b"?"
    with pytest.raises(EncodingError, match="'frontier' in the data directory is corrupt"):
        quick(store=store.reopen(), start=2)


def test_a_peer_that_names_the_last_frontier_breaks_nothing() -> None:
    one, liar = quick("n1"), quick("n2", "n1", start=2)
    run([one, liar], 3_000)
    one.receive(liar, FrontierShare(GcHorizon(NUMBER_MAX).encode()))
    run([one, liar], 500)
    liar.replica.leave(liar.now)
    run([one, liar], 1_500)
    one.write(kv("a"), b"1")
    one.write(kv("a"), None)
    run([one], 4_000)  # it would ask nobody else, and agree with itself
    assert not is_gone(one, kv("a"))
    assert one.replica.retirement().frontier == NUMBER_MAX


@pytest.mark.long
def test_the_end_of_a_set_stays_until_all_members_have_removed_its_elements(monkeypatch):
    """An element that comes from a slow member would else be there again, and never end."""
    whole = make_collection_key(Kind.SET, b"session")
    element = make_element(whole, b"ada")
    hands = three()
    leader, other, slow = sorted(hands, key=lambda hand: hand.replica.status().replica)
    leader.write(element, b"")
    leader.begin(Touch(whole, leader.now.wall_ms + 500))
    leader.commit()
    run(hands, 400)
    monkeypatch.setattr(slow.replica._machines.forgetting, "_close", lambda closing: None)
    run(hands, 12_000)
    for hand in (leader, other):
        assert is_gone(hand, element)
        assert not is_gone(hand, whole)
    monkeypatch.undo()
    run(hands, 12_000)
    assert all(is_gone(hand, key) for hand in hands for key in (element, whole))


@EACH_KIND
def test_an_exchange_ends_with_its_frontier_so_a_late_entry_does_not_return(key: Key) -> None:
    one, two, _ = hands = three()
    context = one.write(key, b"1").context
    late = m.Give(7, 0, (m.Carried(key, one.store.get(key)),), ())
    one.write(key, None, context=context)
    one.receive(two, m.ExchangeOpen(7, 0, 1, 1, 0, one.replica.frontier.name))
    assert any(isinstance(message, m.ExchangeOpened) for message in one.take_messages())
    while not is_gone(one, key):
        assert one.ms < 9_000, "the exchange would time out"
        run(hands, 100, drops=lambda send: isinstance(codec.decode(send.data), m.ExchangeOpen))
    one.receive(two, late)
    one.commit()
    assert m.ExchangeOver(7, is_busy=False) in one.take_messages()
    assert is_gone(one, key)
