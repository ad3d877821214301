"""Test suites and programs that others wrote for Redis, run against kvgossip's Redis port.

``make test-redis`` runs them all. Each test starts its own nodes, and installs what it needs on first use
(see ``installation``). To run one suite, or one unit of Valkey's suite:

    python -m pytest -m programs tests/redis_suites/test_django.py
    python -m pytest -m programs 'tests/redis_suites/test_valkey.py::test_unit_passes[type/hash]'

``REDIS_SUITES_SERVER=HOST:PORT`` points the tests at a server that is already running: a node under a
debugger, or a real Redis, to tell a bug in kvgossip from a bug in a test. **The tests delete all keys on that
server**, so a node needs ``--redis-flush``, and they must run without ``-n``. Tests that use two nodes
connect to it twice. The failover test ignores the variable.
"""

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import pytest

from tests.clients.conftest import make_cluster
from tests.faults.conftest import MakeCluster, need
from tests.redis_suites.servers import Server, start_with_redis_ports

__all__ = ["make_cluster"]

MakeServers = Callable[[int], list[Server]]
TMPFS = Path("/dev/shm")
TMPFS_FREE_BYTES_MIN = 2 << 30


@pytest.fixture
def node_flags() -> list[str]:
    """The flags of all nodes. The suites empty database 0 between their tests."""
    return ["--redis-flush"]


@pytest.fixture
def make_servers(make_cluster: MakeCluster, node_flags: list[str]) -> MakeServers:
    """Start an empty cluster with that many nodes, and return their Redis ports.

    The data directories are on a tmpfs if there is room. Valkey's tests send about 100,000 writes, one at a
    time, and would spend minutes waiting for fsync on a disk.
    """
    need("redis-cli")
    has_room = TMPFS.is_dir() and shutil.disk_usage(TMPFS).free >= TMPFS_FREE_BYTES_MIN

    def make(count: int) -> list[Server]:
        if address := os.environ.get("REDIS_SUITES_SERVER"):
            server = Server(address)
            server.call("FLUSHALL")
            return [server] * count
        with mock.patch("tempfile.tempdir", str(TMPFS) if has_room else None):
            cluster = make_cluster(count, flags=node_flags)
        return start_with_redis_ports(cluster)

    return make


@pytest.fixture
def server(make_servers: MakeServers) -> Server:
    """The Redis port of a single empty node."""
    return make_servers(1)[0]
