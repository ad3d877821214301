"""The Redis ports of real nodes, and commands sent to them with ``redis-cli``."""

import subprocess
from dataclasses import dataclass

from kvgossip.lab.local_cluster import LocalCluster, free_addresses
from tests.faults.forked_nodes import start_and_wait
from tests.waiting import DEADLINE_S


@dataclass(frozen=True, slots=True)
class Server:
    """A server that speaks the Redis protocol at ``address``, which is HOST:PORT."""

    address: str

    @property
    def host(self) -> str:
        return self.address.rpartition(":")[0]

    @property
    def port(self) -> str:
        return self.address.rpartition(":")[2]

    @property
    def url(self) -> str:
        return f"redis://{self.address}"

    def call(self, *arguments: str) -> list[str]:
        """Run ``redis-cli`` and return its lines: one for each element of the reply, empty for null."""
        return self.run("redis-cli", "-e", *arguments)

    def run(self, program: str, *arguments: str) -> list[str]:
        """Run one of Redis's tools. Assert that it reports no error or warning, and return its lines."""
        result = subprocess.run(
            [program, "-h", self.host, "-p", self.port, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
        assert (result.returncode, result.stderr) == (0, ""), (
            f"{result.stdout[-2_000:]}\n{result.stderr[-2_000:]}"
        )
        return result.stdout.splitlines()


def start_with_redis_ports(cluster: LocalCluster) -> list[Server]:
    """Give each node a Redis port, start the cluster, and wait until it is ready."""
    addresses = free_addresses(len(cluster.nodes))
    for node, address in zip(cluster.nodes, addresses, strict=True):
        node.command += ["--redis-listen", address]
    start_and_wait(cluster)
    return [Server(address) for address in addresses]
