"""Numbers that clients add to, and touches, at one node and between two."""

import pytest

from kvgossip.config import TYPES_SINCE
from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.hlc import Stamp
from kvgossip.model.crdt.counter import NUMBER_MAX, CounterEntry
from kvgossip.model.crdt.counter_shards import Part
from kvgossip.model.crdt.lww_register import LwwRegister
from kvgossip.model.crdt.mutations import Moment, element_replaced
from kvgossip.model.crdt.value import Value
from kvgossip.model.encoding.entries import encode_entry
from kvgossip.model.encoding.registers import removed_element
from kvgossip.model.idempotency_record import receipt_key
from kvgossip.model.ids import Kind, ReplicaId, make_collection_key, make_element
from kvgossip.node.interface.results import Outcomes, Refusal, Refused, Unneeded, Written
from kvgossip.node.write_path import collection_expiry as ends
from kvgossip.node.write_path import counter_writes as numbers
from kvgossip.node.write_path.operations import Add, Condition, Drop, Touch, Write
from kvgossip.node.write_path.scan_hints import ScanHints
from kvgossip.wire import messages as m
from tests.node.manual_replica import Hand, kv, mv, roots, run

VISITS = kv("visits")
SET = make_collection_key(Kind.SET, b"admins")
ADA, BOB = make_element(SET, b"ada"), make_element(SET, b"bob")


def do(hand, change):
    ticket = hand.begin(change)
    hand.commit()
    return hand.results[ticket]


def body(hand, key):
    found = hand.replica.read(key)
    value = None if found is None else found[0].live(hand.now.wall_ms)
    return None if value is None else value.body


def test_an_add_begins_a_number_and_goes_on_with_it():
    node = Hand()
    first = do(node, Add(VISITS, 1))
    assert (first.number, first.created) == (1, True)
    assert do(node, Add(VISITS, -5)).number == -4
    assert body(node, VISITS) == b"-4"
    node.write(VISITS, b"10")
    again = do(node, Add(VISITS, 1))
    assert (again.number, again.created) == (11, False)
    node.write(VISITS, None)
    assert body(node, VISITS) is None
    assert do(node, Add(VISITS, 2)).number == 2


def test_adds_in_one_batch_all_count():
    node = Hand()
    ticket = node.replica.write([Add(VISITS, 1)] * 50, node.now)
    node.pump()
    node.commit()
    assert isinstance(node.results[ticket], Outcomes)
    assert [outcome.number for outcome in node.results[ticket].of_each] == list(range(1, 51))


def test_what_cannot_be_added_to_is_refused_by_name():
    node = Hand()
    node.write(VISITS, b"many")
    assert do(node, Add(VISITS, 1)).reason is Refusal.NOT_A_NUMBER
    node.write(VISITS, b"%d" % (2**59 - 2))
    assert do(node, Add(VISITS, 1)).number == 2**59 - 1
    refused = do(node, Add(VISITS, 1))
    assert refused.reason is Refusal.OUT_OF_RANGE
    assert "at most 576460752303423487" in refused.detail
    assert body(node, VISITS) == b"%d" % (2**59 - 1)


def test_a_repeated_add_is_answered_from_its_receipt():
    node = Hand()
    receipt = receipt_key("order 7", VISITS)
    first = do(node, Add(VISITS, 3, receipt=receipt))
    do(node, Add(VISITS, 1))
    assert do(node, Add(VISITS, 3, receipt=receipt)) == first
    assert body(node, VISITS) == b"4"
    assert do(node, Add(VISITS, 4, receipt=receipt)).reason is Refusal.KEY_REUSED
    after = node.crashed(start=2)
    assert do(after, Add(VISITS, 3, receipt=receipt)) == first, "a restart has forgotten it"


def test_a_touch_moves_the_expiry_and_keeps_the_version():
    node = Hand()
    ends_ms = node.now.wall_ms + 1_000
    do(node, Write(VISITS, Value(b"ada", "", ends_ms)))
    _, version = node.replica.read(VISITS)
    touched = do(node, Touch(VISITS, ends_ms + 5_000, Condition(if_match=(version,))))
    assert isinstance(touched, Written)
    assert (touched.etag, touched.expires_ms) == (version, ends_ms + 5_000)
    node.ms += 3_000
    assert body(node, VISITS) == b"ada"
    assert node.replica.read(VISITS)[1] == version
    node.ms += 5_000
    assert body(node, VISITS) is None
    assert isinstance(do(node, Touch(VISITS, 0)), Unneeded), "what has expired is not renewed"


def test_two_nodes_that_add_apart_have_the_sum():
    one, two = Hand("n1", seeds=["n2"]), Hand("n2", seeds=["n1"])
    run([one, two], 3_000)
    for node, amount in ((one, 1), (two, 10), (one, 100)):
        do(node, Add(VISITS, amount))
    run([one, two], 3_000)
    assert body(one, VISITS) == body(two, VISITS) == b"111"
    assert roots([one, two]) == {one.replica.status().root}
    do(one, Touch(VISITS, 0))
    do(two, Write(VISITS, None))
    run([one, two], 3_000)
    assert body(one, VISITS) is body(two, VISITS) is None, "a touch has undone a delete"


def test_an_element_is_added_and_removed():
    node = Hand()
    assert do(node, Write(ADA, Value(b""))).created
    assert not do(node, Write(ADA, Value(b""))).created
    assert isinstance(do(node, Write(BOB, None)), Unneeded)
    do(node, Write(ADA, None))
    assert node.replica.get(ADA).is_tombstone


def test_a_set_has_one_end_for_all_and_loses_it_with_the_last_member():
    node = Hand()
    assert isinstance(do(node, Touch(SET, 5)), Unneeded), "an empty set has no end"
    do(node, Write(ADA, Value(b"")))
    assert isinstance(do(node, Drop(SET)), Unneeded), "it has no end, so it goes element by element"
    do(node, Touch(SET, node.now.wall_ms + 1_000))
    do(node, Write(BOB, Value(b"")))
    do(node, Write(ADA, None))
    assert node.replica.get(SET).end.at_ms
    do(node, Write(BOB, None))
    assert not node.replica.get(SET).end.at_ms
    do(node, Write(ADA, Value(b"")))
    do(node, Touch(SET, node.now.wall_ms + 1_000))
    assert isinstance(do(node, Drop(SET)), Written)
    assert isinstance(do(node, Touch(SET, 0)), Unneeded), "what was dropped is gone"


def test_a_set_in_which_too_many_rows_are_gone_keeps_its_end(monkeypatch):
    monkeypatch.setattr(ends, "LOOKED_MAX", 3)
    node = Hand()
    members = [make_element(SET, b"%d" % number) for number in range(6)]
    for member in members:
        do(node, Write(member, Value(b"")))
    do(node, Touch(SET, node.now.wall_ms + 1_000))
    for member in members[:4]:
        do(node, Write(member, None))
    assert node.replica.get(SET).end.at_ms, "the end went with an element, and others are there"
    assert isinstance(do(node, Touch(SET, node.now.wall_ms + 2_000)), Written)


def test_the_log_names_a_number_that_so_many_have_added_to(monkeypatch):
    monkeypatch.setattr(numbers, "PARTS_MANY", 2)
    one, two = Hand("n1", seeds=["n2"]), Hand("n2", seeds=["n1"])
    run([one, two], 3_000)
    do(one, Add(VISITS, 1))
    run([one, two], 3_000)
    do(two, Add(VISITS, 1))
    do(two, Add(VISITS, 1))
    assert not any(event.name == "counter-grown" for event in one.events)
    (grown,) = [event for event in two.events if event.name == "counter-grown"]
    assert grown.fields["parts"] == 2
    assert "visits" in grown.fields["key"]


def test_an_old_member_holds_up_the_new_writes_alone():
    one, two = Hand("n1", seeds=["n2"]), Hand("n2", seeds=["n1"])
    run([one, two], 3_000)
    (peer,) = one.replica._peers.membership.table.peers.values()
    peer.member = type(peer.member)(
        **{
            **{name: getattr(peer.member, name) for name in peer.member.__dataclass_fields__},
            "features": TYPES_SINCE - 1,
        }
    )
    for change in (Add(VISITS, 1), Touch(VISITS, 0), Write(ADA, Value(b"")), Drop(SET)):
        refused = do(one, change)
        assert isinstance(refused, Refused)
        assert refused.reason is Refusal.OLD_MEMBER
        assert "member n2 runs kvgossip" in refused.detail
    one.write(VISITS, b"1")
    one.write(mv("a"), b"1")


def test_a_plain_key_stays_plain():
    node = Hand()
    node.write(VISITS, b"5")
    assert isinstance(node.replica.get(VISITS), LwwRegister)
    do(node, Add(VISITS, 0))
    assert isinstance(node.replica.get(VISITS), CounterEntry)


@pytest.mark.long
@pytest.mark.parametrize("kind", [Kind.SET, Kind.MAP])
def test_nothing_is_left_of_a_set_that_has_ended(kind):
    whole = make_collection_key(kind, b"s")
    hands = [Hand("n1", seeds=["n2"]), Hand("n2", seeds=["n1"])]
    run(hands, 3_000)
    one, two = hands
    do(one, Write(make_element(whole, b"a"), Value(b"")))
    do(one, Touch(whole, one.now.wall_ms + 10_000))
    run(hands, 1_000)
    do(two, Write(make_element(whole, b"b"), Value(b"")))
    do(one, Add(VISITS, 1, one.now.wall_ms + 10_000))
    assert one.store.tree.root.row_count
    for _ in range(60):
        run(hands, 60_000)
        if not any(hand.store.tree.root.row_count for hand in hands):
            break
    assert [hand.store.tree.root.row_count for hand in hands] == [0, 0]


def test_a_late_touch_brings_back_nothing_that_was_forgotten():
    """Its rumor was sent before its node knew of the delete."""
    node, peer = Hand("n1"), Hand("n2")
    written = node.write(VISITS, b"text")
    value = node.replica.get(VISITS)
    node.write(VISITS, None)
    for _ in range(60):
        run([node], 60_000)
        if not node.store.tree.root.row_count:
            break
    assert node.replica.get(VISITS) is None
    node.meet(peer)
    late = value.touched(Dot(ReplicaId(7), 1), Stamp(written.stamp + 1), 0)
    node.receive(peer, m.RumorPush(1, (m.Carried(VISITS, encode_entry(late)),), ()))
    node.commit()
    assert node.replica.get(VISITS) is None


def test_a_rumor_does_not_go_on_with_a_part_that_was_forgotten():
    node, peer = Hand("n1"), Hand("n2")
    seen = Dot(ReplicaId(7), 5)
    first = Part(seen.writer, 5, 10, Stamp(9), 4, 0)
    node.meet(peer)
    node.receive(peer, m.RumorPush(1, (carried(first),), ()))
    node.commit()
    assert body(node, VISITS) == b"10"
    node.write(VISITS, None)
    for _ in range(60):
        run([node], 60_000)
        if not node.store.tree.root.row_count:
            break
    assert node.replica.get(VISITS) is None
    node.meet(peer)
    node.receive(peer, m.RumorPush(2, (carried(first._replace(last=6, total=11)),), ()))
    node.commit()
    assert node.replica.get(VISITS) is None, "the old sum is back"
    node.receive(peer, m.RumorPush(3, (carried(Part(seen.writer, 6, 11, Stamp(9), 5, 10)),), ()))
    node.commit()
    assert body(node, VISITS) == b"1"


def carried(part):
    return m.Carried(VISITS, encode_entry(CounterEntry(None, (part,), None)))


def test_the_range_applies_to_the_number_and_not_to_all_that_was_ever_added():
    node = Hand()
    for _ in range(40):  # the total of this writer passes 2^64
        assert do(node, Add(VISITS, NUMBER_MAX)).number == NUMBER_MAX
        assert body(node, VISITS) == b"%d" % NUMBER_MAX
        assert do(node, Add(VISITS, 1)).reason is Refusal.OUT_OF_RANGE
        node.write(VISITS, None)


def do_all(hand, changes):
    ticket = hand.replica.write(changes, hand.now)
    hand.pump()
    hand.commit()
    return hand.results[ticket].of_each


@pytest.mark.sampled(1)
@pytest.mark.parametrize("step", [1, -1, 37])
def test_removing_the_members_of_a_set_with_an_end_reads_each_row_a_few_times(monkeypatch, step):
    node, looks = Hand(), []
    members = [make_element(SET, b"%04d" % number) for number in range(500)]
    do_all(node, [*(Write(member, Value(b"")) for member in members), Touch(SET, node.now.wall_ms + 9_000)])
    node.replica._staging.lookout = ScanHints()
    look = ends._look
    monkeypatch.setattr(ends, "_look", lambda *arguments: looks.append(1) or look(*arguments))
    do_all(node, [Write(members[number * step % 500], None) for number in range(500)])
    assert len(looks) < 6 * 500
    assert not node.replica.get(SET).end.at_ms, "the last member takes the end along"


def test_many_touches_of_an_emptied_set_share_one_limit(monkeypatch):
    monkeypatch.setattr(ends, "LOOKED_MAX", 100)
    monkeypatch.setattr(ends, "LOOKED_MIN", 4)
    node, looks = Hand(), []
    for value in (Value(b""), None):
        do_all(node, [Write(make_element(SET, b"%d" % number), value) for number in range(90)])
    look = ends._look
    monkeypatch.setattr(ends, "_look", lambda *arguments: looks.append(1) or look(*arguments))
    assert isinstance(do_all(node, [Touch(SET, 0)] * 50)[0], Unneeded)
    assert len(looks) < 100 + 50 * 8


def test_a_staged_member_keeps_the_end_wherever_it_sorts():
    node = Hand()
    do_all(node, [Write(BOB, Value(b"")), Touch(SET, node.now.wall_ms + 9_000)])
    node.replica.write([Write(ADA, Value(b""))], node.now)
    node.replica._staging.lookout = ScanHints()
    do_all(node, [Write(BOB, None)])
    assert node.replica.get(SET).end.at_ms


def test_the_usual_removal_writes_what_the_general_one_does():
    node = Hand()
    do(node, Write(ADA, Value(b"text", "text/plain")))
    mine = node.replica.get(ADA)
    for writer in (mine.siblings[0].dot.writer, ReplicaId(1), ReplicaId(2**64 - 1)):
        at = Moment(Dot(writer, 2**62), Stamp(mine.stamp + 1), 0)
        wanted = element_replaced(mine, None, at)
        assert removed_element(encode_entry(mine), at.dot, at.stamp) == (wanted, encode_entry(wanted))
