"""The free space of a file system, and how much of it a node leaves unused.

On a small file system, such as a container's ``/dev/shm``, the reserve would leave no room for data. The
watermarks, and the sizes of the journal and of a fold's steps, are therefore all divided by ``size_divisor``.
"""

import os
from pathlib import Path

RESERVE_BYTES = 64 << 20
"""With less free space, nothing is committed, so that the commits in the journal can still be folded."""
VALUES_BYTES_MIN = RESERVE_BYTES + (64 << 20)
"""With less free space, the node accepts no new values (``sqlite/space.py``)."""
SMALL_DISK_BYTES = 256 << 20
"""A file system with less capacity than this is small."""
DISK_BYTES_MIN = 8 << 20
"""The limits shrink no further than for this capacity."""
UNLIMITED_BYTES = 1 << 40
"""Stands for the size of a file system that reports none, such as ramfs or a tmpfs with ``size=0``."""


def free_bytes(path: Path) -> int:
    """How many bytes this process can still write to the file system of ``path``."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize if status.f_blocks else UNLIMITED_BYTES


def capacity_bytes(path: Path) -> int:
    """The size of the file system of ``path``."""
    status = os.statvfs(path)
    return status.f_blocks * status.f_frsize or UNLIMITED_BYTES


def size_divisor(path: Path) -> int:
    """Return 1, or on a small file system the number that shrinks the reserve to a quarter of it or less."""
    return -(-SMALL_DISK_BYTES // max(capacity_bytes(path), DISK_BYTES_MIN))
