"""Prepares the user's own cluster for a benchmark run, and cleans up afterwards.

The run writes under a random prefix of its own. However it ends, the partition is healed first, then the
history that the run has switched on is switched off, and then that prefix is deleted.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from secrets import token_hex
from shlex import quote

from kvgossip.lab.partition.cluster_setup import LEASE_S, HistoryPolicy, InjectedPartition
from kvgossip.lab.partition.experiment import POLL_S, Cluster
from kvgossip.lab.partition.member_discovery import discover_nodes
from kvgossip.lab.partition.node_client import NodeClient, close_all
from kvgossip.lab.partition.sides import Sides, Split, format_sizes
from kvgossip.lab.partition.tasks import Progress, gather_all, run_shielded
from kvgossip.terminal.exit_code import CommandError, usage_error
from kvgossip.tools.remote.nodes import Nodes

PREFIX = "kvgossip-bench/"
REPLICATION_WAIT_S = 3.0
"""How long the deletes of one node get to replicate, so that the next node need not repeat them."""
DELETE_PASSES_MAX = 5


@dataclass(frozen=True, slots=True)
class UrlTarget:
    urls: Nodes
    split: Split = field(default_factory=Split)
    shape = None
    profile = None
    is_local = False

    @asynccontextmanager
    async def open(self, progress: Progress) -> AsyncIterator[Cluster]:
        nodes = await discover_nodes(self.urls)
        try:
            async with running_nodes(nodes, await choose_sides(nodes, self.split), progress) as cluster:
                yield cluster
        finally:
            close_all(nodes)


async def choose_sides(nodes: Sequence[NodeClient], split: Split) -> Sides:
    """Unless ``split`` has sizes, separate the zone of the first node, or without zones the first half."""
    if split.sizes and sum(split.sizes) != len(nodes):
        raise usage_error(
            f"the split {format_sizes(split.sizes)} needs {sum(split.sizes)} nodes, but the cluster has"
            f" {len(nodes)}; give sizes that add up to {len(nodes)}"
        )
    zone_of = {member["replica"]: member["zone"] for member in await nodes[0].members()}
    statuses = await gather_all(node.status() for node in nodes)
    zones = [zone_of.get(status.replica) for status in statuses]
    side = [index for index, zone in enumerate(zones) if zone == zones[0]]
    if split.sizes or len(side) == len(nodes):
        return split.sides(len(nodes))
    return Sides.separating(side, len(nodes), is_one_way=split.is_one_way)


@asynccontextmanager
async def running_nodes(
    nodes: Sequence[NodeClient], sides: Sides, progress: Progress, parent_prefix: str = PREFIX
) -> AsyncIterator[Cluster]:
    """Check that the nodes can be partitioned, and clean up at the end. Raises ``CommandError``."""
    partition, prefix = InjectedPartition(nodes), f"{parent_prefix}{token_hex(4)}/"
    await partition.check_possible()
    await nodes[0].check_may_write(prefix)
    progress.begin(f"Using {len(nodes)} nodes and the prefix {prefix}")
    names = [status.name for status in await gather_all(node.status() for node in nodes)]
    groups = (", ".join(names[index] for index in group) for group in sides.groups)
    direction = ", dropping messages only from left to right" if sides.is_one_way else ""
    progress.begin(f"The partition will separate {' | '.join(groups)}{direction}")
    history = HistoryPolicy(nodes, prefix)
    problems: list[str] = []
    try:
        yield Cluster(nodes, sides, partition, prefix, history=history)
    finally:
        await run_shielded(_clean_up(nodes, partition, history, prefix, progress, problems))
    if problems:
        raise CommandError("the cleanup is incomplete")


async def _clean_up(
    nodes: Sequence[NodeClient],
    partition: InjectedPartition,
    history: HistoryPolicy,
    prefix: str,
    progress: Progress,
    problems: list[str],
) -> None:
    """Warn of failures and add them to ``problems``. Raising would hide the error that ended the run."""
    progress.begin(f"Cleaning up {prefix}")
    expiry = f"any remaining fault rules of this run expire within {LEASE_S:.0f} s"
    remedy = f"delete the remaining keys with `kvgossip delete --prefix {quote(prefix)} --types all`"
    try:
        try:
            await partition.release()
        except CommandError as error:
            problems.append(f"{error}; {expiry}")
        try:
            await history.switch_off()
        except CommandError as error:
            problems.append(f"{error}; {history.remedy}")
        try:
            await _delete_everywhere(nodes, prefix)
        except CommandError as error:
            problems.append(f"{error}; {remedy}")
    except asyncio.CancelledError:
        problems.append(f"the cleanup was interrupted; {expiry}; {remedy}")
        if history.may_be_on:
            problems.append(history.remedy)
        raise
    finally:
        for problem in problems:
            progress.warn(problem)


async def _delete_everywhere(nodes: Sequence[NodeClient], prefix: str) -> None:
    """Delete ``prefix`` on each node in turn, because some keys may not have replicated yet."""
    reachable, failure = list(nodes), None
    for _ in range(DELETE_PASSES_MAX):
        found = 0
        for node in list(reachable):
            try:
                count = await node.delete_prefix(prefix)
            except CommandError as error:
                reachable.remove(node)
                failure = error
                continue
            found += count
            if count:
                await _wait_for_replication(reachable)
        if not found:
            break
    else:
        failure = CommandError("keys keep appearing under the prefix")
    if failure is not None:
        raise failure


async def _wait_for_replication(nodes: Sequence[NodeClient]) -> None:
    with suppress(CommandError, TimeoutError):
        async with asyncio.timeout(REPLICATION_WAIT_S):
            while len({status.root for status in await gather_all(node.status() for node in nodes)}) > 1:
                await asyncio.sleep(POLL_S)
