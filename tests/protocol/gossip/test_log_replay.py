"""What a peer has missed, by hand: what is sent, how often, and for how long exchanges wait."""

from itertools import count

import pytest

from kvgossip.model.ids import Address
from kvgossip.protocol.gossip.log_replay import (
    HEALING_MS,
    LINK_MS,
    MISSED_SEQUENCES,
    PUSHES_MAX,
    TRIES_MAX,
    LogReplay,
)
from kvgossip.protocol.outbox import Outbox
from kvgossip.wire.messages import MISSED_NOTE, Carried, RumorAnswer, RumorPush
from tests.protocol.stores import kv, with_tuning


def entries(names: str, data: bytes = b"1") -> tuple[Carried, ...]:
    return tuple(Carried(kv(name), data) for name in names)


class Hand:
    """More than three keys are much, and more than twenty too much."""

    def __init__(self, *, takes_wait: bool = False, **changes: int) -> None:
        tuning = with_tuning(hot_after_exchange_max=3, rumors_hot_max=20, **changes)
        self.outbox = Outbox()
        self.missed = LogReplay(
            Address("a:1"),
            tuning,
            self.outbox,
            count(MISSED_SEQUENCES),
            takes_wait=takes_wait,
        )

    def begin(self, lacked: tuple[Carried, ...], now_ms: int = 0) -> list[RumorPush]:
        self.missed.begin(lacked, now_ms)
        return self.take()

    def answer(self, push: RumorPush, now_ms: int) -> bool:
        return self.missed.handle_answer(RumorAnswer(push.sequence, bytes(len(push.entries))), now_ms)

    def hear(self, now_ms: int) -> list[RumorPush]:
        self.missed.handle_heard(now_ms)
        return self.take()

    def take(self) -> list[RumorPush]:
        self.missed.check_invariants()
        return [push for _, push in self.outbox.take() if isinstance(push, RumorPush)]


def test_little_goes_as_a_rumor_with_the_last_version_of_each_key() -> None:
    hand = Hand()
    sent = hand.begin(entries("xyx") + entries("x", b"2"))
    assert sent == [RumorPush(MISSED_SEQUENCES, entries("x", b"2") + entries("y"), ())]
    assert (hand.answer(sent[0], 5), hand.answer(sent[0], 6)) == (True, False)
    assert (len(hand.missed), hand.missed.deadline_ms, hand.missed.busy_until_ms) == (0, None, 0)


def test_much_is_not_to_be_passed_on_and_exchanges_wait_for_it() -> None:
    hand = Hand()
    (push,) = hand.begin(entries("wxyz"), 10)
    assert (push.note, hand.missed.busy_until_ms) == (MISSED_NOTE, 10 + LINK_MS)
    hand.answer(push, 15)
    assert hand.missed.busy_until_ms == 15 + HEALING_MS


@pytest.mark.parametrize("limit", [{"batch_rows_max": 2}, {"batch_bytes_max": 6}], ids=["rows", "bytes"])
def test_answers_draw_further_batches_until_all_is_sent(limit: dict[str, int]) -> None:
    hand, lacked = Hand(**limit), entries("abcdefghijklmnop")
    waiting, arrived = hand.begin(lacked), []
    while waiting:
        assert len(waiting) <= PUSHES_MAX
        arrived.append(waiting[0].entries)
        hand.answer(waiting.pop(0), 1)
        waiting += hand.take()
    assert arrived == [lacked[start : start + 2] for start in range(0, 16, 2)]


def test_too_much_is_left_to_the_exchange_at_once() -> None:
    hand = Hand()
    assert hand.begin(entries("abcdefghijklmnopqrstu")) == []
    assert (len(hand.missed), hand.missed.busy_until_ms) == (0, 0)


def test_what_is_lost_is_sent_again_when_the_peer_is_heard() -> None:
    hand = Hand()
    hand.begin(entries("xy"))
    hand.missed.handle_timer(999)
    assert hand.hear(999) == []
    hand.missed.handle_timer(1_000)
    assert (hand.take(), hand.missed.deadline_ms) == ([], None)
    assert [push.entries for push in hand.hear(1_500)] == [entries("xy")]


def test_after_some_tries_in_vain_it_is_left_to_the_exchange() -> None:
    hand = Hand()
    sent = hand.begin(entries("x"))
    for now_ms in range(10):
        hand.missed.handle_lost()
        sent += hand.hear(now_ms)
    assert (len(sent), len(hand.missed)) == (TRIES_MAX, 0)


def test_a_second_return_brings_what_the_first_did_not() -> None:
    hand = Hand()
    hand.begin(entries("xy"))
    (push,) = hand.begin(entries("yz", b"2"), 500)
    assert push.entries == entries("x") + entries("yz", b"2")


def test_a_peer_that_is_heard_and_never_reached_holds_up_exchanges_once() -> None:
    hand = Hand()
    hand.begin(entries("wxyz"))
    hand.begin(entries("abcd"), 5_000)
    assert hand.missed.busy_until_ms == LINK_MS


def test_returns_without_an_answer_do_not_send_the_same_entries_for_ever() -> None:
    hand = Hand()
    sent = hand.begin(entries("x"))
    for now_ms in range(1_000, 20_000, 2_000):
        hand.missed.handle_timer(now_ms)
        sent += hand.hear(now_ms)
        sent += hand.begin(entries("y"), now_ms + 500)
    assert sum(entries("x")[0] in push.entries for push in sent) <= 2 * TRIES_MAX


def test_on_a_busy_link_a_timeout_sends_a_probe_and_only_its_answer_repeats_the_push() -> None:
    hand = Hand()
    (push,) = hand.begin(entries("wxyz"))
    hand.outbox.backlog.note_frame(Address("a:1"), 200_000, 0)
    hand.missed.handle_timer(1_000)
    (probe,) = hand.take()
    assert (probe.entries, hand.hear(1_500), hand.missed.busy_until_ms) == ((), [], 2_000 + HEALING_MS)
    hand.answer(probe, 1_600)
    assert [again.entries for again in hand.take()] == [push.entries]
    hand.answer(probe, 1_700)
    assert hand.take() == []


def test_every_push_but_the_last_announces_more_to_a_peer_that_understands_it() -> None:
    hand = Hand(takes_wait=True, batch_rows_max=2)
    announcement, first = hand.begin(entries("uvwxyz"))
    hand.answer(first, 300)
    pushes = [announcement, first, *hand.take()]
    assert [len(push.entries) for push in pushes] == [0, 2, 2, 2]
    assert [push.note and push.note.wait_ms for push in pushes] == [1_000, 1_000, 1_300, 0]
