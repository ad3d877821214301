"""A throwaway cluster on this host for one run of a benchmark, optionally with an emulated link."""

import asyncio
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count

from kvgossip.lab.local_cluster import PORT_TAKEN, START_ATTEMPTS, ClusterError, LocalCluster
from kvgossip.lab.partition.cluster_setup import HistoryPolicy, InjectedPartition
from kvgossip.lab.partition.experiment import Cluster, Partition
from kvgossip.lab.partition.link import SOURCE_HOSTS, EmulatedLink, LinkShape
from kvgossip.lab.partition.node_client import clients_of, close_all
from kvgossip.lab.partition.sides import Sides, Split
from kvgossip.lab.partition.tasks import Progress
from kvgossip.terminal.exit_code import CommandError
from kvgossip.tools.remote.nodes import Nodes

PREFIX = "bench/"
READY_TIMEOUT_S = 120.0


@dataclass(frozen=True)
class LocalTarget:
    node_count: int
    shape: LinkShape | None
    """The delay, bandwidth and loss to emulate between the sides, or None for plain loopback."""
    timeout_s: float
    zone_count: int = 1
    """Unless it is 1, each side of the partition is a zone."""
    tuning: Mapping[str, object] = field(default_factory=dict)
    """Fields of ``Tuning`` that override the inherited variables."""
    split: Split = field(default_factory=Split)
    profile: str = "lan"
    is_local = True

    @property
    def sides(self) -> Sides:
        return self.split.sides(self.node_count)

    @asynccontextmanager
    async def open(self, progress: Progress) -> AsyncIterator[Cluster]:
        """Start the nodes, and remove their processes and files at the end. Raises ``CommandError``."""
        progress.begin(f"Starting {self.node_count} local nodes")
        for attempt in count(1):
            has_started = False
            try:
                async with AsyncExitStack() as cleanup:
                    cluster, processes = await self._start(cleanup)
                    has_started = True
                    try:
                        yield cluster
                    except CommandError:
                        processes.check_alive()  # the log of a dead node explains more than a failed request
                        raise
                return
            except ClusterError as error:
                if has_started or attempt == START_ATTEMPTS or not error.is_port_taken:
                    raise CommandError(str(error)) from None
                progress.begin("A port was taken; starting the nodes again on other ports")

    async def _start(self, cleanup: AsyncExitStack) -> tuple[Cluster, LocalCluster]:
        sides = self.sides
        flags = ("--allow-faults", "--profile", self.profile)
        processes = LocalCluster(self.node_count, flags=flags, tuning=self.tuning)
        cleanup.enter_context(processes)
        cleanup.callback(processes.kill)  # a graceful stop would first try to hand over the data
        if self.zone_count > 1:
            for index, node in enumerate(processes.nodes):
                node.command += ["--zone", sides.zone_of(index)]
        link = await _link_sides(processes, sides, self.shape, cleanup) if self.shape else None
        partition = self.adapt(processes, cleanup)
        processes.start()
        await asyncio.to_thread(processes.wait_ready, READY_TIMEOUT_S)
        nodes = clients_of(Nodes(",".join(node.url for node in processes.nodes), self.timeout_s))
        cleanup.callback(close_all, nodes)
        for client in nodes:
            # Another cluster's node on this port would be ready too, long before ours fails to listen.
            try:
                status = await client.json("GET", "/v1/status")
            except CommandError as error:  # that node may also require a token, or have stopped since
                processes.check_alive()
                raise ClusterError(f"{error} (likely cause: {PORT_TAKEN})") from None
            if status["cluster"] != processes.directory.name:
                raise ClusterError(f"{client.url}: {PORT_TAKEN}")
        partition = partition or InjectedPartition(nodes)
        pids = [node.process.pid for node in processes.nodes]
        return Cluster(nodes, sides, partition, PREFIX, link, HistoryPolicy(nodes, PREFIX), pids), processes

    def adapt(self, processes: LocalCluster, cleanup: AsyncExitStack) -> Partition | None:
        """Let a subclass change the nodes before they start, and return its own way to partition them."""
        return None


async def _link_sides(
    processes: LocalCluster, sides: Sides, shape: LinkShape, cleanup: AsyncExitStack
) -> EmulatedLink:
    """Put each node behind a relay."""
    placed = [(node, sides.side_of[index]) for index, node in enumerate(processes.nodes)]
    link = EmulatedLink(shape, len(sides.groups))
    cleanup.push_async_callback(link.close)
    processes.advertise([await link.add_relay(node.peer, side_index) for node, side_index in placed])
    for node, side_index in placed:
        node.command = bound_command(node.command, SOURCE_HOSTS[side_index])
    return link


def bound_command(command: Sequence[str], source_host: str) -> list[str]:
    """Rewrite the command line ``python -m kvgossip serve ...`` to connect from ``source_host``."""
    return [
        sys.executable,
        "-m",
        "kvgossip.cli.lab.bound_node",
        source_host,
        *command[command.index("serve") :],
    ]
