"""Test support: complete nodes that run in this process, on loopback, with captured logs."""

import io
import json
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from kvgossip.config import Tuning
from kvgossip.model.crdt.entry import Entry
from kvgossip.model.crdt.value import Value
from kvgossip.model.ids import Address, Key, Kind, make_key
from kvgossip.replica.interface.results import Written
from kvgossip.runtime.node import Node
from kvgossip.runtime.settings import Settings
from kvgossip.runtime.telemetry.log import Log
from tests.convergence import Convergence, Roots
from tests.waiting import until_async

FAST_TUNING = Tuning(
    exchange_interval_ms=1_000, probe_interval_ms=300, probe_timeout_ms=100, seed_interval_ms=500
)


def loopback_settings(name: str, **settings: Any) -> Settings:
    """Return the settings of a node on ephemeral loopback ports."""
    return Settings(node=name, **{"listen": "127.0.0.1:0", "peer_listen": "127.0.0.1:0"} | settings)


class LoopbackNode(Node):
    """A node with short timers and fault injection, whose log is captured in ``lines``."""

    def __init__(self, name: str, *, cluster: str = "test", **settings: Any) -> None:
        settings = {"allow_faults": True, "tuning": FAST_TUNING} | settings
        self.name = name
        self.lines = io.StringIO()
        self.log = Log(node=name, cluster=cluster, stream=self.lines)
        super().__init__(loopback_settings(name, cluster=cluster, **settings), log=self.log)

    def __repr__(self) -> str:
        if not self.is_ready:
            return f"<{self.name}: not ready>"
        return f"<{self.name}: root {self.root}, {alive_count(self)} alive>"

    @property
    def peer(self) -> Address:
        return peer_of(self)

    @property
    def root(self) -> str:
        return self.replica.status().root

    async def write(self, name: str, text: str) -> Written:
        result = await self.put(kv(name), Value(text.encode()))
        assert isinstance(result, Written), result
        return result

    def read(self, name: str) -> Entry | None:
        return self.replica.rows.get(kv(name))

    def logged(self) -> list[str]:
        """Close the log, and return the names of its events."""
        self.log.close()
        return [json.loads(line)["event"] for line in self.lines.getvalue().splitlines()]


def kv(name: str) -> Key:
    return make_key(Kind.KV, name.encode())


def partition(*sides: Sequence[Node]) -> None:
    """Drop all frames between nodes on different sides. Passing a single side heals the partition."""
    for side in sides:
        others = [peer_of(node) for other in sides if other is not side for node in other]
        for node in side:
            assert node.faults is not None
            node.faults.replace(to=others, from_=others)


def peer_of(node: Node) -> Address:
    return node.replica.members(node.now())[0].member.peer


async def start_nodes(stack: AsyncExitStack, *nodes: LoopbackNode) -> None:
    for node in nodes:
        await node.start()
        stack.push_async_callback(node.stop)


async def start_node(stack: AsyncExitStack, name: str, **settings: Any) -> LoopbackNode:
    node = LoopbackNode(name, **settings)
    await start_nodes(stack, node)
    return node


async def start_cluster(stack: AsyncExitStack, count: int) -> list[LoopbackNode]:
    """Start nodes with the first as their seed, and wait until all see each other as alive."""
    first = await start_node(stack, "n1")
    nodes = [first, *[await start_node(stack, f"n{n}", seeds=(first.peer,)) for n in range(2, count + 1)]]
    await until_async(lambda: all(alive_count(node) == count for node in nodes))
    return nodes


async def pair_on_disk(stack: AsyncExitStack, directory: Path) -> tuple[LoopbackNode, LoopbackNode]:
    """Start two connected nodes. The second stores data in ``directory``, and the caller stops it."""
    first = await start_node(stack, "n1")
    second = LoopbackNode("n2", seeds=(first.peer,), data_dir=directory)
    await second.start()
    await until_async(lambda: alive_count(first) == alive_count(second) == 2)
    return first, second


def converged(*nodes: LoopbackNode) -> Convergence:
    """True if the nodes have the same Merkle root."""
    roots = Roots((node.name, node.replica) for node in nodes)
    return Convergence(len(roots) == 1, roots.explain)


def states(node: Node) -> dict[str, str]:
    return {status.member.name: status.state for status in node.replica.members(node.now())}


def alive_count(node: Node) -> int:
    return sum(member.state == "alive" for member in node.replica.members(node.now()))
