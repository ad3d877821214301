"""The three nodes that a condition and its observers share, each in a network namespace of its own."""

import json
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from bench.harness.namespaces import Network
from kvgossip.lab.local_cluster import LocalCluster, NodeProcess
from tests.faults.calls import ACKNOWLEDGED, call, members, status
from tests.faults.forked_nodes import ForkedNode
from tests.faults.namespaces import network
from tests.waiting import DEADLINE_S, until

REDIS_PORT = 6379
BULK_PREFIX = "bulk/"
"""The prefix of all large values."""
_LONG_MS = int(3 * DEADLINE_S * 1_000)
_BUSY = {"loop-stalled", "disk-slow"}
"""A node with the default timers may report these on a busy host."""
_random = Random(0)


@dataclass
class Cluster:
    subject: ForkedNode
    second: ForkedNode
    third: ForkedNode
    network: Network
    directory: Path
    cleanup: ExitStack
    """Runs after the nodes have been killed."""
    staleness_s: int = 0
    """The limit for the ``max-staleness`` read."""

    @property
    def nodes(self) -> list[ForkedNode]:
        return [self.subject, self.second, self.third]

    @property
    def others(self) -> list[ForkedNode]:
        return [self.second, self.third]

    def start(self) -> None:
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_ready(DEADLINE_S)
        self.wait_healthy()

    def wait_healthy(self) -> None:
        def is_healthy(node: NodeProcess) -> bool:
            known = members(node).values()
            well = [each for each in known if each["state"] == "alive" and set(each["troubles"]) <= _BUSY]
            return len(well) == 3 and not problems(node)

        until(lambda: all(map(is_healthy, self.nodes)), "no node reports a problem", pause_s=0.5)

    def wait_subject_gone(self) -> None:
        def is_gone(at: NodeProcess) -> bool:
            return members(at)[self.subject.name]["state"] in ("down", "left")

        until(lambda: all(map(is_gone, self.others)), "the others miss the subject", pause_s=0.5)


@contextmanager
def three_nodes(local: LocalCluster) -> Iterator[Cluster]:
    """Configure the nodes without starting them. They are killed when the block ends."""
    with ExitStack() as cleanup, network(local.nodes) as net:
        nodes = [node for node in local.nodes if isinstance(node, ForkedNode)]
        for node in nodes:
            node.command += ["--redis-listen", f"{host(node)}:{REDIS_PORT}"]
            node.command += ["--redis-master", "self"]  # so that Sentinel clients begin at the subject
            # On a busy host, a node must not give up catching up before all observers have seen it.
            node.tuning = {"catch_up_ms_max": _LONG_MS}
            node.constants["kvgossip.replica.bootstrap.catch_up.CONTACT_MS"] = _LONG_MS
        subject, second, third = nodes
        yield Cluster(subject, second, third, net, local.directory, cleanup)


def host(node: NodeProcess) -> str:
    return node.api.rpartition(":")[0]


def write(node: NodeProcess, key: str, value: str | bytes) -> None:
    response = call(node, "PUT", f"/v1/kv/{key}", value.encode() if isinstance(value, str) else value)
    assert response.status in ACKNOWLEDGED, response


def write_bulk(node: NodeProcess, name: str, size: int) -> str:
    """Write an incompressible value, and return its key."""
    write(node, BULK_PREFIX + name, _random.randbytes(size))
    return BULK_PREFIX + name


def problems(node: NodeProcess, expected: Iterable[str] = ()) -> set[str]:
    return {finding["problem"] for finding in status(node)["health"]} - _BUSY.difference(expected)


def events(node: NodeProcess) -> list[str]:
    """The names of the events in the node's log."""
    return [json.loads(line)["event"] for line in node.log.read_text().splitlines() if line.startswith("{")]
