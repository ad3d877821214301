"""Size limits for the WAL and the memtables, and the disk reserve that follows from them.

After an ENOSPC, RocksDB rejects all writes until it is reopened. A batch is therefore written only if
``RESERVE_BYTES`` plus twice its size (for the WAL and the flush) are free. The reserve covers what RocksDB
may still write on its own:

    the WAL, until it is rotated   LOG_BYTES_MAX
    memtable flushes               MEMTABLE_BYTES_MAX being filled + the same being flushed

Compactions never use the reserve (``compaction.py``), so only other programs can exhaust it.
"""

import os
from pathlib import Path

LOG_BYTES_MAX = 32 << 20
MEMTABLE_BYTES_MAX = 16 << 20
"""The combined size of all families' memtables, above which they are flushed."""
RESERVE_BYTES = LOG_BYTES_MAX + 2 * MEMTABLE_BYTES_MAX


def free_bytes(path: Path) -> int:
    """How many bytes this process can still write to the file system of ``path``."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize
