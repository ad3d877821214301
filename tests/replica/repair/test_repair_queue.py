"""The initiator's queue stays short, and its requests stay within their limits."""

from collections.abc import Iterator

import pytest

from kvgossip.replica.repair.hash_ranges import FULL_RANGE, RangeView
from kvgossip.replica.repair.repair_queue import FETCH_WEIGHT_MAX, RepairQueue
from kvgossip.replica.repair.response_builder import ResponseBuilder
from kvgossip.store.interface import HASH_MAX
from kvgossip.wire.messages import Compare, Fetch, Give
from tests.replica.manual_replica import kv, with_tuning
from tests.replica.stores import ExchangePeer


def queue_of(side: ExchangePeer) -> RepairQueue:
    view = RangeView(side.store, 7, rows_listed_max=side.tuning.rows_listed_max)
    return RepairQueue(1, store=side.store, load=side.load, view=view, tuning=side.tuning)


def requests(
    queue: RepairQueue, *, bytes_max: int = 1 << 20, may_push: bool = True, is_comparing: bool = False
) -> Iterator[Compare | Fetch | Give]:
    while request := queue.next_request(
        1, is_comparing=is_comparing, message_bytes_max=bytes_max, may_push=may_push, may_pull=True
    ):
        yield request[0]


def gives(queue: RepairQueue, *, bytes_max: int = 1 << 20) -> list[Give]:
    return [request for request in requests(queue, bytes_max=bytes_max) if isinstance(request, Give)]


def test_pushes_and_fetches_take_turns_unless_the_bandwidth_limit_forbids_a_fetch() -> None:
    side = ExchangePeer(1)
    side.put_many(["a", "b", "c", "d"], bytes(100))
    queue = queue_of(side)
    queue.pushes.add_keys([kv(name) for name in "abcd"])
    for key_hash in range(2):
        queue.fetch(key_hash, key_hash)
    throttled = [
        queue.next_request(1, is_comparing=False, message_bytes_max=100, may_push=True, may_pull=False)
        for _ in range(2)
    ]
    assert [type(request) for request, _ in throttled] == [Give, Give]
    assert [type(request) for request in requests(queue, bytes_max=100)] == [Fetch, Give, Fetch, Give]


# -- the length of the queue


def test_comparison_waits_until_a_backlog_of_fetches_is_requested() -> None:
    queue = queue_of(ExchangePeer(1))
    queue.compare([FULL_RANGE])
    for key_hash in range(FETCH_WEIGHT_MAX):
        queue.fetch(key_hash, key_hash)
    assert [type(request) for request in requests(queue)] == [Fetch, Compare]


def test_comparison_waits_while_the_bandwidth_limit_holds_back_many_pushes() -> None:
    side = ExchangePeer(1)
    side.put("k")
    queue = queue_of(side)
    queue.compare([FULL_RANGE])
    queue.pushes.add_keys([kv("k")] * FETCH_WEIGHT_MAX)
    assert list(requests(queue, may_push=False)) == []
    assert Compare in map(type, requests(queue))


def test_push_of_a_whole_store_does_not_hold_all_keys_in_memory() -> None:
    side = ExchangePeer(1)
    side.put_many(f"k{i}" for i in range(600))
    queue = queue_of(side)
    queue.pushes.add_range(0, HASH_MAX)
    lengths = [len(queue) for _ in requests(queue, bytes_max=2_000)]
    assert max(lengths) < 300


# -- pushes


def test_few_pushes_wait_for_the_comparison_so_that_they_share_a_message() -> None:
    side = ExchangePeer(1)
    side.put_many(["first", "second"])
    queue = queue_of(side)
    queue.pushes.add_keys([kv("first")])
    queue.compare([FULL_RANGE])
    sent = [next(requests(queue)), *requests(queue, is_comparing=True)]
    queue.pushes.add_keys([kv("second")])
    assert [type(request) for request in (*sent, *requests(queue))] == [Compare, Give]


def test_push_ends_with_the_entry_that_reaches_the_size_limit() -> None:
    side = ExchangePeer(1)
    side.put_many((f"k{i}" for i in range(7)), bytes(1_000))
    queue = queue_of(side)
    queue.pushes.add_range(0, HASH_MAX)
    assert [len(give.entries) for give in gives(queue, bytes_max=2_500)] == [3, 3, 1]


@pytest.mark.parametrize("newer_bytes", [1, 500], ids=["inline", "offered"])
def test_peer_checks_exactly_the_newer_keys_for_collisions(newer_bytes: int) -> None:
    """A push identifies them by position, so neither a removed row nor an offer may shift the others."""
    side = ExchangePeer(1, tuning=with_tuning(inline_bytes_max=100))
    side.put("newer", bytes(newer_bytes))
    side.put("other")
    queue = queue_of(side)
    queue.pushes.add_keys([kv("other")])
    queue.pushes.add_newer(kv("removed"))
    queue.pushes.add_newer(kv("newer"))
    assert [key for give in gives(queue) for key in give.newer_keys] == [kv("newer")]


# -- fetches


def test_fetches_that_were_cut_short_each_resume_after_their_last_key() -> None:
    """Otherwise a fetch among keys that share a hash would start over, perhaps for ever."""
    peer = ExchangePeer(2, hash_key=lambda key: key[1])
    peer.put_many(["a1", "a2", "b1", "b2"])
    queue = queue_of(ExchangePeer(1))
    for key in (kv("b1"), kv("a1")):
        queue.resume_fetch([(key[1], key[1])], from_hash=key[1], after=key, local_keys={})
    responses = ResponseBuilder(peer.store, peer.load, peer.tuning)
    fetched = [responses.fetch(request) for request in requests(queue) if isinstance(request, Fetch)]
    assert [entry.key for response in fetched for entry in response.entries] == [kv("a2"), kv("b2")]
