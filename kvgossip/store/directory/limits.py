"""Size limits for the WAL and the memtables, and the disk reserve that follows from them.

After an ENOSPC, RocksDB rejects all writes until it is reopened. A batch is therefore written only if
``RESERVE_BYTES`` plus twice its size (for the WAL and the flush) are free. The reserve covers what RocksDB
may still write on its own:

    the WAL, until it is rotated   LOG_BYTES_MAX
    memtable flushes               MEMTABLE_BYTES_MAX being filled + the same being flushed

A WAL file is rotated with its memtables, well before ``LOG_BYTES_MAX``. That leaves room for the other files
that grow: two MANIFESTs while one replaces the other, and RocksDB's own log messages.

Compactions never use the reserve (``compaction.py``), so only other programs can exhaust it.

On a small file system, such as a container's ``/dev/shm``, that reserve would leave no room for data. These
limits, the watermarks and the sizes of SST files are therefore all divided by ``size_divisor``.
"""

import os
from pathlib import Path

LOG_BYTES_MAX = 32 << 20
MEMTABLE_BYTES_MAX = 16 << 20
"""The combined size of all families' memtables, above which they are flushed."""
MANIFEST_BYTES_MAX = 2 << 20
"""Above this size, RocksDB replaces the MANIFEST with a summary of the live files."""
INFO_LOG_BYTES_MAX = 1 << 20
"""The size of each of the two files with RocksDB's own log messages."""
RESERVE_BYTES = LOG_BYTES_MAX + 2 * MEMTABLE_BYTES_MAX
VALUES_BYTES_MIN = RESERVE_BYTES + (64 << 20)
"""With less free space, the node accepts no new values (``disk_space.py``)."""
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
