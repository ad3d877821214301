"""What RocksDB may take of a disk without a compaction, and how much of it is therefore kept free.

After an ENOSPC RocksDB takes no batch until it is opened again. So ``RESERVE_BYTES`` must be free before a
batch is handed to it, and twice the batch (log and flush). The reserve is for what RocksDB may still write by
itself:

    the log until it is cut      LOG_BYTES_MAX
    what is in memory, flushed   MEMTABLE_BYTES_MAX filling + as much being flushed

Compactions leave it alone (``rocks/compaction.py``). So only other programs can use it up.
"""

import os
from pathlib import Path

LOG_BYTES_MAX = 32 << 20
MEMTABLE_BYTES_MAX = 16 << 20
"""For the memtables of all families together; above it they are flushed."""
RESERVE_BYTES = LOG_BYTES_MAX + 2 * MEMTABLE_BYTES_MAX


def free_bytes(path: Path) -> int:
    """How many bytes this process can still write to the file system of ``path``."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize
