"""News that is held back, by hand: when it is dropped, and when it is passed on."""

import pytest

from kvgossip.model.ids import Address
from kvgossip.protocol.gossip.deferred_rumors import DeferredRumors
from kvgossip.wire.messages import NOT_ALL, LogNote
from tests.protocol.stores import with_tuning

A, B = Address("a:1"), Address("b:1")
MEMBERS = 7
NOTHING_YET = LogNote(MEMBERS, 0, 0)


class Hand:
    """Each letter is the news of one position."""

    def __init__(self, **changes: int) -> None:
        self.passed: list[tuple[Address, str]] = []
        self.held: DeferredRumors[str] = DeferredRumors(
            with_tuning(**changes), lambda sender, news, _: self.passed.append((sender, "".join(news)))
        )
        self.held.members = MEMBERS

    def hold(self, sender: Address, news: str, start: int, note: LogNote = NOTHING_YET) -> None:
        self.held.hold(sender, news, note, start=start, end=start + len(news), now_ms=0)

    def timer(self, now_ms: int) -> list[tuple[Address, str]]:
        self.held.handle_timer(now_ms)
        self.held.check_invariants()
        taken, self.passed = self.passed, []
        return taken


def test_news_that_all_have_is_dropped() -> None:
    hand = Hand()
    hand.hold(A, "xy", 10)
    hand.held.handle_note(A, LogNote(MEMBERS, 10, 12), 20)
    assert (hand.held.spared_count, hand.held.next_deadline_ms(), hand.timer(5_000)) == (2, None, [])


@pytest.mark.parametrize(("wait_ms", "due_ms"), [(0, 100), (400, 400), (2**32 - 1, 1_000)])
def test_without_a_word_news_is_passed_on_once_after_a_limited_wait(wait_ms: int, due_ms: int) -> None:
    hand = Hand()
    hand.hold(A, "xy", 10, NOTHING_YET._replace(wait_ms=wait_ms))
    assert (hand.held.next_deadline_ms(), hand.timer(due_ms - 1)) == (due_ms, [])
    assert hand.timer(due_ms) == [(A, "xy")]
    assert (hand.timer(due_ms), hand.held.next_deadline_ms()) == ([], None)


@pytest.mark.parametrize(
    ("sender", "note"),
    [
        pytest.param(A, LogNote(MEMBERS, 11, 12), id="begins later"),
        pytest.param(A, LogNote(MEMBERS, 10, 11), id="ends earlier"),
        pytest.param(A, LogNote(MEMBERS + 1, 10, 12), id="other members"),
        pytest.param(B, LogNote(MEMBERS, 10, 12), id="other writer"),
    ],
)
def test_a_word_about_something_else_drops_nothing(sender: Address, note: LogNote) -> None:
    hand = Hand()
    hand.hold(A, "xy", 10)
    hand.held.handle_note(sender, note, 0)
    assert hand.timer(100) == [(A, "xy")]


def test_a_word_drops_only_the_pushes_that_it_covers() -> None:
    hand = Hand()
    for start, news in enumerate("xyz"):
        hand.hold(A, news, start)
    hand.held.handle_note(A, LogNote(MEMBERS, 1, 2), 0)
    assert hand.timer(100) == [(A, "x"), (A, "z")]


def test_two_nodes_without_a_fingerprint_do_not_agree() -> None:
    hand = Hand()
    hand.held.members = NOT_ALL
    assert not hand.held.trusts(LogNote(NOT_ALL, 10, 12))


def test_further_pushes_extend_the_wait_for_their_own_sender_up_to_the_time_out() -> None:
    hand = Hand()
    hand.hold(A, "x", 0)
    hand.hold(B, "y", 0)
    passed = {}
    for now_ms in range(50, 1_500, 50):
        hand.held.handle_note(A, NOTHING_YET, now_ms)
        passed |= dict.fromkeys(hand.timer(now_ms), now_ms)
    assert passed == {(B, "y"): 100, (A, "x"): 1_000}


def test_news_for_which_there_is_no_room_is_passed_on_at_once() -> None:
    hand = Hand(rumors_hot_max=3)
    hand.hold(A, "wx", 0)
    hand.hold(B, "yz", 0)
    assert (hand.timer(0), hand.held.held_count) == ([(B, "yz")], 2)
