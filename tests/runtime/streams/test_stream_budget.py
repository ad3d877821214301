"""Coroutines that become runnable together share a time slice in each iteration of the loop."""

import asyncio

import pytest

from kvgossip.node.watches.queues import QueueBudget
from kvgossip.runtime.streams import stream_budget


def test_waiters_are_spread_over_iterations_and_cancellation_blocks_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    steps: list[int] = []
    monkeypatch.setattr(stream_budget, "monotonic", lambda: len(steps) * stream_budget.SLICE_S / 4)

    async def main() -> int:
        slices = stream_budget.TimeSlices()

        async def step(index: int) -> None:
            await slices.take()
            steps.append(index)

        tasks = [asyncio.create_task(step(index)) for index in range(200)]
        await asyncio.sleep(0)
        for task in tasks[100:150]:
            task.cancel()
        max_per_iteration = len(steps)
        while not all(task.done() for task in tasks):
            before = len(steps)
            await asyncio.sleep(0)
            max_per_iteration = max(max_per_iteration, len(steps) - before)
        return max_per_iteration

    assert asyncio.run(main()) <= 10
    assert sorted(steps) == [*range(100), *range(150, 200)]


def test_queues_of_watches_and_copies_in_connections_count_against_the_budget():
    budget, queues = stream_budget.StreamBudget(8 << 20), QueueBudget()
    budget.include_queues(queues)
    assert queues.bytes_max == 4 << 20
    with budget.reserve([bytes(3 << 20)], lambda: None, copied_bytes=2 << 20):
        assert not budget._is_exhausted
        queues.log_bytes, queues.round_bytes = 2 << 20, 1 << 20
        assert budget._is_exhausted
    assert budget.reserved_bytes == 0
