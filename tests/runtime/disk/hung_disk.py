"""Disks whose commits a test can block."""

import threading
from contextlib import contextmanager
from math import inf

import pytest

from kvgossip.config import Tuning
from kvgossip.store.interface import CommitBatch
from kvgossip.store.memory import MemoryStore
from tests.resp.port import encode
from tests.waiting import DEADLINE_S, until

NO_TIMEOUT = Tuning(commit_timeout_ms=0)
"""The tests decide when the time is up, so that a busy machine cannot cause a stall."""


class HungDisk:
    """Blocks every commit of a node that has rows, until ``release``."""

    def __init__(self, node):
        self.node, self.engine = node, node._require_engine()
        self.is_blocking, self._is_released = threading.Event(), threading.Event()
        write = node._store.write

        def blocking_write(batch):
            if batch.changes:
                self.is_blocking.set()
                self._is_released.wait(DEADLINE_S)
            write(batch)

        node._store.write = blocking_write

    def time_out(self):
        """Run the writer's timer, from any thread."""
        assert self.is_blocking.wait(DEADLINE_S)
        self.engine._loop.call_soon_threadsafe(self.engine._writer._check_for_stall, inf)

    def release(self):
        self._is_released.set()


@contextmanager
def hung_disk(node):
    disk = HungDisk(node)
    try:
        yield disk
    finally:
        disk.release()


def stall(port, disk):
    """Stall the node with a Redis write of the key ``waiting``."""
    client = port.connect()
    client.sock.sendall(encode("set", "waiting", 1))
    disk.time_out()
    assert client.read().startswith("ERR outcome unknown")


def recover(port, disk):
    disk.release()
    until(lambda: disk.engine.is_idle and not port.node.replica.health_problems, "the node recovers")


class BlockableDisk:
    """Blocks store writes while ``unblocked`` is cleared."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.unblocked = threading.Event()
        self.unblocked.set()
        write = MemoryStore.write

        def write_when_unblocked(store: MemoryStore, batch: CommitBatch) -> None:
            assert self.unblocked.wait(DEADLINE_S)
            write(store, batch)

        patch.setattr(MemoryStore, "write", write_when_unblocked)
