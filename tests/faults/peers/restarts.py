"""Restarting a node, and checking that its peers have accepted it again."""

import json

from kvgossip.lab.local_cluster import NodeProcess
from tests.faults.calls import members
from tests.faults.forked_nodes import start_and_wait

REJECTION_EVENTS = ("peer-refused", "secret-differs", "cluster-differs")
"""The events that a node logs when it cannot link with a peer."""


def restart(node: NodeProcess) -> None:
    assert node.stop() == 0
    start_and_wait(node)


def know_each_other(nodes: list[NodeProcess]) -> bool:
    """Return True if every node sees all others as alive, and reports no link problem."""
    tables = [members(node) for node in nodes]
    return all(
        len(table) == len(nodes)
        and all(m["state"] == "alive" and not m["link_trouble"] for m in table.values())
        for table in tables
    )


def events(node: NodeProcess, *names: str) -> list[dict[str, object]]:
    lines = [line for line in node.log.read_text().splitlines() if line.startswith("{")]
    return [event for event in map(json.loads, lines) if event["event"] in names]
