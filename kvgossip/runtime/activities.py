"""Supervises the node's background activities, so that none of them fails silently or for good.

An *activity* is work that no request waits for, such as reloading certificates. An *outage* lasts from its
first failure until it works again. Each outage is logged at its start and at its end, and is the health
problem ``activity-failing`` in between.

A task that raises is restarted. It cannot know that it works again, so its outage ends once it has run for
``STABLE_S`` without another exception.
"""

import asyncio
import errno
import os
import traceback
from collections.abc import Awaitable, Callable
from enum import StrEnum
from time import monotonic

from kvgossip.replica.interface.effects import Event

RESTART_DELAY_S = 1.0
STABLE_S = 10.0


class Activity(StrEnum):
    """The values are stable names in the log and in health details."""

    ACCEPTING = "accepting-connections"
    ACCOUNTS = "replicating-accounts"
    ACCOUNTS_FILE = "reloading-accounts"
    ADDRESSES = "following-addresses"
    CLIENT_CERTIFICATE = "reloading-client-certificate"
    COMPACTION = "compacting"
    DATA_FILES = "checking-data-files"
    DISK_SPACE = "measuring-disk-space"
    FAILOVER = "choosing-redis-master"
    LAG = "measuring-lag"
    LOG = "logging"
    PEER_CERTIFICATE = "reloading-peer-certificate"
    RESOURCES = "measuring-resources"
    SEEDS = "resolving-seeds"
    TRACE = "tracing"


class Activities:
    """Used only on the event loop."""

    def __init__(self, write_event: Callable[[Event], None]) -> None:
        self._write_event = write_event
        self._failing_since_s: dict[Activity, float] = {}
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def failing(self) -> list[Activity]:
        return list(self._failing_since_s)

    def start(self, activity: Activity, run: Callable[[], Awaitable[None]]) -> None:
        """Run ``run()`` as a task until ``stop``, and run it again whenever it raises."""
        self._tasks.append(asyncio.create_task(self._supervise(activity, run), name=activity.value))

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def report_failure(self, activity: Activity, reason: str, **details: str) -> None:
        """Start an outage, unless ``activity`` is in one."""
        if activity not in self._failing_since_s:
            self._failing_since_s[activity] = monotonic()
            self._write_event(
                Event("activity-failed", {"activity": activity.value, "reason": reason, **details})
            )

    def report_success(self, activity: Activity, **losses: int) -> None:
        """End the outage of ``activity``, if it is in one."""
        since_s = self._failing_since_s.pop(activity, None)
        if since_s is not None:
            duration_ms = round((monotonic() - since_s) * 1_000)
            self._write_event(
                Event("activity-resumed", {"activity": activity.value, "duration_ms": duration_ms, **losses})
            )

    def check_descriptors(self) -> bool:
        """Return False, and report it, if the process cannot open another file descriptor.

        A plaintext port cannot report this itself: libuv, on which uvloop runs, accepts and closes the
        waiting connections without telling its caller (``uv__emfile_trick`` in ``src/unix/stream.c``).
        """
        try:
            os.close(os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                reason = (
                    f"{error.strerror}, so new connections are dropped or must wait on all ports; close some,"
                    " or raise the limit on open files (ulimit -n)"
                )
                self.report_failure(Activity.ACCEPTING, reason)
                return False
        return True

    async def _supervise(self, activity: Activity, run: Callable[[], Awaitable[None]]) -> None:
        stable_timer: asyncio.TimerHandle | None = None
        while True:
            try:
                await run()
                return
            except Exception as error:
                self.report_failure(activity, repr(error), trace=traceback.format_exc())
            finally:
                if stable_timer is not None:
                    stable_timer.cancel()
            await asyncio.sleep(RESTART_DELAY_S)
            stable_timer = asyncio.get_running_loop().call_later(STABLE_S, self.report_success, activity)
