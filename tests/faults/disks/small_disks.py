"""Small file systems in memory, which a test can fill."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvgossip.lab.local_cluster import NodeProcess
from kvgossip.store.directory.limits import SMALL_DISK_BYTES
from tests.faults.conftest import cannot_run, need

DISK_BYTES = SMALL_DISK_BYTES


@contextmanager
def small_disk(path: Path, size: int = DISK_BYTES) -> Iterator[Path]:
    """A disk of ``size`` bytes in memory, mounted at ``path``."""
    need("mount", "umount", root=True)
    path.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(path)]
    mounted = subprocess.run(command, capture_output=True, text=True)
    if mounted.returncode != 0:
        cannot_run(f"no small disk can be mounted: {mounted.stderr.strip()}")
    try:
        yield path
    finally:
        subprocess.run(["umount", "-l", str(path)], check=True)


def set_data_dir(node: NodeProcess, data_dir: Path) -> None:
    node.command[node.command.index(str(node.data_dir))] = str(data_dir)
    node.data_dir = data_dir


def fill(path: Path, size: int) -> None:
    with path.open("wb", buffering=0) as file:
        try:
            for _ in range(size // (1 << 16) + 1):
                file.write(b"\0" * min(1 << 16, size))
        except OSError:  # to the last byte
            pass
