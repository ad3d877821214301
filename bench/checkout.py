"""Nodes that run the code of another checkout, so that two versions are measured in turns."""

from pathlib import Path

from kvgossip.cli.demo.local_cluster import NodeProcess


def use_checkout(node: NodeProcess, checkout: Path | None) -> None:
    """Let a node that was not started run the code in ``checkout``; with None it runs this code."""
    if checkout is not None:
        folder = checkout.resolve()
        node.command = ["env", "-C", str(folder), f"PYTHONPATH={folder}", *node.command]
