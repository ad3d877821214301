"""An application on redis-py's ``MultiDBClient`` survives the crash of its preferred node."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.faults.calls import converged
from tests.faults.conftest import MakeCluster, need
from tests.faults.forked_nodes import start_and_wait
from tests.redis_suites.installation import python_environment
from tests.redis_suites.runs import isolated_variables
from tests.redis_suites.servers import Server, start_with_redis_ports
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

APPLICATION = Path(__file__).parent / "applications" / "failover_writers.py"
WRITERS = 4
ROUNDS_PER_PHASE = 300
KEYS_PER_READ = 500


class Application:
    """The process of ``failover_writers.py``."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def wait_for_writes_at(self, server: Server) -> None:
        """Wait until ``server`` has acknowledged another ``ROUNDS_PER_PHASE`` rounds."""
        goal = self._rounds_at(server) + ROUNDS_PER_PHASE
        until(lambda: self._rounds_at(server) >= goal, f"the application writes to {server.url}")

    def stop(self) -> list[str]:
        """Stop the writers, and return the names of all acknowledged rounds."""
        self._process.stdin.close()
        counts = self._read_progress()["by_writer"]
        return [f"{writer}:{number}" for writer, count in enumerate(counts) for number in range(count)]

    def _rounds_at(self, server: Server) -> int:
        print(file=self._process.stdin, flush=True)
        return self._read_progress()["by_url"][server.url]

    def _read_progress(self) -> dict[str, Any]:
        line = self._process.stdout.readline()
        assert line, "the application has exited"
        progress = json.loads(line)
        assert not progress["errors"], "the client passed an error on to the application"
        return progress


@contextmanager
def writing_to(servers: Sequence[Server]) -> Iterator[Application]:
    command = [python_environment().python, APPLICATION, str(WRITERS), *(server.url for server in servers)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=isolated_variables({}), text=True, **pipes) as process:
        try:
            yield Application(process)
        finally:
            process.kill()


def assert_has_writes(server: Server, rounds: list[str]) -> None:
    for start in range(0, len(rounds), KEYS_PER_READ):
        names = rounds[start : start + KEYS_PER_READ]
        assert server.call("MGET", *(f"key:{name}" for name in names)) == names
    assert sorted(server.call("SMEMBERS", "members")) == sorted(rounds)
    # The client repeats a command whose reply was lost in the crash, so each writer may count once too often.
    assert len(rounds) <= int(*server.call("GET", "counter")) <= len(rounds) + WRITERS


def test_the_application_goes_on_and_every_acknowledged_write_survives(make_cluster: MakeCluster) -> None:
    need("redis-cli")
    cluster = make_cluster(3)
    servers = start_with_redis_ports(cluster)
    preferred = cluster.nodes[0]

    with writing_to(servers) as application:
        application.wait_for_writes_at(servers[0])
        preferred.kill()
        application.wait_for_writes_at(servers[1])
        start_and_wait(preferred)
        application.wait_for_writes_at(servers[0])
        rounds = application.stop()

    until(lambda: converged(cluster.nodes), "the nodes have converged")
    for server in servers:
        assert_has_writes(server, rounds)
