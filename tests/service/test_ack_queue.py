"""The confirmations of a bulk request, against a node whose queries the test completes."""

import asyncio

from kvgossip.model.causality.dot import Dot
from kvgossip.model.causality.node_clock import NodeClock
from kvgossip.replica.interface.status import WriteAckReport
from kvgossip.replica.quorums.write_acks import AckGoal
from kvgossip.service.ack_queue import RANGES_IN_FLIGHT_MAX, AckQueue
from kvgossip.service.dependencies import DotRange, ranges_of_dots, ranges_of_spans

WAIT_MS = 7_000


class ScriptedNode:
    is_ready = True

    def __init__(self, *counters):
        self.queries, self.results = [], []
        self.has_refreshed = asyncio.Event()
        self.refresh = self.has_refreshed.set
        self.queue = AckQueue(self, AckGoal(2), WAIT_MS / 1_000)
        self.write(*counters)

    def write(self, *counters):
        for counter in counters:
            self.queue.add([DotRange(1, counter, counter)], self.record)

    def record(self, report):
        self.results.append(report.is_goal_reached)

    def begin_find_copies(self, dot, goal, wait_ms, reply):
        if wait_ms:
            assert wait_ms == WAIT_MS
            self.queries.append((dot.counter, reply))
        else:
            reply(WriteAckReport(dot, ()))

    async def finish(self, counter, *, is_reached):
        """Complete the oldest open query for this write."""
        query = next(query for query in self.queries if query[0] == counter)
        self.queries.remove(query)
        query[1](WriteAckReport(Dot(1, counter), (), is_reached))
        await run_callbacks()


async def run_callbacks():
    for _ in range(10):
        await asyncio.sleep(0)


async def test_queries_overlap_up_to_a_limit():
    assert len(ScriptedNode(*range(1, 1_000)).queries) == RANGES_IN_FLIGHT_MAX


async def test_the_wait_restarts_after_each_confirmation():
    node = ScriptedNode(1, 2, 3)
    await node.finish(1, is_reached=True)
    for is_reached in (False, True):
        await node.finish(2, is_reached=is_reached)
        await node.finish(3, is_reached=is_reached)
    assert node.results == [True] * 3


async def test_queries_still_overlap_when_the_backlog_outlasts_the_wait():
    node = ScriptedNode(1, 2, 3)
    await node.finish(3, is_reached=False)
    assert [counter for counter, _ in node.queries] == [1, 2, 3]


async def test_a_confirmation_of_later_writes_restarts_the_wait_too():
    node = ScriptedNode(1, 2)
    await node.finish(2, is_reached=True)
    await node.finish(1, is_reached=False)
    assert not node.results
    await node.finish(1, is_reached=True)
    assert node.results == [True, True]


async def test_a_dead_peer_is_awaited_once_and_again_after_it_returns():
    node = ScriptedNode(1, 2)
    await node.finish(1, is_reached=False)
    node.write(3, 4)
    await run_callbacks()
    assert node.results == [False] * 4
    await node.finish(1, is_reached=True)
    node.write(5)
    await node.finish(5, is_reached=True)
    assert node.results[4:] == [True]


async def test_a_group_fails_with_any_of_its_ranges():
    node = ScriptedNode()
    node.queue.add([DotRange(1, 1, 1), DotRange(1, 5, 5)], node.record)
    await node.finish(5, is_reached=True)
    for _ in range(2):
        await node.finish(1, is_reached=False)
    assert node.results == [False]


async def test_a_late_confirmation_starts_anti_entropy():
    await asyncio.wait_for(ScriptedNode(1).has_refreshed.wait(), 60)


def test_no_range_includes_the_counters_that_a_restart_skipped():
    clock = NodeClock({1: ((1, 9), (1_000, 1_400))})
    dots = [Dot(1, counter) for counter in (1_001, 3, 7, 1_000, 3)]
    assert ranges_of_dots(dots, clock) == [(1, 3, 7), (1, 1_000, 1_001)]
    assert ranges_of_dots(dots) == [(1, 3, 3), (1, 7, 7), (1, 1_000, 1_001)]
    ranges = ranges_of_spans({1: (3, 1_300), 2: (4, 4)}, clock)
    assert list(ranges) == [(1, 3, 9), (1, 1_000, 1_255), (1, 1_256, 1_300), (2, 4, 4)]
