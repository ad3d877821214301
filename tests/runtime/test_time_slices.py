"""Coroutines that become runnable together share a time slice in each iteration of the loop."""

import asyncio

import pytest

from kvgossip.runtime import time_slices as turns


def test_a_crowd_is_spread_over_iterations_and_a_cancelled_one_blocks_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    steps: list[int] = []
    monkeypatch.setattr(turns, "monotonic", lambda: len(steps) * turns.SLICE_S / 4)

    async def main() -> int:
        shared = turns.TimeSlices()

        async def step(number: int) -> None:
            await shared.take()
            steps.append(number)

        tasks = [asyncio.create_task(step(number)) for number in range(200)]
        await asyncio.sleep(0)
        for task in tasks[100:150]:
            task.cancel()
        most = len(steps)
        while not all(task.done() for task in tasks):
            before = len(steps)
            await asyncio.sleep(0)
            most = max(most, len(steps) - before)
        return most

    assert asyncio.run(main()) <= 10
    assert sorted(steps) == [*range(100), *range(150, 200)]
