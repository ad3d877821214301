"""The watches of a target share their queue, and all queues stay within one budget."""

import tracemalloc
from random import Random

import pytest

from kvgossip.model.crdt.value import Value
from kvgossip.replica.watches import queues, registry
from kvgossip.replica.watches.changes import ChangeReason
from kvgossip.replica.watches.queues import ChangeLog, QueueBudget, WatchQueue
from kvgossip.replica.watches.target import WatchTarget
from kvgossip.replica.writes.operations import Write
from tests.replica.manual_replica import ManualReplica, kv
from tests.replica.watches.watch_client import WatchClient, caught_up_client
from tests.suites import cases


def write_keys(node, numbers, body=b"1"):
    for number in numbers:
        node.begin(Write(kv(f"k{number:04}"), body and Value(body)))
    node.commit()


@pytest.mark.parametrize("seed", range(5))
def test_a_shared_log_gives_each_watch_the_round_of_a_private_queue(seed):
    rng, budget = Random(seed), QueueBudget()
    log = ChangeLog(budget)
    expected = {WatchQueue(log): {} for _ in range(5)}
    for _ in range(200):
        changes = {kv(name): rng.choice(list(ChangeReason)) for name in rng.sample("abcdefg", 2)}
        newest = log.append(dict(changes))
        for queue, model in expected.items():
            if queue.should_filter and rng.random() < 0.2:
                queue.add_private(changes)
            else:
                queue.follow(newest)
            model.update({key: min(reason, model.get(key, reason)) for key, reason in changes.items()})
        log.release(newest)
        for queue in rng.sample(list(expected), rng.randrange(3)):
            assert queue.try_start_next_round(keys_max=7)
            assert queue.round.items(0) == list(expected[queue].items())
            expected[queue].clear()
        assert len(list(log.segments())) <= len(expected)
    for queue in expected:
        queue.clear()
    assert budget == QueueBudget()


def test_watches_of_one_target_store_an_import_once():
    def measure_growth(watch_count):
        node = ManualReplica()
        clients = [caught_up_client(node) for _ in range(watch_count)]
        tracemalloc.start()
        try:
            write_keys(node, range(300))
            for client in clients:
                client.watch.take(node.now)
            return tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()

    assert measure_growth(100) - measure_growth(1) < 100 * 1_000


@cases("seed", range(6), quick=2, ci=3)
def test_watches_without_memory_for_their_queues_still_reach_the_right_state(monkeypatch, seed):
    monkeypatch.setattr(queues, "SMALL_ROUND_BYTES", 0)
    monkeypatch.setattr(registry, "COLLECTED_KEYS_MAX", 50)
    monkeypatch.setattr("kvgossip.replica.watches.delivery.STEP_ROWS", 8)
    rng, node, state = Random(seed), ManualReplica(), {}
    budget = node.replica.watches.queue_budget
    budget.bytes_max = 6_000
    clients = [WatchClient(node, WatchTarget((kv("k"), kv(f"own {number % 3}")))) for number in range(9)]
    for turn in range(30):
        numbers, body = rng.sample(range(100), rng.choice((1, 5, 40))), rng.choice((None, b"%d" % turn))
        write_keys(node, numbers, body)
        state |= {f"k{number:04}": body for number in numbers}
        for client in rng.choices(clients, k=20):
            if step := client.watch.take(node.now):
                client.take(step)
            assert budget.used_bytes <= budget.bytes_max
        node.replica.check_invariants()
    for client in clients:
        client.read()
        assert client.state == {name: body for name, body in state.items() if body}
        assert not client.resets
    assert budget.used_bytes == 0


def test_a_stalled_watch_gives_way_before_one_that_reads_and_an_ended_one_frees_its_queue():
    node = ManualReplica()
    budget = node.replica.watches.queue_budget
    budget.bytes_max = 10_000
    stalled, reader = caught_up_client(node), caught_up_client(node)
    for first in range(0, 100, 10):
        write_keys(node, range(first, first + 10))
        assert not reader.watch.is_behind
        assert len(reader.read()) == 10
    assert stalled.watch.is_behind
    assert len(stalled.read()) == 100
    write_keys(node, range(10))
    assert budget.used_bytes > 0
    for client in (stalled, reader):
        node.replica.end_watch(client.watch)
    assert budget.used_bytes == 0


def test_steps_are_smaller_while_memory_is_scarce():
    node = ManualReplica()
    in_round = caught_up_client(node)
    write_keys(node, range(100))
    for client in (in_round, WatchClient(node)):
        assert len(client.watch.take(node.now, is_memory_scarce=True).changes) == 8
        assert len(client.watch.take(node.now).changes) == 64
