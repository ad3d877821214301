"""The log of own writes by hand: inputs, the time, and exactly what is sent."""

from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.ids import Address, ReplicaId, StartNumber
from kvgossip.protocol.gossip.log_replay import MISSED_SEQUENCES
from kvgossip.protocol.gossip.replication_log import (
    BURST_MS_MAX,
    GATHER_MS,
    LOG_SEQUENCES,
    WAIT_ROUND_TRIPS,
    LogPeer,
    ReplicationLog,
)
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import NOT_ALL, Carried, LogNote, RumorAnswer, RumorPush
from tests.protocol.stores import kv, with_tuning

A, B, C = (LogPeer(Address(f"{name}:1"), ReplicaId(ord(name))) for name in "abc")
MEMBERS = 7
FIRST = LOG_SEQUENCES
Sent = list[tuple[Address, RumorPush]]


class Hand:
    """A log whose invariants are checked whenever its pushes are taken."""

    def __init__(self, *peers: LogPeer, start: int = 0, **changes: int) -> None:
        self.outbox = Outbox()
        self.log = ReplicationLog(with_tuning(**changes), self.outbox, StartNumber(start))
        self.set_peers(*peers)

    def set_peers(self, *peers: LogPeer, down: tuple[LogPeer, ...] = (), now_ms: int = 0) -> Sent:
        self.log.set_peers(peers, down=[peer.replica for peer in down], members=MEMBERS, now_ms=now_ms)
        return self.take()

    def add(self, names: str, now_ms: int = 0) -> None:
        self.log.add([Carried(kv(name), bytes(10)) for name in names], {}, now_ms)

    def send(self, names: str, now_ms: int = 0) -> Sent:
        self.add(names, now_ms)
        return self.timer(now_ms + 2)

    def timer(self, now_ms: int) -> Sent:
        self.log.handle_timer(now_ms)
        return self.take()

    def answer(self, sent: Sent, now_ms: int) -> Sent:
        for to, push in sent:
            self.log.handle_answer(to, RumorAnswer(push.sequence, b"\1" * len(push.entries)), now_ms)
        return self.take()

    def take(self) -> Sent:
        self.log.check_invariants()
        taken = self.outbox.take()
        pushes = [(to, push) for to, push in taken if isinstance(push, RumorPush)]
        assert len(pushes) == len(taken)
        return pushes


def shown(sent: Sent) -> list[str]:
    """Each push as "a:xy": its peer and its keys."""
    return [f"{to[0]}:" + "".join(entry.key[1:].decode() for entry in push.entries) for to, push in sent]


def test_writes_gather_and_go_to_every_peer_in_order() -> None:
    hand = Hand(A, B)
    hand.add("y", 0)
    hand.add("x", 1)
    assert (hand.log.next_deadline_ms(), hand.timer(1)) == (2, [])
    sent = hand.timer(2)
    assert shown(sent) == ["a:yx", "b:yx"]
    assert {(push.sequence, push.note) for _, push in sent} == {(FIRST + 2, LogNote(MEMBERS, FIRST, FIRST))}
    assert hand.timer(2) == []


def test_an_empty_push_says_that_all_have_it_once_the_last_peer_has_answered() -> None:
    hand = Hand(A, B)
    to_a, to_b = hand.send("x")
    hand.answer([to_a], 3)
    assert (hand.log.hot_count, hand.log.unshared_count, hand.timer(50)) == (1, 0, [])
    hand.answer([to_b], 52)
    word = RumorPush(0, (), (), (), LogNote(MEMBERS, FIRST, FIRST + 1, WAIT_ROUND_TRIPS * 50))
    assert hand.log.next_deadline_ms() == 72
    assert hand.timer(72) == [(A.address, word), (B.address, word)]
    assert (hand.log.hot_count, hand.log.next_deadline_ms()) == (0, None)


def test_the_next_push_says_it_in_the_place_of_an_empty_one() -> None:
    hand = Hand(A, B)
    hand.answer(hand.send("x"), 2)
    assert [push.note for _, push in hand.send("y", 5)] == [LogNote(MEMBERS, FIRST, FIRST + 1)] * 2
    assert hand.timer(100) == []


def test_no_empty_push_goes_to_an_only_peer_which_holds_nothing_back() -> None:
    hand = Hand(A)
    hand.answer(hand.send("x"), 3)
    assert shown(hand.timer(100)) == []


def test_writes_gather_longer_behind_an_unanswered_push_and_wait_behind_two() -> None:
    hand = Hand(A)
    first = hand.send("x")
    assert hand.send("y", 2) == []
    assert shown(hand.timer(2 + GATHER_MS)) == ["a:y"]
    assert hand.send("z", 100) == []
    assert shown(hand.answer(first, 200)) == ["a:z"]


@pytest.mark.parametrize("limit", [{"batch_rows_max": 2}, {"batch_bytes_max": 20}], ids=["rows", "bytes"])
def test_a_push_ends_at_the_limits_of_a_batch(limit: dict[str, int]) -> None:
    hand = Hand(A, **limit)
    assert shown(hand.send("wxyz") + hand.timer(2 + GATHER_MS)) == ["a:wx", "a:yz"]


def test_overtaken_writes_travel_with_their_entry() -> None:
    hand = Hand(A, batch_rows_max=2)
    hand.log.add([Carried(kv(name), b"1") for name in "wxyz"], {3: (Dot(ReplicaId(1), 1),)}, 0)
    assert [[place for place, _ in push.overtaken] for _, push in hand.timer(2)] == [[], [1]]


def test_an_answer_that_comes_first_does_not_speak_for_the_push_before() -> None:
    hand = Hand(A, batch_rows_max=1)
    first, second = hand.send("xy")
    hand.answer([second, second], 3)
    assert (hand.log.unshared_count, hand.log.useful_count) == (2, 1)
    hand.answer([first], 4)
    assert hand.log.unshared_count == 0


def test_an_answer_of_another_length_peer_or_start_moves_nothing() -> None:
    hand = Hand(A)
    ((_, push),) = hand.send("x")
    hand.log.handle_answer(A.address, RumorAnswer(push.sequence, b"\1\1"), 3)
    hand.answer([(B.address, push), *Hand(A, start=1 << 40).send("x")], 3)
    assert hand.log.unshared_count == 1


def test_a_peer_is_tried_twice_then_left_out_until_it_is_heard() -> None:
    hand = Hand(A, B)
    hand.answer(hand.send("x")[:1], 3)
    assert shown(hand.timer(1_002)) == ["b:x"]
    assert (hand.timer(2_002), hand.log.next_deadline_ms()) == ([], None)
    sent = hand.send("y", 3_000)
    assert (shown(sent), sent[0][1].note) == (["a:y"], LogNote(NOT_ALL, 0, 0))
    assert not hand.log.handle_heard(A.address, 3_010)
    assert hand.log.handle_heard(B.address, 3_010)
    assert shown(hand.take()) == ["b:xy"]


def test_what_could_not_be_sent_is_sent_again_a_round_later() -> None:
    hand = Hand(A)
    hand.send("x")
    hand.log.handle_send_failed(A.address, 10)
    assert hand.send("y", 20) == []
    assert shown(hand.timer(110)) == ["a:xy"]


def test_all_have_it_leaves_out_what_was_written_before_a_peer_joined() -> None:
    hand = Hand(A)
    sent = hand.send("x")
    assert hand.set_peers(A, B) == []
    hand.answer(sent, 2)
    hand.answer(hand.send("y", 3), 5)
    assert {push.note for _, push in hand.timer(100)} == {LogNote(MEMBERS, FIRST + 1, FIRST + 2)}


@pytest.mark.parametrize("back", [B, B._replace(address=C.address)], ids=["same address", "moved"])
def test_a_member_that_was_down_gets_what_it_missed(back: LogPeer) -> None:
    hand = Hand(A, B)
    hand.answer(hand.send("w"), 3)
    hand.set_peers(A, down=(B,))
    hand.answer(hand.send("xy", 10), 13)
    assert shown(hand.set_peers(A, back)) == [f"{back.address[0]}:xy"]


def test_nothing_is_kept_for_a_member_that_is_no_longer_waited_for() -> None:
    hand = Hand(B)
    hand.set_peers(down=(B,))
    hand.send("x")
    hand.set_peers()
    assert not hand.log.has_readers
    assert hand.set_peers(B) == []


def test_a_full_log_leaves_the_slowest_peer_to_an_exchange() -> None:
    hand = Hand(A, B, rumors_hot_max=3)
    hand.answer(hand.send("wx")[:1], 3)
    sent = hand.send("yz", 4)
    assert shown(sent) == ["a:yz"]
    assert (hand.log.take_skipping(), hand.log.take_skipping()) == ([B.address], [])
    hand.answer(sent, 7)
    assert hand.timer(100) == [], "b has not answered for anything"


def test_a_log_that_is_closed_leaves_to_an_exchange_those_who_lack_some() -> None:
    hand = Hand(A, B)
    hand.answer(hand.send("x")[:1], 3)
    hand.log.close(4)
    assert hand.log.take_skipping() == [B.address]
    assert (hand.timer(5_000), hand.log.next_deadline_ms()) == ([], None)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(8))
def test_no_note_names_a_position_that_a_live_peer_has_not_answered_for(seed: int) -> None:
    rng, live = Random(seed), [A, B, C]
    hand = Hand(*live, batch_rows_max=3, rumors_hot_max=16, hot_after_exchange_max=4, rumor_timeout_ms=150)
    answered: dict[Address, set[int]] = {peer.address: set() for peer in live}
    in_transit: Sent = []
    now_ms = named_count = lost_count = 0
    for _ in range(600):
        now_ms += rng.randrange(10)
        choice, peer = rng.random(), rng.choice([A, B, C])
        sent: Sent = []
        if choice < 0.2:
            hand.add("".join(rng.choices("uvwxyz", k=rng.randint(1, 3))), now_ms)
        elif choice < 0.21:
            live = [other for other in (A, B, C) if rng.random() < 0.8]
            down = tuple(other for other in (A, B, C) if other not in live)
            sent = hand.set_peers(*live, down=down, now_ms=now_ms)
        elif choice < 0.22:
            hand.log.handle_send_failed(peer.address, now_ms)
        elif choice < 0.3:
            hand.log.handle_heard(peer.address, now_ms)
        elif in_transit:
            to, push = in_transit.pop(rng.randrange(len(in_transit)))
            if choice < 0.35:
                lost_count += 1
                continue
            if choice < 0.45:
                in_transit.append((to, push))
            if push.sequence < MISSED_SEQUENCES:
                answered[to].update(range(push.sequence - len(push.entries), push.sequence))
            sent = hand.answer([(to, push)], now_ms)
        for to, push in sent + hand.timer(now_ms):
            if push.entries:
                in_transit.append((to, push))
            if push.note is not None and push.note.members != NOT_ALL:
                named = set(range(push.note.had_from, push.note.had_to))
                assert all(named <= answered[other.address] for other in live)
                named_count += len(named)
        deadline_ms = hand.log.next_deadline_ms()
        assert deadline_ms is None or deadline_ms > now_ms
    assert named_count > 0
    assert lost_count > 0


def busy_hand(round_trips_ms: tuple[int, ...], names: str = "abcdefgh") -> Hand:
    """A log that has sent a round at 52 ms, to peers whose answers took this long before."""
    hand = Hand(A, B, C, batch_rows_max=16)
    for push, round_trip_ms in zip(hand.send(names), round_trips_ms, strict=True):
        hand.answer([push], 2 + round_trip_ms)
    hand.answer(hand.send("x", 50), 53)
    return hand


@pytest.mark.parametrize(("round_trip_ms", "next_ms"), [(20, 52 + 40), (45, 52 + 80)])
def test_a_busy_log_pauses_for_two_round_trips_and_less_than_peers_hold_news_back(
    round_trip_ms: int, next_ms: int
) -> None:
    hand = busy_hand((round_trip_ms,) * 3)
    assert hand.send("y", 54) + hand.send("z", 60) == []
    assert hand.timer(next_ms - 1) == [], "nor does an empty push go before that round"
    sent = hand.timer(next_ms)
    assert shown(sent) == ["a:yz", "b:yz", "c:yz"]
    assert {push.note and push.note.had_to for _, push in sent} == {FIRST + 9}


@pytest.mark.parametrize(
    ("round_trips_ms", "names"),
    [((19, 19, 19), "abcdefgh"), ((1, 1, 45), "abcdefgh"), ((45, 45, 45), "abcde")],
    ids=["quick peers", "one slow peer", "few writes"],
)
def test_no_other_log_pauses(round_trips_ms: tuple[int, ...], names: str) -> None:
    assert shown(busy_hand(round_trips_ms, names).send("y", 54)) == ["a:y", "b:y", "c:y"]


def test_a_full_batch_ends_the_pause() -> None:
    hand = busy_hand((45, 45, 45))
    assert hand.send("y" * 15, 54) == []
    assert [len(push.entries) for _, push in hand.send("z", 60)] == [16] * 3


def test_a_client_that_waits_for_copies_ends_the_pause_and_the_next_one() -> None:
    hand = busy_hand((45, 45, 45))
    assert hand.send("y", 54) == []
    hand.log.end_pause(60)
    sent = hand.timer(62)
    assert shown(sent) == ["a:y", "b:y", "c:y"]
    hand.answer(sent, 63)
    assert shown(hand.send("z", 64)) == ["a:z", "b:z", "c:z"]


@pytest.mark.parametrize(("is_lost", "again"), [(False, []), (True, ["a:x"])], ids=["slow", "lost"])
def test_on_a_busy_link_a_push_is_repeated_only_if_a_probe_overtakes_it(
    is_lost: bool, again: list[str]
) -> None:
    hand = Hand(A)
    hand.outbox.backlog.note_frame(A.address, 200_000, 0)
    sent = hand.send("x")
    probes = hand.timer(1_002) + hand.timer(2_002)
    assert shown(probes) == ["a:", "a:"]
    assert shown(hand.answer(probes if is_lost else sent + probes, 2_500) + hand.timer(2_500)) == again


def test_a_burst_postpones_anti_entropy_with_a_slow_peer_for_a_limited_time() -> None:
    hand = Hand(A, B, batch_rows_max=2, hot_after_exchange_max=1)
    hand.answer([sent for sent in hand.send("uvwxyz") if sent[0] == B.address][:1], 3)
    assert hand.log.is_delivering(A.address, 6, 3)
    assert not hand.log.is_delivering(B.address, 4, 3), "it is near"
    assert not hand.log.is_delivering(A.address, 7, 3), "it lacks more than the log has for it"
    assert not hand.log.is_delivering(A.address, 6, 2 + BURST_MS_MAX)
