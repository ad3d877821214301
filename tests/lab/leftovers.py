"""Finds the processes and files that a command with nodes of its own has left behind."""

import os
from pathlib import Path


def nodes_in(directory: Path) -> list[int]:
    """Processes whose command line names ``directory``."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if os.fsencode(directory) in path.read_bytes() and b"serve" in path.read_bytes():
                found.append(int(path.parent.name))
        except OSError:
            continue
    return found


def check_nothing_is_left(directory: Path) -> None:
    assert list(directory.iterdir()) == []
    assert nodes_in(directory) == []
