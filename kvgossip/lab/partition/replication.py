"""Measures how ordinary writes replicate while all nodes are connected.

The nodes take turns writing new keys, and a watch on every node reports when each key becomes visible. The
*replication latency* of a write runs from its acknowledgment until the last node shows it, so it includes the
delivery of one watch event. This precedes the loading of the keys, whose rumors would count as its traffic.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field

from kvgossip.lab.partition.clock import now_s
from kvgossip.lab.partition.node_client import MeasuredNode, Received, received_between, statuses_of
from kvgossip.lab.partition.tasks import run_shielded
from kvgossip.terminal.exit_code import CommandError, ExitCode
from kvgossip.tools.remote.concurrency import task_group

WRITES_HZ = 50.0
COOLING_S_MAX = 3.0
"""How long to wait for the last rumors to end. They never do while other clients are writing."""
COOLING_POLL_S = 0.1
EXCHANGE_END_S = 0.6
"""Time for an acknowledgment to cross the slowest emulated link."""


@dataclass(frozen=True, slots=True)
class Replication:
    """The latency of each write, and what all nodes received for all of the writes."""

    latencies_ms: Sequence[float] = ()
    received: Received = field(default_factory=Counter)


async def measure_replication(
    nodes: Sequence[MeasuredNode],
    prefix: str,
    write_count: int,
    make_value: Callable[[], bytes],
    timeout_s: float,
    on_progress: Callable[[float], None],
) -> Replication:
    """Write new keys under ``prefix``, and report the share that has been sent. Raises ``CommandError``."""
    keys = [f"{prefix}{index}" for index in range(write_count)]
    acknowledged_at_s: dict[str, float] = {}
    visible_at_s: defaultdict[str, list[float]] = defaultdict(list)
    watching = asyncio.Semaphore(0)

    async def watch(node: MeasuredNode) -> None:
        awaited = set(keys)
        async with aclosing(node.watch(prefix)) as events:
            async for event in events:
                if event["event"] == "present":
                    watching.release()
                elif event["event"] == "put" and event["key"] in awaited:
                    visible_at_s[event["key"]].append(now_s())
                    awaited.remove(event["key"])
                    if not awaited:
                        return

    async def write(node: MeasuredNode, key: str) -> None:
        await run_shielded(node.put(key, make_value()))  # no key may arrive after the cleanup
        acknowledged_at_s[key] = now_s()

    before = await statuses_of(nodes)
    try:
        async with asyncio.timeout(timeout_s), task_group() as group:
            for node in nodes:
                group.create_task(watch(node))
            for _ in nodes:
                await watching.acquire()
            for index, key in enumerate(keys):
                group.create_task(write(nodes[index % len(nodes)], key))
                on_progress(index / write_count)
                await asyncio.sleep(1 / WRITES_HZ)
    except TimeoutError:
        reason = f"writes did not reach every node within {timeout_s:.0f} s, even before the partition"
        raise CommandError(reason, ExitCode.UNHEALTHY) from None
    if any(status.tuning and status.tuning["mechanism"] == "anti-entropy" for status in before):
        # No queue shows that the last exchange is still open. If it were cut, the heal would repeat it.
        await asyncio.sleep(EXCHANGE_END_S)
    after = await statuses_of(nodes)
    with suppress(TimeoutError):
        async with asyncio.timeout(COOLING_S_MAX):
            while any(status.queued_count for status in after):
                await asyncio.sleep(COOLING_POLL_S)
                after = await statuses_of(nodes)
    latencies_ms = [max(0.0, max(visible_at_s[key]) - acknowledged_at_s[key]) * 1_000 for key in keys]
    return Replication(latencies_ms, received_between(before, after))
