"""Nodes that run the code of another checkout, so that two versions are measured in turns."""

from compileall import compile_dir
from functools import cache
from pathlib import Path

from kvgossip.cli.local_cluster import NodeProcess


@cache
def write_bytecode(checkout: Path) -> None:
    """Compile the package, as pip does. With ``PYTHONDONTWRITEBYTECODE`` each start would do it anew."""
    compile_dir(checkout / "kvgossip", quiet=1)


def use_checkout(node: NodeProcess, checkout: Path | None) -> None:
    """Let a node that was not started run the code in ``checkout``; with None it runs this code."""
    if checkout is not None:
        directory = checkout.resolve()
        write_bytecode(directory)
        node.command = ["env", "-C", str(directory), f"PYTHONPATH={directory}", *node.command]
