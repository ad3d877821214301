"""The base and delta records add up to the node clock, and a commit writes only a small delta."""

from random import Random

import pytest

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.model.encoding.entries import encode_clock
from kvgossip.model.ids import ReplicaId
from kvgossip.replica.writes.metadata import META_CLOCK, ClockRecord
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore


def store_with(records: dict[str, bytes], store: MemoryStore | None = None) -> MemoryStore:
    store = store or MemoryStore(1)
    batch = CommitBatch(meta=dict(records))
    store.prepare(batch)
    store.write(batch)
    store.publish(batch)
    return store


def clock_of_inactive_writers(count: int) -> NodeClock:
    return NodeClock().with_dots(Dot(ReplicaId(replica), 1) for replica in range(1, count + 1))


def test_restart_always_reads_the_last_written_clock() -> None:
    rng, clock = Random(3), clock_of_inactive_writers(20)
    store = store_with({META_CLOCK: encode_clock(clock)})  # as release 0.1.0 leaves it
    record = ClockRecord(store)
    for step in range(400):
        dots = [Dot(ReplicaId(rng.randrange(1, 30)), rng.randrange(1, 50)) for _ in range(rng.randrange(3))]
        grown = clock.with_dots(dots)
        if grown is not clock:
            clock = grown
            store_with(record.records(clock, {dot.writer for dot in dots}), store)
        if rng.random() < 0.1:
            record = ClockRecord(store)
            assert record.clock == clock, step
        elif rng.random() < 0.05:
            record.force_full_write()
    assert ClockRecord(store).clock == clock


@pytest.mark.slow
def test_inactive_writers_add_nothing_to_a_commit() -> None:
    clock, writer = clock_of_inactive_writers(10_000), ReplicaId(77_777)
    record, written = ClockRecord(MemoryStore(1)), []
    for counter in range(1, 1_001):
        clock = clock.with_dots([Dot(writer, counter)])
        records = record.records(clock, {writer})
        written.append(sum(map(len, records.values())))
    assert written[0] > 200_000, "the first one writes everything"
    assert max(written[1:]) < 50
