"""Runs nodes from another checkout, so that two versions can be measured alternately."""

from compileall import compile_dir
from functools import cache
from pathlib import Path

from kvgossip.lab.local_cluster import NodeProcess

OPEN_FLAGS = ("--open-clients", "--open-peers")
"""What a node in a network namespace needs. A version that is open by default rejects them."""


@cache
def write_bytecode(checkout: Path) -> None:
    """Precompile the package, as pip does, or ``PYTHONDONTWRITEBYTECODE`` would slow down every start."""
    compile_dir(checkout / "kvgossip", quiet=1)


def use_checkout(node: NodeProcess, checkout: Path | None) -> None:
    """Make an unstarted node run the code in ``checkout``. None leaves it on this checkout."""
    if checkout is not None:
        directory = checkout.resolve()
        write_bytecode(directory)
        if not (directory / "kvgossip/runtime/admission.py").exists():
            node.command = [word for word in node.command if word not in OPEN_FLAGS]
        node.command = ["env", "-C", str(directory), f"PYTHONPATH={directory}", *node.command]
