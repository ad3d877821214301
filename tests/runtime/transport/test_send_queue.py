"""Tests the priority lanes and byte limits of the send queue."""

from random import Random

import pytest

from kvgossip.runtime.transport.send_queue import (
    BULK_BYTES_MAX,
    CONTROL_BYTES_MAX,
    DEDUP_BYTES_MIN,
    OVERTAKING_BYTES_MAX,
    OVERTAKING_BYTES_MIN,
    ByteBudget,
    SendQueue,
)
from kvgossip.wire import codec, messages
from kvgossip.wire.handling import Lane


def drain(queue: SendQueue) -> list[bytes]:
    frames = []
    while (frame := queue.pop()) is not None:
        frames.append(frame)
    return frames


def test_control_overtakes_writes_which_overtake_bulk_and_each_lane_keeps_its_order() -> None:
    queue = SendQueue(ByteBudget())
    for index in (1, 2):
        for name, lane in ((b"b", Lane.BULK), (b"w", Lane.WRITES), (b"c", Lane.CONTROL)):
            assert queue.push(name + b"%d" % index, lane)
    assert drain(queue) == [b"c1", b"c2", b"w1", b"w2", b"b1", b"b2"]
    assert not queue


def test_full_lane_rejects_frames_without_affecting_other_lanes() -> None:
    queue = SendQueue(ByteBudget())
    size = 256 << 10
    queued = 0
    while queue.push(bytes([queued]) * size, Lane.BULK):
        queued += 1
    assert queued == BULK_BYTES_MAX // size - 1  # the overhead of a frame counts, too
    assert queue.push(b"control", Lane.CONTROL)


def test_pubsub_gets_half_of_a_busy_link_and_of_the_budget() -> None:
    queue = SendQueue(ByteBudget(bytes_max=1_000))
    assert sum(queue.push(b"pp", Lane.PUBSUB) for _ in range(20)) == 7
    assert all(queue.push(b"w", Lane.WRITES) for _ in range(7))
    assert b"".join(drain(queue)) == b"wppwwppwwppwwpppppppp"


def test_empty_frames_fill_a_lane_too() -> None:
    queue = SendQueue(ByteBudget())
    queued = 0
    while queue.push(b"", Lane.CONTROL):
        queued += 1
    assert queued <= CONTROL_BYTES_MAX // 32


def test_all_queues_share_one_budget() -> None:
    budget = ByteBudget(bytes_max=1_000)
    first, second = SendQueue(budget), SendQueue(budget)
    assert first.push(b"x" * 800, Lane.BULK)
    assert not second.push(b"x" * 800, Lane.BULK)
    assert first.pop() is not None
    assert second.push(b"x" * 800, Lane.BULK)
    assert second.clear() == 1
    assert budget.queued_bytes == 0


def test_budget_tracks_the_queued_bytes() -> None:
    rng = Random(7)
    budget = ByteBudget(bytes_max=20_000)
    queues = [SendQueue(budget) for _ in range(3)]
    for _ in range(2_000):
        queue = rng.choice(queues)
        match rng.randrange(10):
            case 0:
                queue.clear()
            case 1:
                other = rng.choice([other for other in queues if other is not queue])
                queue.move_from(other)
                assert not other
            case n if n < 6:
                queue.push(b"x" * rng.randrange(500), rng.choice(list(Lane)))
            case _:
                queue.pop()
        assert 0 <= budget.queued_bytes <= budget.bytes_max
    for queue in queues:
        drain(queue)
    assert budget.queued_bytes == 0


@pytest.mark.parametrize(
    ("bulk_size", "overtaking_size"),
    [(2, OVERTAKING_BYTES_MIN), (50_000, 100_000), (500_000, OVERTAKING_BYTES_MAX)],
)
def test_writes_do_not_starve_bulk_data(bulk_size: int, overtaking_size: int) -> None:
    queue, write = SendQueue(ByteBudget()), bytes(overtaking_size // 2)
    first, second = b"1" * bulk_size, b"2" * bulk_size
    for frame, lane in [(first, Lane.BULK), (second, Lane.BULK), *[(write, Lane.WRITES)] * 5]:
        queue.push(frame, lane)
    assert drain(queue) == [write, write, first, write, write, second, write]


def test_a_large_bulk_frame_is_not_queued_while_an_identical_one_waits() -> None:
    queue, first, other = SendQueue(ByteBudget()), b"1" * DEDUP_BYTES_MIN, b"2" * DEDUP_BYTES_MIN
    assert all(queue.push(frame, Lane.BULK) for frame in (first, other, first))
    assert drain(queue) == [first, other]
    assert queue.push(first, Lane.BULK)
    assert drain(queue) == [first]


def test_canceling_a_snapshot_drops_only_its_blocks() -> None:
    budget = ByteBudget()
    queue = SendQueue(budget)
    block = codec.encode(messages.SnapshotBlock(1, 0, 0, b"rows"))
    cancel = codec.encode(messages.SnapshotCancel(is_link_slow=True))
    for frame in (b"first", block, b"second", block):
        queue.push(frame, Lane.BULK)
    queue.push(cancel, Lane.CONTROL)
    assert list(iter(queue.pop, None)) == [cancel, b"first", b"second"]
    assert budget.queued_bytes == 0
