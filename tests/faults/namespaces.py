"""Network namespaces for the fault tests. See ``bench/harness/namespaces.py``."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from bench.harness import namespaces
from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.conftest import cannot_run, need
from tests.forked_process import with_host_name


@contextmanager
def network(nodes: list[NodeProcess]) -> Iterator[namespaces.Network]:
    """Move nodes that are not started yet into namespaces. They are killed when the block ends."""
    need("ip", "iptables", root=True)
    try:
        with namespaces.network(nodes) as net:
            yield net
    except subprocess.CalledProcessError as error:
        cannot_run(f"no network namespace can be made: {error.stderr.strip()}")


def on_machine(node: NodeProcess, host_name: str) -> str:
    """Let ``node`` listen on all addresses of a machine with this name. Returns its address."""
    address = node.peer.partition(":")[0]
    moved = {node.api: "0.0.0.0:7700", node.peer: "[::]:7701"}
    command = [moved.get(argument, argument) for argument in node.command]
    at = command.index(sys.executable)
    node.command = [*command[:at], *with_host_name(host_name), *command[at:]]
    node.api, node.peer = f"{address}:7700", f"{address}:7701"
    return address
