"""The CPU priority of RocksDB's background threads.

A flush takes tens of milliseconds of CPU time, and a compaction up to seconds. If they share a core with the
event loop and the disk writer, requests queue up meanwhile. At a lower priority they take longer, and leave
most of the core to requests. With a core to spare, the priority changes nothing.

RocksDB's own ``LowerThreadPoolCPUPriority`` goes to the lowest priority there is. A node that is saturated
with reads would then hardly compact at all, and its writes would stall.
"""

import os
from contextlib import suppress
from pathlib import Path

NICE_INCREMENT = 5
"""Against one busy thread, a background thread still gets a quarter of a core (see ``sched(7)``)."""
_THREAD_NAME_PREFIX = b"rocksdb:"


def lower_background_priority() -> None:
    """Make the background threads that exist now nicer than the calling thread. Open a database first.

    All databases of a process share these threads. Does nothing except on Linux, where each thread has a nice
    value of its own, or if a sandbox forbids the change.
    """
    for thread in Path("/proc/self/task").glob("*"):
        with suppress(OSError):  # also if the thread has ended
            if (thread / "comm").read_bytes().startswith(_THREAD_NAME_PREFIX):
                nice = os.getpriority(os.PRIO_PROCESS, 0) + NICE_INCREMENT
                os.setpriority(os.PRIO_PROCESS, int(thread.name), nice)
