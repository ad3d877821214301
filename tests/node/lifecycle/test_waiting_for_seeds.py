"""With ``wait_for_seeds_ms``, an empty node does not serve while a seed that may hold data is silent."""

from collections.abc import Iterable

import pytest

from kvgossip.node.lifecycle.bootstrap import LOOK_MS
from tests.node.lifecycle.test_bootstrap import KEYS, filled, is_ready, run_until
from tests.node.manual_replica import Hand, kv, run

WAIT_MS = 45_000


def waiting(number: int, seeds: Iterable[str]) -> Hand:
    return Hand(f"n{number}", seeds=seeds, start=10 + number, wait_for_seeds_ms=WAIT_MS)


def logged(hand: Hand) -> list[str]:
    return [event.name for event in hand.events if "seeds" in event.name]


@pytest.mark.long
def test_an_empty_node_waits_out_stale_addresses_and_then_copies() -> None:
    two = waiting(2, ["stale"])
    run([two], 30_000)
    assert not is_ready(two)
    one = filled()
    two.replica.handle_seeds([one.address], two.now)
    run_until(lambda: is_ready(two), [one, two], 5_000)
    assert two.store.tree.root.row_count == KEYS
    assert logged(two) == ["waiting-for-seeds"]


def test_it_serves_with_a_warning_when_the_time_is_up_and_does_not_wait_again_once_it_holds_data() -> None:
    two = waiting(2, ["stale"])
    run([two], WAIT_MS - 1)
    assert not is_ready(two)
    run([two], 1)
    assert is_ready(two)
    assert logged(two) == ["waiting-for-seeds", "seeds-silent"]
    two.replica.check_invariants()
    two.write(kv("a"), b"1")
    again = Hand("n2", store=two.store.reopen(), seeds=["stale"], start=2, wait_for_seeds_ms=WAIT_MS)
    run([again], LOOK_MS)
    assert is_ready(again)


@pytest.mark.long
def test_nodes_that_start_together_answer_each_other_and_do_not_wait() -> None:
    hands = [waiting(number, [f"n{n}" for n in range(1, 8)]) for number in range(1, 8)]
    run_until(lambda: all(map(is_ready, hands)), hands, 2 * LOOK_MS)


def test_empty_nodes_that_answer_each_other_still_wait_for_a_silent_seed() -> None:
    """``n3`` was not told to wait, and the seeds of ``n4`` lead only to itself."""
    two, three, four = waiting(2, ["n1", "n3", "n4"]), Hand("n3", seeds=["n2"]), waiting(4, [])
    run([two, four], 10_000)
    assert not is_ready(four)
    run([two, three], 10_000)
    assert not is_ready(two)


def test_a_node_whose_seeds_lead_only_to_itself_waits_for_one_that_has_heard_from_all_its_seeds() -> None:
    one = waiting(1, [])
    run([one], 10_000)
    assert not is_ready(one)
    two = waiting(2, ["n1"])
    run_until(lambda: is_ready(one) and is_ready(two), [one, two], 3 * LOOK_MS)
