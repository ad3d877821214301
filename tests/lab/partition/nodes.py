"""A cluster in threads of the test process, which stands in for the user's own."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import pytest
import uvloop

from kvgossip.lab.partition.node_client import NodeClient
from tests.api.server import RunningServer, memory_node, serving
from tests.waiting import until

SMALL = ("--keys", "120", "--differences", "40", "--duration", "100ms")


@dataclass(frozen=True)
class RunningCluster:
    nodes: list[RunningServer]

    @property
    def urls(self) -> list[str]:
        return [f"http://127.0.0.1:{node.port}" for node in self.nodes]

    def argv(self, *flags: str) -> list[str]:
        return ["bench", "partition", "--url", ",".join(self.urls), *SMALL, *flags]

    def dropped(self) -> list[object]:
        return [node.get("/v1/faults").json()["drop_to"] for node in self.nodes]

    def count_keys(self, prefix: str = "kvgossip-bench/") -> int:
        targets = [f"/v1/{kind}?prefix={prefix}&count" for kind in ("kv", "mv")]
        return sum(node.get(target).json()["count"] for node in self.nodes for target in targets)


@contextmanager
def running_cluster(count: int, **settings: Any) -> Iterator[RunningCluster]:
    settings["open_peers"] = "accounts" in settings  # they have no secret
    with ExitStack() as stack:
        first = stack.enter_context(serving(memory_node("n1", **settings), uvloop.new_event_loop))
        seeds = (str(first.node.peer_bound),)
        others = [
            stack.enter_context(
                serving(memory_node(f"n{number}", seeds=seeds, **settings), uvloop.new_event_loop)
            )
            for number in range(2, count + 1)
        ]
        nodes = [first, *others]
        until(lambda: all(len(server.node.replica.members(server.node.now())) == count for server in nodes))
        until(lambda: all(server.node.is_ready for server in nodes))
        yield RunningCluster(nodes)


def advertise(urls: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Give n1, n2 and so on these API addresses. A node in a thread does not know its own port."""
    members = NodeClient.members
    addresses = {f"n{number}": url.removeprefix("http://") for number, url in enumerate(urls, start=1)}

    async def with_addresses(node: NodeClient) -> list[dict[str, Any]]:
        return [member | {"api": addresses[member["name"]]} for member in await members(node)]

    monkeypatch.setattr(NodeClient, "members", with_addresses)
