"""A throwaway cluster on this host for one run of a benchmark, optionally with an emulated link."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from kvgossip.cli.bench.bound_node import bound_command
from kvgossip.cli.bench.experiment import Cluster
from kvgossip.cli.bench.faults import InjectedPartition
from kvgossip.cli.bench.history_policy import HistoryPolicy
from kvgossip.cli.bench.link import SOURCE_HOSTS, EmulatedLink, LinkShape
from kvgossip.cli.bench.node_client import clients_of, close_all
from kvgossip.cli.bench.progress import Progress
from kvgossip.cli.flags.nodes import Nodes
from kvgossip.cli.local_cluster import ClusterError, LocalCluster
from kvgossip.cli.terminal.exit_code import CommandError

PREFIX = "bench/"
READY_TIMEOUT_S = 120.0
ZONES = ("left", "right")


@asynccontextmanager
async def local_nodes(
    count: int, shape: LinkShape | None, timeout_s: float, progress: Progress
) -> AsyncIterator[Cluster]:
    """Start the nodes, and remove their processes and files at the end. Raises ``CommandError``."""
    progress.begin(f"Starting {count} local nodes")
    side = range(count // 2)
    try:
        async with AsyncExitStack() as cleanup:
            processes = cleanup.enter_context(LocalCluster(count, flags=("--allow-faults",)))
            cleanup.callback(processes.kill)  # a graceful stop would first try to hand over the data
            link = None if shape is None else await _link_sides(processes, side, shape, cleanup)
            processes.start()
            await asyncio.to_thread(processes.wait_ready, READY_TIMEOUT_S)
            nodes = clients_of(Nodes(",".join(node.url for node in processes.nodes), timeout_s))
            cleanup.callback(close_all, nodes)
            pids = [node.process.pid for node in processes.nodes]
            try:
                yield Cluster(
                    nodes, side, InjectedPartition(nodes), PREFIX, link, HistoryPolicy(nodes, PREFIX), pids
                )
            except CommandError:
                processes.check_alive()  # the log of a dead node explains more than a failed request
                raise
    except ClusterError as error:
        raise CommandError(str(error)) from None


async def _link_sides(
    processes: LocalCluster, side: range, shape: LinkShape, cleanup: AsyncExitStack
) -> EmulatedLink:
    """Put each node behind a relay: a TCP proxy that emulates the link between the sides (``link.py``).

    ``side`` has the indexes of the nodes on the first side. Each side becomes a zone, as two real sites
    would.
    """
    sides = [(node, int(index not in side)) for index, node in enumerate(processes.nodes)]
    link = EmulatedLink(shape)
    cleanup.push_async_callback(link.close)
    processes.advertise([await link.add_relay(node.peer, side_index) for node, side_index in sides])
    for node, side_index in sides:
        node.command = [*bound_command(node.command, SOURCE_HOSTS[side_index]), "--zone", ZONES[side_index]]
    return link
