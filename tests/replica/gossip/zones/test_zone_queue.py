"""The order in which keys leave the queue for another zone."""

from kvgossip.config import CHUNK_BYTES, Tuning
from kvgossip.model.causality.dot import Dot
from kvgossip.model.version_lineage import NO_LINEAGE, VersionLineage
from kvgossip.replica.gossip.zones.zone_queue import Update, ZonePush, ZoneQueue
from kvgossip.wire.messages import InlineEntry, Offer
from tests.replica.manual_replica import kv


def test_a_large_key_keeps_its_place_when_it_is_rewritten_and_overtakes_when_it_shrinks():
    items = {key: Offer(key, 1, 1 << 20, ()) for key in map(kv, "abc")}
    queue = ZoneQueue(Tuning(), items.get, items.get)

    def write(names):
        for name in names:
            queue.add(Update(kv(name), NO_LINEAGE))
        return take(queue.small_window)

    def take(window):
        return [update.key for update in queue.take_batch(window, 0).updates]

    assert write("abc") == write("a") == []
    assert take(queue.large_window) == [kv("a")]
    items[kv("c")] = InlineEntry(kv("c"), b"small")
    assert write("c") == [kv("c")]
    assert (take(queue.large_window), take(queue.large_window)) == ([kv("b")], [])


def test_a_small_hot_key_waits_for_its_ack_during_a_large_transfer_and_resends_no_acknowledged_dots():
    small, large = kv("small"), kv("large")
    items = {small: InlineEntry(small, b"1"), large: Offer(large, 1, 1 << 20, ())}
    queue = ZoneQueue(Tuning(), items.get, items.get)

    def write(key, counter):
        queue.add(Update(key, VersionLineage((Dot(1, counter),), counter, None, ())))

    def push(window, sequence):
        batch = queue.take_batch(window, 0)
        if batch.updates:
            window.pushes[sequence] = ZonePush("b:1", batch.updates, batch.size, 0, 0, 0, 0, 0)
        queue.check_invariants(is_flush_scheduled=True)
        return [update.lineage.superseded for update in batch.updates]

    write(large, 1)
    write(small, 2)
    assert push(queue.small_window, 1) == push(queue.large_window, 2) == [()]
    write(small, 3)
    write(small, 4)
    assert push(queue.small_window, 3) == []
    queue.acknowledge(queue.small_window, 1, 0)
    assert push(queue.small_window, 4) == [(Dot(1, 3),)]


def queue_of(items, tuning):
    by_key = {item.key: item for item in items}
    queue = ZoneQueue(tuning, by_key.get, by_key.get)
    for key in by_key:
        queue.add(Update(key, NO_LINEAGE))
    return queue


def take_keys(queue, window):
    return [update.key for update in queue.take_batch(window, 0).updates]


def test_an_offer_of_exactly_one_chunk_is_large():
    queue = queue_of([Offer(kv("a"), 1, CHUNK_BYTES, ()), Offer(kv("b"), 1, CHUNK_BYTES - 1, ())], Tuning())
    assert take_keys(queue, queue.small_window) == [kv("b")]
    assert take_keys(queue, queue.large_window) == [kv("a")]


def test_an_offer_that_would_take_a_batch_beyond_twice_its_limit_keeps_its_place():
    limit = Tuning().batch_bytes_max
    sizes = {"a": CHUNK_BYTES, "b": 3 * limit, "c": CHUNK_BYTES, "d": 2 * limit - CHUNK_BYTES}
    queue = queue_of([Offer(kv(name), 1, size, ()) for name, size in sizes.items()], Tuning())
    assert take_keys(queue, queue.small_window) == []
    batches = [take_keys(queue, queue.large_window) for _ in range(3)]
    assert batches == [[kv("a")], [kv("b")], [kv("c"), kv("d")]]


def test_an_inline_entry_that_does_not_fit_keeps_its_place_and_uses_no_allowance():
    sizes = {"a": 10, "b": 5_000, "c": 10}
    entries = [InlineEntry(kv(name), bytes(size)) for name, size in sizes.items()]
    queue = queue_of(entries, Tuning(batch_bytes_max=2_000))
    batches = [queue.take_batch(queue.small_window, 0) for _ in entries]
    assert [batch.entries for batch in batches] == [(entry,) for entry in entries]
    assert [batch.size for batch in batches] == [len(entry.key) + len(entry.data) for entry in entries]
